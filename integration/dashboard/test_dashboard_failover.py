"""Signing out, signing in and reading on do not depend on the gateway that served the page."""

import socket
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from aiohttp.test_utils import make_mocked_request

from integration.dashboard.test_dashboard_users import EVERYTHING, PRIVATE, fill, leave_traces
from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.tenants import add_token, url_of
from metastore.dashboard.page_server import PageFiles
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

# Signs out, and returns what the page holds before any gateway can have replied.
SIGN_OUT = f"""() => {{
    delete window.mark;
    document.getElementById("sign-out").click();
    return ({EVERYTHING})();
}}"""


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, etcd=True, secret=True, settings={"sync": "never"}) as three:
        yield three


@pytest.fixture
def token(cluster: LocalCluster) -> str:
    fill(admin := cluster.client())
    url = url_of(cluster, add_token(admin, "ann", write="private/"))
    cluster.settle()
    return url


def kill_with_gateways(cluster: LocalCluster, *nodes: int) -> None:
    """A gateway is a process of its own, and outlives its node for a moment."""

    def is_listening(node: int) -> bool:
        url = urlsplit(cluster.etcd_endpoints[node - 1])
        with socket.socket() as probe:
            return probe.connect_ex((url.hostname, url.port)) == 0

    for node in nodes:
        cluster.kill(node)
    cluster.wait_for("the gateways have stopped", lambda: not any(map(is_listening, nodes)))


def test_the_page_lists_the_gateways_as_text_and_is_not_cached_beyond_a_change() -> None:
    files = PageFiles()
    old = files.response("", make_mocked_request("GET", "/"), ["http://a:1"])
    request = make_mocked_request("GET", "/", {"If-None-Match": old.headers["ETag"]})
    assert files.response("", request, ["http://a:1"]).status == 304
    new = files.response("", request, ['http://b:1/"><p>', "http://a:1"])
    assert b'content="http://a:1 http://b:1/&quot;&gt;&lt;p&gt;"' in new.body


@pytest.mark.parametrize("fault", ["kill", "hang"])
def test_signing_out_just_after_the_gateway_has_failed_loads_another_page(
    cluster: LocalCluster, token: str, open_page: Open, fault: str
) -> None:
    node = cluster.others(cluster.leader())[0]
    sign_in(page := open_page(url := cluster.etcd_endpoints[node - 1]), "", token)
    leave_traces(page)
    # Holding the polls keeps them from noticing the failure first.
    page.route(f"{url}/**" if fault == "hang" else "**/api/*", lambda _: None)
    if fault == "kill":
        kill_with_gateways(cluster, node)
    assert PRIVATE not in page.evaluate(SIGN_OUT)
    api.expect(page.locator("#login")).to_be_visible()
    assert not page.url.startswith(url)


def test_signing_out_without_any_gateway_removes_the_data_and_waits(
    cluster: LocalCluster, token: str, open_page: Open
) -> None:
    sign_in(page := open_page(cluster.etcd_endpoints[0]), "", token)
    leave_traces(page)
    kill_with_gateways(cluster, *cluster.node_ids)
    page.evaluate(SIGN_OUT)
    api.expect(page.locator("#no-access")).to_contain_text("No gateway can be reached")
    assert PRIVATE not in page.evaluate(EVERYTHING)
    cluster.start(2, 3)
    api.expect(page.locator("#login")).to_be_visible()


def test_the_login_fails_over_and_a_page_of_a_removed_member_links_to_the_others(
    cluster: LocalCluster, token: str, context: api.BrowserContext
) -> None:
    node = cluster.others(cluster.leader())[0]
    others = list(cluster.etcd_endpoints)
    url = others.pop(node - 1)
    # `open_page` would not accept the browser's reports of refused origins.
    with context.new_page() as page, context.new_page() as login, context.new_page() as leaving:
        for one in (page, login, leaving):
            one.goto(f"{url}/dashboard/#/keys")
            api.expect(one.locator("#login")).to_be_visible()
        kill_with_gateways(cluster, node)
        for one in (page, leaving):
            sign_in(one, "", token)
            api.expect(one.locator("#rows")).to_contain_text(PRIVATE)

        cluster.remove_node(node)
        links = page.locator("#keys-notice a")
        hosts = [other.removeprefix("http://") for other in sorted(others)]
        api.expect(links).to_have_text(hosts)
        sign_in(login, "", token)
        api.expect(login.locator("#login-error a")).to_have_text(hosts)
        leaving.get_by_role("button", name="Sign out").click()
        links.first.click()
        for one in (page, leaving):
            sign_in(one, "", token)
            api.expect(one.locator("#rows")).to_contain_text(PRIVATE)


def test_a_page_behind_a_tunnel_sends_no_login_to_the_loopback_urls_of_the_servers(
    cluster: LocalCluster, open_page: Open
) -> None:
    """On the browser's machine, another program can have these ports."""
    page, tunnel = open_page(url := cluster.etcd_endpoints[0]), "http://localhost:18999"

    def forward(route: api.Route) -> None:
        if route.request.url.endswith("/authenticate"):
            route.abort()
        else:
            target = route.request.url.replace(tunnel, url)
            headers = route.request.headers | {"origin": url}
            route.fulfill(response=route.fetch(url=target, headers=headers))

    page.route(f"{tunnel}/**", forward)
    page.goto(f"{tunnel}/dashboard/")
    requested = []
    page.on("request", lambda request: requested.append(request.url))
    sign_in(page, "ann", "password")
    api.expect(page.locator("#login-error")).to_contain_text("No gateway can be reached")
    assert [one for one in requested if not one.startswith(tunnel)] == []
    page.unroute_all(behavior="ignoreErrors")
