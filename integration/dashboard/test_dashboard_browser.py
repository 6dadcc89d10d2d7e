"""The dashboard in a real browser, with real nodes. Skipped if there is no Chromium."""

import os
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from integration.etcd.etcd_starts import post
from integration.support.browser import CHROMIUM, WAIT_MS, Open, sign_in
from integration.support.dashboards import SERVERS, running_dashboard
from integration.support.hung_locks import hang_lock
from integration.support.tenants import add_token, new_keys, url_of
from metastore.activity.jobs import Record
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.group_keys import GROUPS, Group

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")

api.expect.set_options(timeout=WAIT_MS)
SCRIPT = "<img src=x onerror='document.title=\"broken\"'><script>document.title='broken'</script>"
# The page gets the same event as in a browser whose user selects another tab.
HIDE = """isHidden => {
    Object.defineProperty(document, "hidden", { value: isHidden, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
}"""
PROCESS = rf":{os.getpid()}"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    # With a short timeout, a busy browser would cause elections.
    settings = {"sync": "never", "cluster_name": "shop", "election_timeout_ms": 1500}
    with LocalCluster(3, etcd=True, settings=settings | {"heartbeat_ms": 200}) as three:
        yield three


def headline(page: api.Page, text: str) -> None:
    """Waits until the headline has this text."""
    api.expect(page.locator("#headline")).to_have_text(re.compile(text))


def test_the_page_names_the_new_leader_although_the_node_that_served_it_was_killed(
    cluster: LocalCluster, open_page: Open
) -> None:
    old = cluster.leader()
    page = open_page(cluster.etcd_endpoints[old - 1])
    headline(page, f"^All 3 nodes are up. Node {old} is the leader.$")
    api.expect(page.locator("h1")).to_have_text("shop")
    cluster.kill(old)
    headline(page, f"^Node [1-3] has taken over from node {old}. Writes continue.$")
    api.expect(page.locator("#findings")).to_contain_text(f"ode {old}")
    api.expect(page).to_have_title("Needs attention – shop – MetaStore")
    api.expect(page.get_by_role("row", name=f"Node {old}")).to_contain_text("last seen")
    # A page that is opened after the failure shows it, too.
    later = open_page(cluster.etcd_endpoints[cluster.others(old)[0] - 1], "cluster?minutes=5")
    api.expect(later.locator("#events")).to_contain_text(f"took over from node {old}")
    api.expect(later.locator("#events")).to_contain_text(f"Node {old} stopped responding")
    api.expect(later.locator("#timeline .silent").first).to_be_visible()
    api.expect(later.locator("#timeline .axis text").first).to_have_text(re.compile(r"\d\d:\d\d"))
    api.expect(later.locator("#size_bytes strong")).to_contain_text("B")
    later.locator("#size_bytes .plot").hover()
    api.expect(later.locator("#size_bytes figcaption")).to_contain_text("history at ")
    api.expect(later.locator("#spans [aria-current]")).to_have_text("5 min")
    second = cluster.leader()
    (third,) = set(cluster.others(old)) - {second}
    later.get_by_role("button", name=f"Make leader: Node {third}").click()
    later.get_by_role("button", name="Transfer leadership").click()
    api.expect(later.locator("#outcome")).to_contain_text(f"leadership to node {third}")
    api.expect(later.locator("#detail")).to_have_text(f"Node {third} is the leader.")
    headline(later, f"^Node {old} is not responding. Writes continue.$")
    cluster.start(old)
    headline(page, "^All 3 nodes are up.")


def test_without_a_majority_keys_are_dimmed_and_without_any_node_everything(
    cluster: LocalCluster, open_page: Open
) -> None:
    with cluster.client() as client:
        client.put("kept", "value")
    last = cluster.leader()
    page = open_page(cluster.etcd_endpoints[last - 1], "keys?key=kept")
    api.expect(page.locator("#key:not(.stale) pre")).to_have_text("value")
    cluster.kill(*cluster.others(last))
    api.expect(page.locator("#keys-notice")).to_contain_text("may be outdated")
    api.expect(page.locator("#key.stale pre")).to_have_text("value")
    page.get_by_role("link", name="Unavailable").click()
    headline(page, "^There is no leader. Writes are blocked.$")
    cluster.kill(last)
    api.expect(page.locator("#cluster-notice")).to_contain_text("No gateway can be reached")
    api.expect(page.locator("#present")).to_have_css("filter", "grayscale(1)")
    api.expect(page.locator("#badge")).to_have_text("Out of date")
    cluster.start(*cluster.node_ids)
    headline(page, "^All 3 nodes are up.")
    api.expect(page.locator("#cluster .stale")).to_have_count(0)


def test_the_tone_of_the_headline_is_the_verdict_of_the_cluster(
    cluster: LocalCluster, open_page: Open
) -> None:
    """The states have a letter for each node: leader, follower, no answer, awaited."""
    describe = """async ([health, states]) => {
        const { describe } = await import("/dashboard/story.js");
        const nodes = [...states].map((state, at) => ({
            id: `${at + 1}`, name: `Node ${at + 1}`,
            isLeader: state === "L", isMissing: state === "-", isAwaited: state === "a",
        }));
        const { tone, headline } = describe(health, { nodes }, null);
        return `${tone}: ${headline}`;
    }"""
    page = open_page(cluster.etcd_endpoints[0])
    for health, states, text in [
        ("healthy", "L", "good: The only node is up. Node 1 is the leader."),
        ("degraded", "LFFa", "warn: All 3 nodes are up. Node 1 is the leader."),
        ("degraded", "LFF--", "warn: Nodes 4 and 5 are not responding. Writes continue."),
        ("unavailable", "LFF", "bad: Node 1 is the leader, but writes are failing."),
        ("unavailable", "F--", "bad: There is no leader. Writes are blocked."),
    ]:
        assert page.evaluate(describe, [health, states]) == text


def test_the_picture_shows_that_a_node_has_no_leader_while_the_others_have_one(
    cluster: LocalCluster, open_page: Open
) -> None:
    draw = """async () => {
        const { modelOf } = await import("/dashboard/model.js");
        const { Picture } = await import("/dashboard/picture.js");
        const nodes = {
            1: { state: "leader", leader_id: "1" },
            2: { state: "follower", leader_id: "1" },
            3: { state: "pre-candidate", leader_id: "0" },
        };
        const member = (node_id) => ({ node_id, state: "member", role: "voter" });
        const overview = { nodes, members: Object.keys(nodes).map(member) };
        const box = document.createElement("div");
        new Picture(box).show(modelOf(overview, null, 0));
        return [...box.querySelectorAll(".state")].map((text) => text.textContent);
    }"""
    assert open_page(cluster.etcd_endpoints[0]).evaluate(draw) == [
        "leader",
        "follower",
        "no leader",
    ]


def test_a_node_is_named_after_its_host_if_that_identifies_it(
    one_node: LocalCluster, open_page: Open
) -> None:
    names = """async hosts => {
        const { modelOf } = await import("/dashboard/model.js");
        const member = (host, at) => ({ node_id: `${at + 1}`, peer: `tcp://${host}:7001` });
        const model = modelOf({ nodes: {}, members: hosts.map(member) }, null, 0);
        return hosts.map((_, at) => model.nameOf(`${at + 1}`));
    }"""
    hosts = ["db1.example.org", "10.0.0.2", "[::1]", "shared", "shared"]
    found = open_page(one_node.etcd_endpoints[0]).evaluate(names, hosts)
    assert found == ["db1", "Node 2", "Node 3", "Node 4", "Node 5"]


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
    page.get_by_role("button", name="Transfer leadership").click()
    headline(page, f"^All 3 nodes are up. Node {new} is the leader.$")


def test_keys_are_in_folders_follow_changes_and_are_never_html(
    cluster: LocalCluster, open_page: Open
) -> None:
    key = "page/" + SCRIPT.replace("/", "|") + "#?&%41\\x41\u202e" + "long" * 100
    with cluster.client() as client:
        client.put(key, "first")
        client.put(key, SCRIPT)
        client.put("page/sub/one", "1")
        page = open_page(cluster.etcd_endpoints[0], "keys", width=360)
        page.get_by_role("link", name="page/").click()
        rows = page.locator("#rows li")
        api.expect(rows).to_have_text([re.compile("^<img"), re.compile("^sub/1 key$")])
        assert rows.first.bounding_box()["height"] < 50
        client.put(b"page/\xff", bytes(range(64)))
        rows.filter(has_text="\\xff").get_by_role("link").click()
        dump = page.locator("#key pre")
        api.expect(dump).to_contain_text("0038  38 39")
        assert dump.bounding_box()["height"] < 8 * 20 + 40  # no line wraps
        page.go_back()
        rows.first.get_by_role("link").click()
        page.reload()  # the address alone leads to the key
        api.expect(page.locator("#key > .value pre")).to_have_text(SCRIPT)
        page.get_by_role("button", name="Show earlier versions").click()
        api.expect(page.locator("#key .versions pre")).to_have_text("first")
        assert page.locator("main img, main script").count() == 0
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        client.delete(key)
        api.expect(page.locator("#key")).to_contain_text("was deleted")


def test_an_edit_replaces_only_the_value_that_the_user_has_seen(
    cluster: LocalCluster, open_page: Open
) -> None:
    def press(name: str) -> None:
        page.get_by_role("button", name=name, exact=True).click()

    with cluster.client() as client:
        client.put("edit/a", '{"9":[],"1":12345678901234567890,"s":"\\", {"}', ttl_s=600)
        lease = client.get("edit/a").lease
        page = open_page(cluster.etcd_endpoints[0], "keys?prefix=edit/&key=edit/a")
        value, alert = page.locator("#key > .value pre"), page.locator("#key [role=alert]")
        formatted = '{\n  "9": [],\n  "1": 12345678901234567890,\n  "s": "\\", {"\n}'
        assert value.text_content() == formatted
        press("Edit")
        page.get_by_label("Value").fill("mine")
        client.put("edit/a", "theirs", lease=lease)
        press("Save")
        api.expect(alert).to_contain_text("no longer valid JSON")
        press("Save")
        api.expect(alert).to_contain_text("changed in the meantime")
        api.expect(page.locator("#key pre")).to_have_text("theirs")
        assert client.get("edit/a").text == "theirs"
        press("Replace this value")
        api.expect(value).to_have_text("mine")
        assert (client.get("edit/a").text, client.get("edit/a").lease) == ("mine", lease)

        press("Delete")
        client.put("edit/a", b"a\r")
        press("Delete the key")
        api.expect(page.locator("#confirm-error")).to_contain_text("was not deleted")
        api.expect(page.get_by_role("button", name="Delete the key")).to_be_disabled()
        press("Cancel")
        api.expect(value).to_have_text("a")
        press("Edit")  # a textarea would drop the \r
        api.expect(page.locator(".editor")).to_contain_text("mixed or CR line endings")
        page.get_by_label("hexadecimal").fill("62 0d0a")
        press("Save")
        api.expect(value).to_have_text("b")
        assert client.get("edit/a").value == b"b\r\n"

        page.get_by_role("link", name="New key").click()
        page.get_by_label("Key", exact=True).fill("edit/a")
        page.get_by_label("Value").fill("new")
        press("Save")
        api.expect(alert).to_contain_text("already exists")
        page.get_by_label("Key", exact=True).fill("edit/\\xFF")
        press("Save")
        api.expect(value).to_have_text("new")
        assert client.get(b"edit/\xff").text == "new"
        api.expect(page.locator("#outcome")).to_have_text("Saved the key edit/\\xff.")
        press("Delete")
        press("Delete the key")
        api.expect(page.locator("#key")).to_contain_text("was deleted")
        assert [item.key for item in client.range("edit/", prefix=True)] == [b"edit/a"]


def shows(page: api.Page, section: str, *cells: str) -> None:
    """Waits until the cells of the first row match these patterns."""
    row = page.locator(f"#list-of-{section} tbody tr").first
    api.expect(row.locator("th, td")).to_have_text([re.compile(cell or ".*") for cell in cells])


def test_the_locks_have_their_holders_and_waiters(cluster: LocalCluster, open_page: Open) -> None:
    with cluster.client() as client, ThreadPoolExecutor(1) as pool:
        shop = client.namespace("shop/")
        with shop.lock("<b>", ttl_s=600), shop.election("chief", ttl_s=600):
            waiter = shop.lock("<b>", ttl_s=600)
            pool.submit(waiter.acquire)
            for prefix in ("", "shop/"):  # from the leases, and from a search of the keys
                page = open_page(cluster.etcd_endpoints[0], f"locks?prefix={prefix}")
                shows(page, "locks", "^shop/<b>$", PROCESS, PROCESS)
                shows(page, "leaders", "^shop/chief$", PROCESS, "–")
                shows(page, "leases", "of 10.min left", PROCESS, "shop/")
            assert page.locator("main b").count() == 0
            api.expect(page.locator("#list-of-leases table")).to_be_hidden()
            page.locator("#list-of-leases summary").first.click()
            api.expect(page.locator("#list-of-leases table")).to_be_visible()


def test_a_lock_that_blocks_others_is_reported_beside_the_health(
    one_node: LocalCluster, open_page: Open
) -> None:
    with one_node.client() as client:
        hang_lock(client, "shop/_locks/invoice")
        page = open_page(one_node.etcd_endpoints[0], "keys")
        page.get_by_role("link", name="1 lock needs attention").click()
        page.locator("#jobs-findings a").click()
        api.expect(page.locator("#locks-findings")).to_contain_text("has been held by web-1:7")
        api.expect(page.locator("#locks-findings")).to_contain_text("that process")
        shows(page, "locks", "^shop/invoice$", "web-1:7", "web-2:7")
        client.delete("shop/_locks/", prefix=True)  # other tests share this node


def test_a_failing_job_is_reported_beside_the_health_and_can_be_run_paused_and_removed(
    one_node: LocalCluster, open_page: Open
) -> None:
    def press(name: str) -> None:
        page.get_by_role("button", name=name, exact=True).click()

    def report() -> None:
        if is_broken:
            raise ValueError(SCRIPT)

    is_broken = False
    with one_node.client() as client:
        client.namespace("shop/").every(10**9, report, name="report")
        eventually("the job is stored", client.namespace("shop/").job("report").info)
        page = open_page(one_node.etcd_endpoints[0], "jobs")
        press("Run now")
        shows(
            page, "jobs", "^shop/report", f"^idle.*{PROCESS}", "Run 1: ok", "^ok", "^Run nowPause$"
        )
        is_broken = True
        press("Run now")
        shows(page, "jobs", "", "^failing", "Run 2: failed", "^failed.*<img", "")
        api.expect(page.locator(".strip")).to_have_accessible_name(re.compile("^1 of 2 runs ok"))
        page.goto(f"{one_node.etcd_endpoints[0]}/dashboard/?again#/keys")
        api.expect(page.locator("#badge")).to_have_text("Cluster healthy")
        api.expect(page).to_have_title(re.compile("^1 job needs attention"))
        page.get_by_role("link", name="1 job needs attention").click()
        page.get_by_role("link", name="The job 'shop/report' has failed").click()
        api.expect(page.locator(".failure pre")).to_contain_text("raise ValueError(SCRIPT)")
        assert page.locator("main img, main script").count() == 0
        page.set_viewport_size({"width": 360, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        press("Pause")
        shows(page, "jobs", "", "^paused", "", "", "^Run nowResume$")
        press("Resume")
        shows(page, "jobs", "", "^failing", "", "", "^Run nowPause$")
    press("Remove")
    press("Cancel")
    shows(page, "jobs", "", "^no process", "", "", "")
    press("Remove")
    press("Remove the job")
    api.expect(page.locator("#jobs .headline")).to_have_text("There are no jobs or queues.")
    api.expect(page.locator("#problems")).to_be_empty()


def test_a_run_that_hangs_is_reported_even_if_its_job_is_paused(
    one_node: LocalCluster, open_page: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=slow/")
    with one_node.client() as client:
        slow = client.namespace("slow/")
        released = threading.Event()
        monkeypatch.setattr("metastore.client.jobs.periodic.LATE_MS_MIN", 1000)
        job = slow.every(1, lambda: released.wait(), name="poll")
        try:
            shows(page, "jobs", "^slow/poll", "^hanging", "Run 1: running", "–", "")
            page.get_by_role("button", name="Pause").click()
            api.expect(page.get_by_role("button", name="Resume")).to_be_visible()
            page.get_by_role("button", name="Run now").click()
            api.expect(page.locator("#outcome")).to_contain_text("It waits for the current run")
            shows(page, "jobs", "", "^hanging.*paused, requested run waits for the cur", "", "", "")
            api.expect(page.locator("#problems")).to_have_text("1 job needs attention")
            api.expect(page.locator(".strip [data-outcome=hanging]")).to_be_visible()
        finally:
            released.set()
            job.stop()
            client.delete("slow/", prefix=True)


def test_dead_letters_are_requeued_at_once_and_discarded_after_a_confirmation(
    cluster: LocalCluster, open_page: Open
) -> None:
    def press(body: str, name: str) -> None:
        page.locator(".message", has_text=body).get_by_role("button", name=name).click()

    with cluster.client() as client:
        mails = client.namespace("post/").queue("mails", max_attempts=1, ttl_s=600)
        task = '{"task": "second", "task_id": "17", "body": "W1td"}'
        for text in ("first", task, "third", SCRIPT):
            mails.put(text)
            mails.take().fail(SCRIPT)
        mails.put("later", delay_s=3600)
        page = open_page(cluster.etcd_endpoints[0], "jobs?prefix=post/")
        shows(page, "queues", "^post/mails.*attention", "–", "^0", "^0$", "^1$", "^0$", "^4$", "")
        api.expect(page.get_by_role("link", name="1 queue needs attention")).to_be_visible()
        page.get_by_role("link", name="has 4 dead letters").click()
        api.expect(page.locator(".message .failure").first).to_contain_text(SCRIPT)
        assert page.locator("main img, main script").count() == 0
        press("second 17", "Discard")
        page.get_by_role("button", name="Discard the message").click()
        shows(page, "queues", "", "", "^0", "^0$", "^1$", "^0$", "^3$", "")
        press("third", "Requeue")
        with mails.take() as message:
            assert message.text == "third"
            shows(page, "queues", "", "", "^0", "^0$", "^1$", "^1$", "^2$", "")
            api.expect(page.locator("#list-of-queues")).to_contain_text("ago by lease")
        page.get_by_role("button", name="Discard dead").click()
        page.get_by_role("button", name="Discard the messages").click()
        mails.consume(lambda message: None, concurrency=3)
        shows(
            page, "queues", "", f"{PROCESS}3 at a time", "^0", "^0$", "^1$", "^0$", "^0$", "^Pause$"
        )


def test_a_queue_limit_does_not_hide_the_process_of_a_consumer(
    one_node: LocalCluster, open_page: Open
) -> None:
    with one_node.client() as client:
        client.namespace("limits/").queue("limited", limit=30).consume(print, concurrency=15)
        client.namespace("limits/").queue("plain").consume(print, concurrency=15)
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=limits/")
        processes = page.locator("#list-of-queues td .line .one-line")
        api.expect(processes).to_have_count(2)
        api.expect(page.locator("#list-of-queues")).to_contain_text("queue limit 30")
        limited, plain = processes.evaluate_all("all => all.map(one => one.offsetWidth)")
        assert limited == plain


def test_a_failing_queue_groups_equal_errors(one_node: LocalCluster, open_page: Open) -> None:
    with one_node.client() as client:
        texts = client.namespace("sms/").queue("texts", max_attempts=3, retry_delay_s=0)
        ids = [texts.put(str(number)) for number in range(8)]
        while message := texts.take(0):
            message.fail("HTTP 400" if message.id == ids[3] else "HTTP 503")
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=sms/")
        page.get_by_role("link", name="has 8 dead letters").click()
        failures = page.locator(".failure:visible")
        api.expect(failures).to_have_count(2)
        api.expect(failures).to_contain_text(["503 3 times, last in attempt 3", "400 3 times"])
        page.get_by_text("6 more with the same error").click()
        page.get_by_role("link", name=f"ID {ids[-1]}").click()
        api.expect(failures).to_contain_text(["503 attempt 3", "503 attempt 2", "503 attempt 1"])
        client.delete("sms/", prefix=True)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_group_is_shown_with_its_blocked_messages(
    one_node: LocalCluster, open_page: Open, width: int
) -> None:
    with one_node.client() as client:
        events = client.namespace("groups/").queue("events", retry_delay_s=900)
        for text in ("created", "paid", "shipped"):
            events.put(text, group=b"\xff" + SCRIPT.encode() + b"g" * 150)
        events.take().fail("HTTP 503")
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=groups/", width)
        api.expect(page.locator("#list-of-queues .count")).to_have_text(["0", "2", "1", "0", "0"])
        page.get_by_role("link", name="groups/events", exact=True).click()
        api.expect(page.locator(".message")).to_contain_text("ggg, 2 messages behind it")
        page.get_by_role("link", name="Blocked", exact=True).click()
        api.expect(page.locator(".message .text")).to_have_text(["paid", "shipped"])
        api.expect(page.locator(".message").first).to_contain_text("group \\xff<")
        assert page.locator("main img, main script").count() == 0
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        page.get_by_role("button", name="Cancel").last.click()
        api.expect(page.locator("#confirm dd")).to_have_text([re.compile(r"^\\xff<img"), "shipped"])
        page.get_by_role("button", name="Keep the message").click()
        page.get_by_role("link", name="show its first message").last.click()
        api.expect(page.locator("pre.body")).to_have_text("created")
        client.delete("groups/", prefix=True)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_limited_group_and_a_cancelled_run_are_shown_with_their_properties(
    one_node: LocalCluster, open_page: Open, width: int
) -> None:
    with one_node.client() as client:
        files = client.namespace("limits/").queue("files", ttl_s=600)
        options = {"headers": {SCRIPT: "s3cret"}, "expires_s": 7200, "max_attempts": 4}
        first_id, *_ = [files.put("a.pdf", group="ann", group_limit=2, **options) for _ in "abcde"]
        with files.take(), files.take():
            files.cancel(first_id, running=True)
            for delay_s in (0, 1000):
                files.put("", group="bob", delay_s=delay_s)
            page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=limits/", width)
            page.get_by_role("link", name="limits/files").click()
            groups = ["limit 2, 2 slots in use, show", "1 blocked message, not due yet"]
            api.expect(page.locator(".group")).to_contain_text(groups)
            cancelled = page.locator(".message").first
            api.expect(cancelled).to_contain_text("but cancelled or replaced")
            api.expect(cancelled).to_contain_text(f"at most 4 attempts, headers: {SCRIPT}")
            assert page.locator("main img, main script").count() == 0
            assert page.evaluate("document.documentElement.scrollWidth") <= width
            page.get_by_role("link", name="show its taken messages").click()
            api.expect(page.locator(".details h3")).to_have_text(["Only the group ann"])
            api.expect(page.locator(".message .text")).to_have_text(["(no body)", "a.pdf"])
            page.get_by_role("link", name=f"ID {first_id}").click()
            api.expect(page.locator(".details h3")).to_have_text([f"Message {first_id}"])
        client.delete("limits/", prefix=True)


def test_a_stuck_group_is_shown_first_and_stays_in_place_while_other_messages_flow(
    one_node: LocalCluster, open_page: Open
) -> None:
    with one_node.client() as client:
        orders = client.namespace("stuck/").queue("orders", retry_delay_s=1800, ttl_s=600)
        orders.put("without a group")
        client.namespace("stuck/").queue("orders", retry_delay_s=300).take().fail("HTTP 429")
        for number in range(25):
            orders.put("scheduled", delay_s=600 + number)
        sizes = {f"small {number}": 3 for number in range(12)} | {"customer 7": 201}
        for group, size in sizes.items():
            first_id, *_ = [orders.put(f"{group}: {n}", group=group) for n in range(size)]
            orders.take().fail("HTTP 503")
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=stuck/")
        page.locator("#list-of-queues").get_by_role("link", name="224").click()
        largest = page.locator(".group").first
        text = f"^customer 7200 blocked messages.*ID {first_id}, 1 attempt, delayed.*HTTP 503$"
        api.expect(largest).to_have_text(re.compile(text))
        api.expect(largest).to_be_in_viewport()
        api.expect(page.locator(".group")).to_have_count(11)  # the ten largest, and the oldest
        api.expect(page.locator(".details")).to_contain_text("4 more blocked messages in groups")
        assert page.locator(".group button").count() == 0
        page.mouse.move(0, 0)  # the row under the pointer would stay in any case
        watched = largest, page.locator(".retried .message").first
        places = [one.bounding_box()["y"] for one in watched]
        for number in range(6):
            orders.put("flowing", group=f"flowing {number // 2}")
        taken = orders.take_many(3)
        api.expect(page.locator(".taken .message")).to_have_count(3)
        assert [one.bounding_box()["y"] for one in watched] == places
        for message in taken:
            message.done()
        largest.get_by_role("link", name="200 blocked messages").click()
        api.expect(page.locator(".message .text").first).to_have_text("customer 7: 1")
        page.go_back()
        largest.get_by_role("link", name=f"ID {first_id}").click()
        api.expect(page.locator("pre.body")).to_have_text("customer 7: 0")
        client.delete("stuck/", prefix=True)


def test_the_finding_about_a_group_names_it_and_shows_its_command_as_code(
    one_node: LocalCluster, open_page: Open
) -> None:
    family = "👨\u200d👩\u200d👧"
    with one_node.client() as client:
        orders = client.namespace("late/").queue(family, retry_delay_s=1800)
        for text in "abc":
            orders.put(text, group="ann")
        orders.take().fail("HTTP 503")
        (record,) = client.range(f"late/_queues/{family}/#".encode() + GROUPS, prefix=True)
        group = Group.parse(record.value)
        client.put(
            record.key, group._replace(blocked_since_ms=group.blocked_since_ms - 10**6).encode()
        )
        finding = open_page(one_node.etcd_endpoints[0], "jobs?prefix=late/").locator(".finding")
        api.expect(finding).to_contain_text(f"'late/{family}' has 2 messages")
        api.expect(finding.locator("code")).to_have_text(re.compile("^metastore queues .* ann$"))
        assert "`" not in finding.inner_text()
        client.delete("late/", prefix=True)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_queue_is_paused_and_its_messages_are_found_retried_and_cancelled(
    one_node: LocalCluster, open_page: Open, width: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def press(name: str, role: str = "button") -> None:
        page.get_by_role(role, name=name, exact=True).click()

    def find(message_id: str, expected: str) -> None:
        page.get_by_label("Message ID").fill(message_id)
        press("Find")
        api.expect(page.locator("tr.details")).to_contain_text(expected)

    monkeypatch.setattr("metastore.client.queues.queue_rules.JITTER_MAX", 0)  # keeps the order
    with one_node.client() as client:
        hooks = client.namespace("calls/").queue(b"hooks\xff", retry_delay_s=900)
        body = "." + "é" * 3000 + SCRIPT  # a list cuts it within a character
        ids = [hooks.put(text) for text in (body, *map(str, range(24)))]
        for message in hooks.take_many(25):
            message.fail("HTTP 503")
        hooks.put("scheduled", delay_s=9000)
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=calls/", width)
        api.expect(page.get_by_role("link", name="Jobs & queues")).to_be_visible()
        press("Pause")
        api.expect(page.locator("#list-of-queues .state")).to_have_text("paused")
        page.get_by_role("link", name="calls/hooks").click()
        press("Delayed", "link")
        press("Next messages", "link")
        api.expect(page.locator(".message")).to_have_count(6)
        api.expect(page.locator(".message").last.get_by_role("button")).to_have_text(["Cancel"])
        press("First messages", "link")
        api.expect(page.locator(".message").first).to_contain_text("éé…shortened from 6")
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        press(f"ID {ids[0]}", "link")
        api.expect(page.locator("pre.body")).to_have_text(body)
        assert page.locator("main img, main script").count() == 0
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        press("Retry now")
        api.expect(page.locator(".message")).to_contain_text("1 attempt, ready for")
        assert hooks.take(0) is None
        find("no-id", "up to 20 digits")
        find(ids[1], "next attempt in")
        press("Cancel")
        press("Delete the message")
        api.expect(page.locator("tr.details")).to_contain_text("done, cancelled or unknown")
        press("Delayed", "link")
        press("Retry all now")
        press("Retry the messages")
        api.expect(page.locator("#outcome")).to_contain_text("Made 23 messages")
        api.expect(page.locator(".message .text")).to_have_text(["scheduled"])
        assert page.get_by_role("button", name="Retry all now").count() == 0
        press("Resume")
        hooks.take(WAIT_MS / 1000).done()
        assert hooks.purge() == 24


@pytest.mark.parametrize(
    ("view", "request_name"), [("keys", "folder"), ("jobs", "jobs"), ("locks", "locks")]
)
def test_a_view_says_that_it_is_loading_until_its_first_reply(
    one_node: LocalCluster, open_page: Open, view: str, request_name: str
) -> None:
    page = open_page(one_node.etcd_endpoints[0], view)
    page.route(f"**/api/{request_name}", lambda _: None)  # holds the request
    with page.expect_request(f"**/api/{request_name}"):
        page.reload()
    loading = page.locator(f"#{view}").get_by_text("Loading …")
    api.expect(loading).to_be_visible()
    page.unroute_all()  # sends the requests that were held
    api.expect(loading).to_have_count(0)


def test_a_hidden_page_sends_no_requests(cluster: LocalCluster, open_page: Open) -> None:
    page = open_page(cluster.etcd_endpoints[0])
    headline(page, "^All 3 nodes are up.")
    page.evaluate(HIDE, True)
    page.wait_for_timeout(500)  # for a request that was already sent
    requests: list[str] = []
    page.on("request", lambda request: requests.append(request.url))
    page.wait_for_timeout(2500)
    assert requests == []
    with page.expect_request("**/api/overview"):
        page.evaluate(HIDE, False)


def refusal(page: api.Page, user: str, password: str) -> str:
    sign_in(page, user, password)
    api.expect(page.locator("#login-error")).not_to_be_empty()
    return page.locator("#login-error").inner_text()


def test_with_users_the_page_shows_nothing_before_the_login_and_alarms_after_it(
    open_page: Open,
) -> None:
    with LocalCluster(1, etcd=True, settings={"sync": "never", "quota_bytes": 100_000}) as cluster:
        url = cluster.etcd_endpoints[0]
        user = {"name": "root", "password": "secret"}
        post(url, "/v3/auth/user/add", user)
        post(url, "/v3/auth/user/grant", {"user": "root", "role": "root"})
        post(url, "/v3/auth/enable", {})
        page = open_page(url)
        headline(page, "^Sign in to see the cluster.$")
        assert page.locator("#nodes tr").count() == 0
        assert "token is wrong" in refusal(page, "", "secret")
        page.get_by_label("User").fill("root")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Sign in").click()
        api.expect(page.get_by_role("alert")).to_contain_text("invalid user ID or password")
        page.get_by_label("Password").fill("secret")
        page.get_by_role("button", name="Sign in").click()
        headline(page, "^The only node is up. Node 1 is the leader.$")
        stored = "[localStorage.length, sessionStorage.length, document.cookie]"
        assert page.evaluate(stored) == [0, 0, ""]
        token = post(url, "/v3/auth/authenticate", user)["token"]
        post(url, "/v3/kv/put", {"key": "YQ==", "value": "A" * 300_000}, token)
        headline(page, "^Node 1 is the leader, but writes are failing.$")
        api.expect(page.locator("#events")).to_contain_text("The alarm NOSPACE was raised")
        blocked = page.locator(".legend .leaderless").evaluate(
            "label => getComputedStyle(label, '::before').backgroundColor"
        )
        api.expect(page.locator("#timeline .band rect").last).to_have_css("fill", blocked)


@pytest.fixture(scope="module")
def guarded() -> Iterator[LocalCluster]:
    with LocalCluster(1, etcd=True, secret=True, settings={"sync": "never"}) as one:
        yield one


def test_with_a_secret_a_gateway_asks_for_a_token_and_explains_each_refusal(
    guarded: LocalCluster, open_page: Open
) -> None:
    token = url_of(guarded, add_token(guarded.client(), "ann", read="a/"))
    page = open_page(guarded.etcd_endpoints[0])
    headline(page, "^Sign in to see the cluster.$")
    for _ in range(3):
        page.keyboard.press("Escape")
    assert "Enter a token" in refusal(page, "", "")
    assert "not a complete token" in refusal(page, "", token[:40])
    assert "no passwords" in refusal(page, "ann", "guess")
    assert "secret does not work" in refusal(page, "", guarded.secret_file.read_text().strip())
    assert "wrong or was revoked" in refusal(page, "", url_of(guarded, new_keys()))
    sign_in(page, "", token)
    headline(page, "^The only node is up. Node 1 is the leader.$")


@pytest.fixture(params=SERVERS)
def open_as(
    request: pytest.FixtureRequest, guarded: LocalCluster, open_page: Open
) -> Iterator[Open]:
    """Returns a function that opens a view with a token, at a gateway or through the command."""

    def open_(token: str, view: str) -> api.Page:
        if request.param == "command":
            command = stack.enter_context(running_dashboard(token))
            return open_page(command.url, view, secret=command.secret)
        page = open_page(guarded.etcd_endpoints[0], view)
        sign_in(page, "", token)
        return page

    with ExitStack() as stack:
        yield open_


def test_a_token_sees_the_keys_that_it_may_read_until_it_is_revoked(
    guarded: LocalCluster, open_as: Open
) -> None:
    admin = guarded.client()
    admin.put("shown/key", "value")
    admin.put("hidden/key", "hidden")
    page = open_as(url_of(guarded, add_token(admin, "bob", read="shown/")), "keys")
    api.expect(page.locator("#list")).to_contain_text("permission to read")
    api.expect(page.locator("#rows .one-line")).to_have_text(["shown/"])
    page.get_by_role("link", name="shown/").click()
    page.locator("#rows a.key").click()
    api.expect(page.locator("#key pre")).to_have_text("value")
    assert page.get_by_role("button", name="Edit").count() == 0
    api.expect(page.locator("#create")).to_be_hidden()
    admin.admin.token_revoke("bob")
    api.expect(page.get_by_text("This token was revoked")).to_be_visible()
    api.expect(page.locator("#key pre")).to_be_hidden()


def test_a_token_sees_the_jobs_or_the_queue_that_it_may_read(
    guarded: LocalCluster, open_as: Open
) -> None:
    admin = guarded.client()
    admin.put("_jobs/every/report", Record(writer=1, schedule="x").encode())
    for queue in (admin.queue("mails"), admin.queue("texts"), admin.namespace("a/").queue("b")):
        queue.put("message")
    for user, prefix, problems, names in (
        ("web", "_jobs/", "1 job needs attention", ["report"]),
        ("mailer", "_queues/mails/", "", ["mails"]),
        ("shop", "a/", "", ["a/b"]),
        ("other", "config/", "", []),
    ):
        page = open_as(url_of(guarded, add_token(admin, user, write=prefix)), "jobs")
        api.expect(page.locator("#jobs .detail")).to_contain_text("only what you have permiss")
        api.expect(page.locator("#jobs a.name")).to_have_text(names)
        api.expect(page.locator("#problems")).to_have_text(problems)
        assert page.get_by_role("button", name="Pause").count() == len(names)
    api.expect(page.locator("#jobs .headline")).to_have_text("No jobs or queues were found.")
    page.get_by_label("Namespace").fill("a/")
    api.expect(page.locator("#jobs .denial")).to_contain_text("in the namespace a/")
    page.get_by_role("link", name="Keys").click()
    page.get_by_role("link", name="config/").click()
    api.expect(page.get_by_role("link", name="New key")).to_be_visible()


def test_the_badge_counts_all_namespaces_whatever_the_filter(
    one_node: LocalCluster, open_page: Open
) -> None:
    with one_node.client() as client:
        client.put("lost/_jobs/every/report", Record(writer=1, schedule="x").encode())
        page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=empty/")
        api.expect(page.locator("#jobs .detail")).to_contain_text("only the namespace empty/")
        api.expect(page.locator("#problems")).to_contain_text("1 job")
        page.get_by_role("link", name="Cluster", exact=True).click()
        page.locator("#problems").click()
        api.expect(page.locator("#jobs-findings")).to_contain_text("lost/report")
        client.delete("lost/", prefix=True)


def test_the_events_show_how_long_frozen_followers_have_blocked_writes(
    cluster: LocalCluster, open_page: Open
) -> None:
    leader = cluster.leader()
    page = open_page(cluster.etcd_endpoints[leader - 1])
    cluster.pause(*cluster.others(leader))
    try:
        cluster.wait_for("an outage", lambda: cluster.status(leader)["leaderless_s"] >= 4)
    finally:
        cluster.resume(*cluster.others(leader))
    outage = re.compile(r"The cluster had no leader for ([4-9]\.\d|\d\d).s")
    api.expect(page.locator("#events li").filter(has_text=outage).first).to_be_visible()
    headline(page, "^All 3 nodes are up.")


def test_an_open_page_adopts_a_new_secret_in_its_address(
    one_node: LocalCluster, open_page: Open
) -> None:
    page = open_page(one_node.etcd_endpoints[0])
    with page.expect_event("load"):
        page.evaluate("location.hash = '#new-secret/jobs'")
    assert page.evaluate("import('./route.js').then(route => route.secret)") == "new-secret"
