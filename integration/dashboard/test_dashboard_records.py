"""The Cluster view states only what the records of real nodes show."""

import re
from collections.abc import Iterator

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open
from metastore.dashboard.tests.test_periods import state
from metastore.dashboard.tests.test_time_series import joined
from metastore.metrics.time_series import STEP_S
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")

api.expect.set_options(timeout=WAIT_MS)
# With a short timeout, a busy browser would cause elections.
SETTINGS = {"election_timeout_ms": 1500, "heartbeat_ms": 200}
BROKEN_WORDS = """() => {
    const view = document.querySelector("#cluster");
    const texts = document.createTreeWalker(view, NodeFilter.SHOW_TEXT);
    const broken = [];
    while (texts.nextNode()) {
        for (const { 0: word, index } of texts.currentNode.data.matchAll(/\\b[a-z]+\\b/gi)) {
            const range = new Range();
            range.setStart(texts.currentNode, index);
            range.setEnd(texts.currentNode, index + word.length);
            if (range.getClientRects().length > 1) broken.push(word);
        }
    }
    return broken;
}"""
# Moves the pointer across the plots, and returns the values of three plots at each position.
VALUES = """() => Array.from({ length: 20 }, (_, at) => {
    const plot = document.querySelector(".plot");
    const { left, width } = plot.getBoundingClientRect();
    const clientX = left + (width * at) / 20;
    plot.dispatchEvent(new PointerEvent("pointermove", { bubbles: true, clientX }));
    const names = ["changes_per_s", "requests_per_s", "sync_ms"];
    return names.map((name) => document.querySelector(`#${name} strong`).textContent).join("|");
})"""
RATE = r"(?!0 )[\d.]+ per s"  # any rate but 0
OVERFLOW = """() => {
    const { scrollWidth, clientWidth } = document.querySelector("#cluster");
    return scrollWidth - clientWidth;
}"""


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(3, etcd=True, settings=SETTINGS) as three:
        yield three


def fact(page: api.Page, name: str) -> api.Locator:
    return page.locator(f"#facts dt:text-is('{name}') + dd")


@pytest.mark.long
def test_the_lost_measurements_of_a_leader_are_a_gap_and_the_time_since_is_a_lower_bound(
    cluster: LocalCluster, open_page: Open
) -> None:
    def wait_for_step(pattern: str) -> None:
        def is_shown() -> bool:
            client.put("a", "b")
            return any(re.fullmatch(pattern, values) for values in page.evaluate(VALUES))

        cluster.wait_for(f"a step with the values {pattern}", is_shown)

    def has_follower_measured() -> bool:
        client.put("a", "b")
        return bool(cluster.status(first)["uptime_s"] > began_s + 2 * STEP_S)

    old = cluster.leader()
    first, second = cluster.others(old)
    page = open_page(cluster.etcd_endpoints[first - 1])
    api.expect(fact(page, "Watches")).to_have_text(re.compile(r"^\d+$"))
    api.expect(page.locator("#plots figure").first).to_be_visible()
    with cluster.client() as client:
        began_s = cluster.status(first)["uptime_s"]
        wait_for_step(rf"{RATE}\|{RATE}\|\d.* ms")
        cluster.wait_for("a whole step of writes on a follower", has_follower_measured)
        cluster.kill(old)
        wait_for_step(rf"{RATE}\|–\|at least .* ms")
        wait_for_step(rf"{RATE}\|at least {RATE}\|at least .* ms")
    api.expect(page.locator("#gaps")).to_contain_text(f"from node {old} are missing")
    api.expect(fact(page, "Watches")).to_contain_text(f"on nodes {first} and {second}")
    page.locator("#plots").dispatch_event("pointerleave")
    sizes = fact(page, "Size with history"), page.locator("#size_bytes strong")
    cluster.wait_for("the same size twice", lambda: len({one.text_content() for one in sizes}) == 1)


@pytest.mark.long
def test_a_node_that_fails_after_a_transfer_was_not_replaced(
    cluster: LocalCluster, open_page: Open
) -> None:
    old = cluster.leader()
    new = cluster.others(old)[0]
    page = open_page(cluster.etcd_endpoints[new - 1])
    page.get_by_role("button", name=f"Make leader: Node {new}").click()
    page.get_by_role("button", name="Transfer leadership").click()
    api.expect(page.locator("#events")).to_contain_text(f"Node {new} took over from node {old}")
    later_s = cluster.status(new)["uptime_s"] + 5
    cluster.wait_for("a while", lambda: cluster.status(new)["uptime_s"] > later_s)
    cluster.kill(old)
    api.expect(page.locator("#events")).to_contain_text(f"Node {old} stopped responding")
    api.expect(page.locator("#headline")).to_have_text(
        f"Node {old} is not responding. Writes continue."
    )


def test_the_first_node_to_return_says_what_it_cannot_know(
    cluster: LocalCluster, open_page: Open
) -> None:
    page = open_page(cluster.etcd_endpoints[0])
    api.expect(page.locator("#headline")).to_contain_text("All 3 nodes are up")
    cluster.kill(*cluster.node_ids)
    cluster.launch(1)
    api.expect(page.locator("#findings strong").first).to_have_text(
        re.compile(r"^No node has a leader at least since .*, as far as node 1 can tell\.$")
    )
    api.expect(page.locator("#detail")).to_contain_text("may still be serving")
    api.expect(page.locator("#nodes [data-label=Behind]").first).to_have_text("–")
    api.expect(fact(page, "Source")).to_have_text("Node 1, which may be outdated")


def test_the_end_of_an_outage_is_an_event_although_its_witnesses_are_gone(
    cluster: LocalCluster, open_page: Open
) -> None:
    """Only a node that was frozen for most of the outage still has its records."""
    first_election = [state(100, 1, 0), state(98, 2, 1)]
    outage = [state(80, 2, 0, is_frozen=True), state(50, 2, 0), state(49, 3, 2)]
    history = joined([], first_election + outage)
    history["series"]["lag_entries"][-1] = 1
    page = open_page(cluster.etcd_endpoints[0])
    page.route("**/api/time_series", lambda route: route.fulfill(json=history))
    outages = page.locator("#events li", has_text="had no leader")
    api.expect(outages).to_have_text([re.compile(r"for at least 1.0\ss, as far as node 2 could")])
    api.expect(page.locator("#lag_entries strong")).to_have_text("1 entry")


def test_large_text_breaks_no_word(cluster: LocalCluster, open_page: Open) -> None:
    leader = cluster.leader()
    cluster.kill(cluster.others(leader)[0])
    page = open_page(cluster.etcd_endpoints[leader - 1])
    api.expect(page.locator("#nodes")).to_contain_text("Not responding")
    api.expect(page.locator("#events")).to_contain_text("responding")
    api.expect(page.locator("#plots figure").first).to_be_visible()
    browser = page.context.new_cdp_session(page)
    faults = {}
    for setting_px, style in ((16, ""), (24, ""), (32, ""), (16, "200%")):
        browser.send("Page.setFontSizes", {"fontSizes": {"standard": setting_px}})
        page.evaluate("size => document.documentElement.style.fontSize = size", style)
        for width in (1920, 1280, 900, 840, 640, 420):
            page.set_viewport_size({"width": width, "height": 800})
            if fault := page.evaluate(BROKEN_WORDS) or page.evaluate(OVERFLOW):
                faults[setting_px, style, width] = fault
    assert not faults, str(faults)
