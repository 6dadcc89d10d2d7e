"""The dashboard in a real browser, with real nodes. Skipped if there is no Chromium."""

import re
from collections.abc import Callable, Iterator

import pytest
from operator_tools.browser import CHROMIUM, running_browser
from tenants import add_token, url_of

from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")

WAIT_MS = 30_000
SCRIPT = "<img src=x onerror='document.title=\"broken\"'><script>document.title='broken'</script>"
# The page gets the same event as in a browser whose user selects another tab.
HIDE = """isHidden => {
    Object.defineProperty(document, "hidden", { value: isHidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""

Open = Callable[..., "api.Page"]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, etcd=True, settings={"sync": "never"}) as three:
        yield three


@pytest.fixture(scope="module")
def browser() -> Iterator["api.Browser"]:
    with running_browser() as running:
        yield running


@pytest.fixture
def open_page(browser: "api.Browser") -> Iterator[Open]:
    """Returns a function that opens the dashboard of a gateway. The test fails if the page throws
    an exception or violates its own security policy."""
    errors: list[str] = []
    contexts = []

    def open_(url: str, width: int = 1280) -> "api.Page":
        contexts.append(browser.new_context(viewport={"width": width, "height": 800}))
        page = contexts[-1].new_page()
        page.set_default_timeout(WAIT_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda message: errors.append(message.text))
        page.goto(f"{url}/dashboard/")
        return page

    yield open_
    for context in contexts:
        context.close()
    # The browser itself reports requests that were refused or found no server.
    assert [error for error in errors if not error.startswith("Failed to load resource")] == []


def headline(page: "api.Page", text: str) -> None:
    """Waits until the headline has this text."""
    api.expect(page.locator("#headline")).to_have_text(re.compile(text), timeout=WAIT_MS)


def test_the_page_names_the_new_leader_although_the_node_that_served_it_was_killed(
    cluster: LocalCluster, open_page: Open
) -> None:
    old = cluster.leader()
    page = open_page(cluster.etcd_endpoints[old - 1])
    headline(page, f"^All 3 nodes run. Node {old} leads.$")
    cluster.kill(old)
    headline(page, f"^Node [1-3] has taken over from node {old}. Writes continue.$")
    new = cluster.leader()
    assert f"Node {new} has taken over" in page.inner_text("#headline")
    row = page.get_by_role("row", name=f"Node {new}")
    api.expect(row.get_by_role("cell", name="Leader", exact=True)).to_be_visible()
    events = page.inner_text("#events")
    assert f"Node {old}, the leader, no longer answers." in events
    assert f"Node {new} has taken over the leadership from node {old}" in events
    cluster.start(old)
    headline(page, "^All 3 nodes run.")


def test_without_a_majority_the_page_says_that_writes_wait(
    cluster: LocalCluster, open_page: Open
) -> None:
    last = cluster.leader()
    page = open_page(cluster.etcd_endpoints[last - 1])
    headline(page, "^All 3 nodes run.")
    others = cluster.others(last)
    cluster.kill(*others)
    headline(page, f"^Only node {last} answers. Writes wait until one more node runs.$")
    cluster.start(*others)
    headline(page, "^All 3 nodes run.")


@pytest.mark.parametrize(
    ("states", "leaderless_ms", "text"),
    [
        ("L", 0, "The only node runs. Node 1 leads."),
        ("LF-", 0, "Node 3 does not answer. Writes continue."),
        ("LFF--", 0, "Nodes 4 and 5 do not answer. Writes continue."),
        ("FF-", 0, "Nodes 1 and 2 elect a leader; writes wait for about a second."),
        ("FFF", 9000, "There is no leader, although nodes 1, 2 and 3 answer. Writes wait."),
        ("FF---", 0, "Only nodes 1 and 2 answer. Writes wait until one more node runs."),
        ("F----", 0, "Only node 1 answers. Writes wait until 2 more nodes run."),
        ("---", 0, "No node answers. Writes wait until 2 more nodes run."),
        ("LFFa", 0, "All 3 nodes run. Node 1 leads."),  # node 4 was added, but never started
    ],
)
def test_each_state_has_a_sentence(
    cluster: LocalCluster, open_page: Open, states: str, leaderless_ms: int, text: str
) -> None:
    """`states` has a letter for each node: leader, follower, no answer, awaited."""
    page = open_page(cluster.etcd_endpoints[0])
    leader = str(states.find("L") + 1)
    words = {"L": "leader", "F": "follower"}
    overview = {
        "read_ms": 1 if "L" in states else None,
        "members": [
            {
                "node_id": str(node_id),
                "name": "",
                "role": "voter",
                "state": "awaited" if state == "a" else "member",
            }
            for node_id, state in enumerate(states, 1)
        ],
        "nodes": {
            str(node_id): {"state": words[state], "leader_id": leader, "term": 1, "commit": 5}
            if state in words
            else {"error": "no answer"}
            for node_id, state in enumerate(states, 1)
        },
    }
    describe = """async ([overview, ms]) => {
        const { modelOf } = await import("/dashboard/model.js");
        const { describe } = await import("/dashboard/story.js");
        return describe(modelOf(overview, null, 0), null, ms).headline;
    }"""
    assert page.evaluate(describe, [overview, leaderless_ms]) == text


def test_an_administrator_transfers_the_leadership_after_a_confirmation(
    cluster: LocalCluster, open_page: Open
) -> None:
    old = cluster.leader()
    new = cluster.others(old)[0]
    page = open_page(cluster.etcd_endpoints[0])
    button = page.get_by_role("button", name=f"Make leader: Node {new}")
    button.click()
    page.get_by_role("button", name="Cancel").click()
    assert cluster.leader() == old
    button.click()
    page.get_by_role("button", name="Transfer the leadership").click()
    headline(page, f"^All 3 nodes run. Node {new} leads.$")


def test_keys_appear_as_they_change_and_are_never_html(
    cluster: LocalCluster, open_page: Open
) -> None:
    with cluster.client() as client:
        client.put("page/" + SCRIPT, "first")
        client.put("page/" + SCRIPT, SCRIPT)
        client.put("other", "1")
        page = open_page(cluster.etcd_endpoints[0], width=360)
        page.get_by_role("button", name="Keys").click()
        page.get_by_label("Keys that begin with").fill("page/")
        rows = page.locator("#rows li")
        api.expect(rows).to_have_count(1)
        client.put(b"page/\xff", b"\x00\x01")
        api.expect(rows).to_have_count(2)
        assert "page/\\xff" in rows.last.inner_text()
        rows.first.get_by_role("button").click()
        api.expect(page.locator("#entry pre")).to_have_text(SCRIPT)
        page.get_by_role("button", name="Show earlier versions").click()
        api.expect(page.locator("#entry .versions pre")).to_have_text("first")
        client.delete("page/" + SCRIPT)
        api.expect(page.locator("#entry")).to_contain_text("This key was deleted")
        assert page.locator("main img, main script").count() == 0
        assert page.title() == "MetaStore"
        # Nothing is wider than the screen.
        assert page.evaluate("document.documentElement.scrollWidth") <= 360


def test_a_hidden_page_sends_no_requests(cluster: LocalCluster, open_page: Open) -> None:
    page = open_page(cluster.etcd_endpoints[0])
    headline(page, "^All 3 nodes run.")
    page.evaluate(HIDE, True)
    page.wait_for_timeout(500)  # for a request that was already sent
    requests: list[str] = []
    page.on("request", lambda request: requests.append(request.url))
    page.wait_for_timeout(2500)
    assert requests == []
    page.evaluate(HIDE, False)
    page.wait_for_timeout(500)
    assert requests != []


def test_with_users_the_page_shows_nothing_before_the_login(open_page: Open) -> None:
    with LocalCluster(1, etcd=True, settings={"sync": "never"}) as cluster:
        url = cluster.etcd_endpoints[0]
        page = open_page(url)
        headline(page, "^The only node runs.")
        send = "([path, body]) => fetch(path, {method: 'POST', body: JSON.stringify(body)})"
        user = {"name": "root", "password": "secret"}
        page.evaluate(send, ["/v3/auth/user/add", user])
        page.evaluate(send, ["/v3/auth/user/grant", {"user": "root", "role": "root"}])
        page.evaluate(send, ["/v3/auth/enable", {}])
        page.reload()
        headline(page, "^Sign in to see the cluster.$")
        assert page.locator("#nodes tr").count() == 0
        page.get_by_label("User").fill("root")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Sign in").click()
        api.expect(page.get_by_role("alert")).to_contain_text("invalid user ID or password")
        page.get_by_label("Password").fill("secret")
        page.get_by_role("button", name="Sign in").click()
        headline(page, "^The only node runs. Node 1 leads.$")
        stored = "[localStorage.length, sessionStorage.length, document.cookie]"
        assert page.evaluate(stored) == [0, 0, ""]


def test_with_a_secret_the_page_asks_for_a_token(open_page: Open) -> None:
    with LocalCluster(1, etcd=True, secret=True, settings={"sync": "never"}) as cluster:
        token = url_of(cluster, add_token(cluster.client(), "ann", read="a/"))
        page = open_page(cluster.etcd_endpoints[0])
        headline(page, "^Sign in to see the cluster.$")
        page.get_by_label("Password or token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        headline(page, "^The only node runs. Node 1 leads.$")
        cluster.client().admin.token_revoke("ann")
        headline(page, "^Sign in to see the cluster.$")


def test_the_headline_reports_a_full_store(open_page: Open) -> None:
    with LocalCluster(1, etcd=True, settings={"quota_bytes": 100_000}) as full:
        page = open_page(full.etcd_endpoints[0])
        with full.client() as client:
            client.put("large", bytes(200_000))
        headline(page, "^Node 1 leads, but the cluster refuses writes.$")
