"""The page names the real cause when it cannot read, and an outage lasts as long as it lasted."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.dashboards import running_dashboard
from integration.support.tenants import add_token, url_of
from metastore.base import clock
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

DOWN_S = 6
# Collects each headline, because a false one can be gone before the test looks, even with its page.
RECORD_HEADLINES = """() => {
    const headline = document.getElementById("headline");
    sessionStorage.headlines = "";
    new MutationObserver(() => (sessionStorage.headlines += headline.textContent))
        .observe(headline, { childList: true });
}"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    settings = {"sync": "never", "election_timeout_ms": 1500, "heartbeat_ms": 200}
    with LocalCluster(3, etcd=True, secret=True, settings=settings) as three:
        three.client().queue("mails").put("text")
        yield three


def token_for(cluster: LocalCluster, user: str) -> str:
    with cluster.client() as admin:
        url = url_of(cluster, add_token(admin, user, write="_queues/mails/"))
    cluster.settle()
    return url


def watch(page: api.Page) -> api.Page:
    api.expect(page.locator("#headline")).to_contain_text("All 3 nodes are up")
    page.evaluate(RECORD_HEADLINES)
    return page


def never_denied_the_leader(page: api.Page) -> bool:
    return "no leader" not in page.evaluate("sessionStorage.headlines")


def test_a_revoked_token_is_named_as_the_cause(cluster: LocalCluster, open_page: Open) -> None:
    token = token_for(cluster, "ann")
    with running_dashboard(token) as command:
        own = watch(open_page(command.url, secret=command.secret))
        served = open_page(cluster.etcd_endpoints[0])
        sign_in(served, "", token)
        watch(served)
        cluster.client().admin.token_revoke("ann")
        for page, notice in ((own, "#no-access"), (served, "#login-error")):
            api.expect(page.locator(notice)).to_contain_text("This token was revoked")
            api.expect(page.locator("#nodes")).to_be_hidden()
            assert never_denied_the_leader(page)
        keys = open_page(command.url, "keys", secret=command.secret)
        api.expect(keys.locator("#no-access")).to_contain_text("This token was revoked")


def test_the_page_of_the_command_recovers_from_a_refusal(
    cluster: LocalCluster, open_page: Open
) -> None:
    """The refusal is injected, because a node that catches up refuses only for a moment."""
    refusal = {"code": 16, "message": "metastore: this token was revoked"}
    with running_dashboard(token_for(cluster, "tim")) as command:
        page = watch(open_page(command.url, secret=command.secret))
        page.route("**/api/overview", lambda route: route.fulfill(status=401, json=refusal))
        api.expect(page.locator("#no-access")).to_contain_text("This token was revoked")
        page.unroute("**/api/overview")
        api.expect(page.locator("#badge")).to_have_text("Cluster healthy")
        api.expect(page.locator("#nodes")).to_be_visible()
        api.expect(page.locator("#no-access")).to_be_empty()


def test_a_stopped_dashboard_is_named_as_the_cause(cluster: LocalCluster, open_page: Open) -> None:
    with running_dashboard(token_for(cluster, "bob")) as command:
        page = watch(open_page(command.url, secret=command.secret))
        jobs = open_page(command.url, "jobs", secret=command.secret)
        api.expect(jobs.get_by_role("button", name="Pause")).to_be_visible()
    api.expect(page.locator("#cluster-notice")).to_contain_text("The dashboard has stopped")
    api.expect(page.locator("#headline")).to_have_text("The present state is unknown.")
    assert never_denied_the_leader(page)
    api.expect(jobs.locator("#jobs-notice code")).to_have_text("metastore dashboard")
    jobs.get_by_role("button", name="Pause").click()
    api.expect(jobs.locator("#outcome")).to_contain_text("The dashboard has stopped")


def test_an_outage_has_its_true_length_and_a_token_still_sees_its_queue(
    cluster: LocalCluster, open_page: Open
) -> None:
    leader = cluster.leader()
    follower, last = cluster.others(leader)
    with running_dashboard(token_for(cluster, "eve")) as command:
        page = watch(open_page(command.url, secret=command.secret))
        killed_s = clock.now()
        cluster.kill(leader, follower)
        jobs = open_page(command.url, "jobs", secret=command.secret)
        api.expect(jobs.locator("#jobs a.name")).to_have_text(["mails"])
        api.expect(jobs.locator("#jobs-notice")).to_contain_text("may be outdated")
        jobs.close()
        time.sleep(max(0, killed_s + DOWN_S - clock.now()))
        down_s = clock.now() - killed_s
        cluster.start(leader, follower)
        cluster.leader()
        longest_s = clock.now() - killed_s
        events = page.locator("#events > ol")  # those that are not folded
        for event in (
            rf"no leader for ([\d.]+).s, as far as node {last} could tell",
            rf"Node {leader} responded again after ([\d.]+).s",
            rf"Node {follower} responded again after at least ([\d.]+).s",
        ):
            api.expect(events).to_contain_text(re.compile(event))
            assert down_s - 2 < float(re.search(event, events.inner_text())[1]) < longest_s + 2


@contextmanager
def frozen(cluster: LocalCluster) -> Iterator[None]:
    cluster.pause(*cluster.node_ids)
    try:
        yield
    finally:
        cluster.resume(*cluster.node_ids)


def test_an_unreachable_cluster_is_named_as_the_cause(
    cluster: LocalCluster, open_page: Open
) -> None:
    with running_dashboard(token_for(cluster, "joe")) as command:
        page = watch(open_page(command.url, secret=command.secret))
        with frozen(cluster):
            api.expect(page.locator("#headline")).to_have_text("The cluster cannot be reached.")
            api.expect(page.locator("#badge")).to_have_text("Cluster unreachable")
            assert never_denied_the_leader(page)


@pytest.mark.long  # the page waits for each of the three gateways
def test_a_gateway_names_an_unreachable_cluster_as_the_cause(
    cluster: LocalCluster, open_page: Open
) -> None:
    page = open_page(cluster.etcd_endpoints[0])
    sign_in(page, "", token_for(cluster, "kim"))
    watch(page)
    with frozen(cluster):
        api.expect(page.locator("#cluster-notice")).to_contain_text("cannot reach the cluster")
        assert never_denied_the_leader(page)
