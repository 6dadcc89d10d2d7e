"""The view "Keys": its links work for every user, and it says and copies exactly what is stored."""

from collections.abc import Iterator

import pytest

from integration.etcd.etcd_starts import post
from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.dashboards import SERVERS, running_dashboard
from integration.support.tenants import add_token, url_of
from metastore import Client
from metastore.dashboard.contents import to_base64
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

KEYS = ("config/app/db/host", "config/app/port", "config/apple", "config/hidden", "hidden/key")
FOLDERS = "#path a[href], #rows a.folder, #pages a"
CLIPBOARD = "navigator.clipboard.readText()"
TEXTS = ("a\r\nb\r\n", "a\n", "a\n\n", "\n", "a\r", "a\rb", " a \t", "\ufeffa\u00a0b\u200b")


@pytest.fixture(scope="module")
def client(one_node: LocalCluster) -> Iterator[Client]:
    with one_node.client() as one:
        yield one


@pytest.fixture(scope="module")
def url(one_node: LocalCluster) -> str:
    return one_node.etcd_endpoints[0]


def press(page: api.Page, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def links_of(page: api.Page, selector: str) -> list[str]:
    return page.locator(selector).evaluate_all("all => all.map(one => one.hash)")


def follow_all_links(page: api.Page) -> dict[str, bool]:
    """Returns the keys that the links lead to, each with whether its lease is a link."""

    def visit(address: str) -> None:
        page.evaluate(
            """address => new Promise((done) => {
                if (location.hash === address) done();
                addEventListener("hashchange", done);
                location.hash = address;
            })""",
            address,
        )

    api.expect(page.locator("#found")).not_to_be_empty()
    folders, keys, found = links_of(page, FOLDERS), set(), {}
    for folder in folders:
        visit(folder)
        api.expect(page.locator("#found")).not_to_be_empty()
        assert "hidden" not in page.locator("#list").inner_text()
        folders += set(links_of(page, FOLDERS)) - set(folders)
        keys |= set(links_of(page, "#rows a.key"))
    for address in keys:
        visit(address)
        api.expect(page.locator("#key dl")).to_contain_text("Lease")
        key, leases = page.locator("#key h2").inner_text(), links_of(page, "#key a")
        found[key] = bool(leases)
        for lease in leases:
            visit(lease)
            api.expect(page.locator("#list-of-leases")).to_contain_text(key)
    return found


@pytest.mark.parametrize("server", SERVERS)
def test_each_link_works_with_a_token_for_some_prefixes(open_page: Open, server: str) -> None:
    with LocalCluster(1, etcd=True, secret=True, settings={"sync": "never"}) as cluster:
        admin = cluster.client()
        for key in KEYS:
            admin.put(key, "", ttl_s=600)
        prefixes = ["config/app/", "config/appl", "empty/folder/"]
        token = url_of(cluster, add_token(admin, "ann", read=prefixes))
        with running_dashboard(token) as command:
            if server == "command":
                page = open_page(command.url, "keys", secret=command.secret)
            else:
                sign_in(page := open_page(cluster.etcd_endpoints[0], "keys"), "", token)
            api.expect(page.locator("#rows a")).to_have_text(["config/3 keys"])
            assert follow_all_links(page) == dict.fromkeys(KEYS[:3], True)
            page.get_by_role("link", name="Keys", exact=True).click()
            page.get_by_label("Key prefix").fill("config/other/deep/")
            api.expect(page.locator("#pages")).to_contain_text("You do not have permission")
            api.expect(page.locator("#path a[href]")).to_have_text(["All keys", "config/"])
            page.get_by_label("Key prefix").fill("empty/")
            api.expect(page.locator("#pages a")).to_have_text(["empty/folder/"])


def test_each_link_works_for_a_user_of_single_keys(open_page: Open) -> None:
    with LocalCluster(1, etcd=True, settings={"sync": "never"}) as cluster:
        url, admin = cluster.etcd_endpoints[0], cluster.client()
        for key in KEYS:
            admin.put(key, "", ttl_s=600)
        post(url, "/v3/auth/role/add", {"name": "ann"})
        for key in KEYS[:2]:
            permission = {"permType": "READ", "key": to_base64(key.encode())}
            post(url, "/v3/auth/role/grant", {"name": "ann", "perm": permission})
        for name in ("root", "ann"):
            post(url, "/v3/auth/user/add", {"name": name, "password": "secret"})
            post(url, "/v3/auth/user/grant", {"user": name, "role": name})
        post(url, "/v3/auth/enable", {})
        sign_in(page := open_page(url, "keys"), "ann", "secret")
        assert follow_all_links(page) == dict.fromkeys(KEYS[:2], False)


def test_versions_that_are_newer_than_a_compaction_can_be_shown(
    client: Client, url: str, open_page: Open
) -> None:
    for value in "ab":
        client.put("compacted", value)
    client.admin.compact(client.get("compacted").mod_revision)
    page = open_page(url, "keys?key=compacted")
    earlier = page.locator(".earlier")
    press(page, "Show earlier versions")
    api.expect(earlier).to_contain_text("no longer stored")
    for value in "cd":
        client.put("compacted", value)
    api.expect(page.locator("#key > .value pre")).to_have_text("d")
    api.expect(earlier).not_to_contain_text("no longer stored")
    press(page, "Show earlier versions")
    api.expect(earlier.locator("pre")).to_have_text(["c", "b"])
    api.expect(earlier).to_contain_text("no longer stored")


def test_deleting_a_key_that_is_gone_says_so(client: Client, url: str, open_page: Open) -> None:
    client.put("gone", "")
    page = open_page(url, "keys?key=gone")
    press(page, "Delete")
    client.delete("gone")
    press(page, "Delete the key")
    api.expect(page.locator("#outcome")).to_have_text("The key gone was already deleted.")


@pytest.mark.parametrize(
    ("seen", "present", "warning", "button"),
    [
        ("leased", None, "has none and never expires.", "Create a permanent key"),
        ("leased", "permanent", "your value will never expire.", "Replace this value"),
        ("leased", "leased", "changed in the meantime.", "Replace this value"),
        ("permanent", "leased", "deleted when that lease ends.", "Replace this value"),
        ("permanent", None, "deleted in the meantime.", "Create the key again"),
    ],
)
def test_a_conflict_says_if_the_key_gains_or_loses_a_lease(
    client: Client, url: str, open_page: Open, seen: str, present: str, warning: str, button: str
) -> None:
    ttls_s = {"leased": 600, "permanent": None}
    client.put("conflict", "old", ttl_s=ttls_s[seen])
    page = open_page(url, "keys?key=conflict")
    press(page, "Edit")
    client.delete("conflict")
    if present:
        client.put("conflict", "theirs", ttl_s=ttls_s[present])
    press(page, "Save")
    api.expect(page.locator(".editor .error")).to_contain_text("Nothing was saved")
    assert page.locator(".editor .error").inner_text().endswith(warning)
    press(page, button)
    api.expect(page.locator("#outcome")).to_contain_text("Saved")
    assert bool(client.get("conflict").lease) == (present == "leased")


def copied_by_mouse(page: api.Page, block: api.Locator) -> str:
    box = block.bounding_box()
    page.mouse.click(0, 0)
    page.mouse.move(box["x"] + 2, box["y"] + 2)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] - 30, box["y"] + box["height"] - 3, steps=3)
    page.mouse.up()
    page.keyboard.press("ControlOrMeta+C")
    return page.evaluate(CLIPBOARD)


def test_a_value_and_a_body_are_copied_as_they_are_stored(
    client: Client, url: str, open_page: Open
) -> None:
    page = open_page(url)
    for number, text in enumerate(TEXTS):
        client.put(key := f"copied{number}", text)
        page.goto(f"{url}/dashboard/#/keys?key={key}")
        api.expect(page.locator("#key header h2")).to_have_text(key)
        assert copied_by_mouse(page, page.locator("#key pre")) == text
    message_id = client.queue("copied").put(text := "a\u00a0b\r\n")
    page.goto(f"{url}/dashboard/#/jobs?open=_queues/copied/%23&message={message_id}")
    assert copied_by_mouse(page, page.locator("pre.body")) == text
