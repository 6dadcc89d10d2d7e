"""A user sees nothing of the previous one, however that user's access has ended."""

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from integration.etcd.etcd_starts import post
from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.tenants import add_token, url_of
from metastore import Client
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

PRIVATE = "private"  # is part of every name and value that only the first user may see
# Includes what is hidden. `mark` stands for all that scripts keep, such as drafts and timers.
EVERYTHING = """() => [
    document.documentElement.outerHTML, location.href, window.mark,
    ...Array.from(document.querySelectorAll("input, textarea"), (field) => field.value),
    JSON.stringify([localStorage, sessionStorage, history.state, window.name]),
].join()"""


class Store(NamedTuple):
    cluster: LocalCluster
    admin: Client
    url: str

    def token(self, user: str, prefix: str) -> str:
        return url_of(self.cluster, add_token(self.admin, user, write=prefix))


def fill(client: Client) -> None:
    client.put("private/key", "private value")
    client.namespace("private/").queue("mails").put("private body")
    client.put("private/leased", "", ttl_s=600)


@pytest.fixture(scope="module")
def store() -> Iterator[Store]:
    with LocalCluster(1, etcd=True, secret=True, settings={"sync": "never"}) as one:
        fill(admin := one.client())
        yield Store(one, admin, one.etcd_endpoints[0])


def leave_traces(page: api.Page) -> None:
    """Visits each view, and ends in an editor with a draft."""
    for view, text in (("jobs", "private/mails"), ("locks", "private/leased")):
        page.evaluate(f"location.hash = '#/{view}?prefix=private/'")
        api.expect(page.locator(f"#{view}")).to_contain_text(text)
    page.evaluate("location.hash = '#/keys?prefix=private/&key=private/key'")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill("private draft")
    page.evaluate(f"window.mark = '{PRIVATE}'")


def check_next_user(page: api.Page, user: str, password: str) -> None:
    api.expect(page.locator("#login-help")).to_be_visible()
    assert PRIVATE not in page.evaluate(EVERYTHING)
    sign_in(page, user, password)
    api.expect(page.locator("#keys")).to_be_visible()
    assert page.url.endswith("/dashboard/#/keys")


def enable_auth(url: str) -> None:
    for name in ("root", "ann"):
        post(url, "/v3/auth/user/add", {"name": name, "password": "secret"})
        post(url, "/v3/auth/user/grant", {"user": name, "role": "root"})
    post(url, "/v3/auth/enable", {})


def expire_login(page: api.Page, url: str) -> None:
    root = post(url, "/v3/auth/authenticate", {"name": "root", "password": "secret"})["token"]
    post(url, "/v3/auth/user/changepw", {"name": "ann", "password": "secret"}, root)
    api.expect(page.locator("#login-error")).to_contain_text("Your login has expired")


def test_a_revoked_token_leaves_nothing_behind(store: Store, open_page: Open) -> None:
    page = open_page(store.url)
    sign_in(page, "", store.token("ann", "private/"))
    leave_traces(page)
    page.route("**/api/change", lambda _: None)  # holds the request
    page.get_by_role("button", name="Save").click()
    store.admin.admin.token_revoke("ann")
    api.expect(page.locator("#login-error")).to_contain_text("This token was revoked")
    check_next_user(page, "", store.token("bob", "public/"))


def test_signing_out_leaves_nothing_behind_even_for_the_back_button(
    store: Store, open_page: Open
) -> None:
    page = open_page(store.url)
    sign_in(page, "", store.token("eve", "private/"))
    leave_traces(page)
    page.get_by_role("button", name="Sign out").click()
    check_next_user(page, "", store.token("joe", "public/"))
    page.go_back()
    api.expect(page.locator("#login-help")).to_be_visible()
    assert "private/leased" not in page.evaluate(EVERYTHING)


def test_only_the_same_user_gets_a_draft_back(open_page: Open) -> None:
    with LocalCluster(1, etcd=True, settings={"sync": "never"}) as cluster:
        fill(cluster.client())
        page = open_page(url := cluster.etcd_endpoints[0])
        leave_traces(page)
        enable_auth(url)
        api.expect(page.locator("#login-error")).to_contain_text("now requires you to sign in")
        check_next_user(page, "ann", "secret")

        leave_traces(page)
        expire_login(page, url)
        assert PRIVATE not in page.locator("body").inner_text()
        api.expect(page.get_by_label("User")).not_to_be_editable()
        for user, error in (("root", "Sign out first"), ("ann", "")):
            page.get_by_label("User").evaluate(f"field => field.value = '{user}'")  # as by autofill
            page.get_by_label("Password").fill("secret")
            page.keyboard.press("Enter")
            api.expect(page.locator("#login-error")).to_contain_text(error)
        api.expect(page.get_by_label("Value")).to_be_visible()
        api.expect(page.get_by_label("Value")).to_have_value("private draft")

        page.get_by_role("button", name="Cancel").click()
        page.route("**/api/change", lambda _: None)  # its question must not cover the login
        page.get_by_role("button", name="Delete", exact=True).click()
        page.get_by_role("button", name="Delete the key").click()
        expire_login(page, url)
        with page.expect_event("load"):
            page.locator("#login").get_by_role("button", name="Sign out").click()
        check_next_user(page, "root", "secret")


def test_signing_out_loads_the_page_from_a_gateway_that_works(open_page: Open) -> None:
    with LocalCluster(2, etcd=True, secret=True, settings={"sync": "never"}) as cluster:
        token = url_of(cluster, add_token(cluster.client(), "ann", read="a/"))
        cluster.settle()
        page = open_page(cluster.etcd_endpoints[0])
        sign_in(page, "", token)
        api.expect(page.locator("#source")).to_have_text("Served by node 1")
        cluster.kill(1)
        api.expect(page.locator("#source")).to_have_text("Served by node 2")
        page.get_by_role("button", name="Sign out").click()
        api.expect(page).to_have_url(f"{cluster.etcd_endpoints[1]}/dashboard/#/cluster")
        api.expect(page.locator("#login")).to_be_visible()
