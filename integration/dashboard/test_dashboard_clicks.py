"""One click changes only what the user was looking at, and what the user is reading stays."""

import re
from collections.abc import Iterator

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open
from metastore import Client
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

NEVER_S = 10**9


@pytest.fixture
def client(one_node: LocalCluster) -> Iterator[Client]:
    with one_node.client() as own:
        yield own
    with one_node.client() as other:
        other.delete("_", prefix=True)


@pytest.fixture
def url(one_node: LocalCluster) -> str:
    return one_node.etcd_endpoints[0]


def button(page: api.Page, row: str, name: str) -> api.Locator:
    return page.locator("tbody", has_text=row).get_by_role("button", name=name, exact=True).first


def place_of(target: api.Locator) -> tuple[float, float]:
    """Returns the middle of a button, once it accepts clicks."""
    api.expect(target).to_be_enabled()
    box = target.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def actions_of(page: api.Page) -> list[str]:
    """Returns a list that receives each action that the page sends."""
    sent: list[str] = []
    page.on(
        "request",
        lambda one: (
            sent.append(one.post_data_json["action"])
            if one.url.endswith(("/job", "/queue"))
            else None
        ),
    )
    return sent


def says(page: api.Page, text: str) -> None:
    api.expect(page.locator("#outcome")).to_have_text(text)


def fail_once_more(client: Client, name: str) -> None:
    job = client.job(name)
    count = eventually("the job is stored", job.info).failures_count
    job.run_now()
    eventually("the run has failed", lambda: job.info().failures_count > count)


def add_dead_letters(client: Client, name: str, count: int) -> list[str]:
    queue = client.queue(name, max_attempts=1)
    ids = [queue.put(f"text {number}") for number in range(count)]
    for message in queue.take_many(count):
        message.fail("HTTP 503")
    return ids


def test_the_row_under_the_pointer_stays_when_a_finding_goes_or_comes(
    client: Client, url: str, open_page: Open
) -> None:
    client.every(NEVER_S, lambda: 1 / 0, name="broken")
    client.every(NEVER_S, lambda: None, name="healthy")
    fail_once_more(client, "broken")
    page = open_page(url, "jobs")
    run_now = place_of(button(page, "broken", "Run now"))
    for name, findings in (("Pause", 0), ("Resume", 1), ("Pause", 0)):
        button(page, "broken", name).click()
        api.expect(page.locator("#jobs .finding")).to_have_count(findings)
        assert place_of(button(page, "broken", "Run now")) == pytest.approx(run_now, abs=1)
    says(page, "Paused the job broken.")
    page.mouse.click(*run_now)
    says(page, "Requested a run of the job broken.")
    eventually("it has run", lambda: client.job("broken").info().runs_count == 2)
    assert client.job("healthy").info().runs_count == 0


def test_the_row_under_the_pointer_stays_when_another_appears_above_it(
    client: Client, url: str, open_page: Open
) -> None:
    client.queue("mails").put("text")
    page = open_page(url, "jobs")
    pause = place_of(button(page, "mails", "Pause"))
    page.mouse.move(*pause)
    add_dead_letters(client, "alerts", 1)
    api.expect(page.locator("#jobs .finding")).to_have_count(1)
    page.mouse.click(*pause)
    says(page, "Paused the queue mails.")


def test_a_double_click_is_one_action_however_fast_the_page_is(
    client: Client, url: str, open_page: Open
) -> None:
    def double_click(target: api.Locator, outcome: str) -> None:
        page.mouse.click(*place_of(target))
        says(page, outcome)
        api.expect(page.locator("[aria-disabled]")).to_have_count(0)
        page.mouse.down(click_count=2)
        page.mouse.up(click_count=2)

    client.every(NEVER_S, lambda: None, name="report")
    first, *_ = add_dead_letters(client, "mails", 3)
    page = open_page(url, "jobs?open=_queues/mails/%23")
    sent = actions_of(page)
    double_click(button(page, "report", "Run now"), "Requested a run of the job report.")
    double_click(button(page, "mails", "Pause"), "Paused the queue mails.")
    double_click(button(page, "mails", "Requeue"), f"Requeued the message {first} of mails.")
    button(page, "report", "Pause").click()
    says(page, "Paused the job report.")
    assert sent == ["run_now", "pause", "requeue", "pause"]


def test_a_button_ignores_clicks_while_it_is_pending_and_just_after_it_has_moved(
    client: Client, url: str, open_page: Open
) -> None:
    click_when_moved = """button => {
        const observer = new MutationObserver(() => [button.click(), observer.disconnect()]);
        observer.observe(button.closest(".dead"), { childList: true });
    }"""
    first, *_ = add_dead_letters(client, "mails", 3)
    page = open_page(url, "jobs?open=_queues/mails/%23")
    sent, held = actions_of(page), []
    second = page.get_by_role("button", name="Requeue", exact=True).nth(1)
    api.expect(second).to_be_enabled()
    second.evaluate(click_when_moved)
    client.queue("mails").discard(first)
    api.expect(page.locator("#outcome")).to_contain_text("click was ignored")

    page.route("**/api/queue", lambda route: held.append(route))
    pause = place_of(button(page, "mails", "Pause"))
    with page.expect_request("**/api/queue"):
        page.mouse.click(*pause)
    page.mouse.click(*pause)
    page.unroute_all()  # sends the request that was held
    says(page, "Paused the queue mails.")
    assert sent == ["pause"]


def test_requeueing_all_dead_letters_asks_first_and_counts_them(
    client: Client, url: str, open_page: Open
) -> None:
    for name in ("first", "second", "third"):
        add_dead_letters(client, name, 2)
    page = open_page(url, "jobs")
    sent = actions_of(page)
    button(page, "first", "Requeue dead").dblclick()
    api.expect(page.get_by_role("dialog")).to_contain_text("Requeue all dead letters of first?")
    assert sent == []
    page.get_by_role("button", name="Requeue the messages").dblclick()
    says(page, "Requeued 2 dead letters of first.")
    assert [queue.dead_letter_count for queue in client.activity().queues] == [0, 2, 2]


def test_the_focus_moves_to_the_next_message_but_not_to_its_button(
    client: Client, url: str, open_page: Open
) -> None:
    add_dead_letters(client, "mails", 2)
    page = open_page(url, "jobs?open=_queues/mails/%23")
    for name in ("Pause", "Resume"):
        api.expect(button(page, "mails", name)).to_be_enabled()
        button(page, "mails", name).press("Enter")
    api.expect(button(page, "mails", "Pause")).to_be_focused()
    api.expect(button(page, "mails", "Requeue")).to_be_enabled()
    button(page, "mails", "Requeue").press("Enter")
    api.expect(page.locator(".message:focus")).to_contain_text("text 1")


def test_an_enter_key_that_is_held_down_presses_a_button_once(
    client: Client, url: str, open_page: Open
) -> None:
    client.queue("mails").put("text")
    page = open_page(url, "jobs")
    sent = actions_of(page)
    api.expect(button(page, "mails", "Pause")).to_be_enabled()
    button(page, "mails", "Pause").focus()
    page.keyboard.down("Enter")
    api.expect(button(page, "mails", "Resume")).to_be_enabled()
    page.keyboard.down("Enter")  # the keyboard repeats it
    page.keyboard.up("Enter")
    assert button(page, "mails", "Resume").is_enabled()
    assert sent == ["pause"]


def test_the_focus_stays_at_a_key_that_is_saved_or_deleted(
    client: Client, url: str, open_page: Open
) -> None:
    def press(name: str) -> None:
        target = page.get_by_role("button", name=name, exact=True)
        api.expect(target).to_be_enabled()
        target.press("Enter")

    client.put("shared", "first")
    page = open_page(url, "keys?key=shared")
    focused = page.locator("#key:focus-within")
    press("Edit")
    client.put("shared", "second")
    press("Save")
    api.expect(focused).to_contain_text("Nothing was saved")
    press("Replace this value")
    api.expect(focused).to_contain_text("Revision")
    press("Delete")
    press("Delete the key")
    api.expect(focused).to_contain_text("does not exist")


def test_a_confirmed_change_cannot_be_cancelled_while_it_is_pending(
    client: Client, url: str, open_page: Open
) -> None:
    client.put("doomed", "value")
    page = open_page(url, "keys?key=doomed")
    page.route("**/api/change", lambda _: None)
    page.get_by_role("button", name="Delete", exact=True).click()
    with page.expect_request("**/api/change"):
        page.get_by_role("button", name="Delete the key").click()
    api.expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
    for _ in range(3):
        page.keyboard.press("Escape")
    api.expect(page.get_by_role("dialog")).to_be_visible()
    page.unroute_all()
    says(page, "Deleted the key doomed.")
    api.expect(page.get_by_role("dialog")).to_be_hidden()


def test_an_unfolded_traceback_stays_while_more_runs_fail(
    client: Client, url: str, open_page: Open
) -> None:
    numbers = iter(range(1, 100))
    client.every(NEVER_S, lambda: {}[f"error {next(numbers)}"], name="broken")
    for _ in range(2):
        fail_once_more(client, "broken")
    page = open_page(url, "jobs?open=_jobs/every/broken")
    page.locator("summary", has_text="error 1").click()
    for _ in range(5):  # the job keeps only these
        fail_once_more(client, "broken")
    api.expect(page.locator(".failure").first).to_contain_text("error 7")
    api.expect(page.locator(".failure pre:visible")).to_contain_text(["error 2", "error 1"])
    assert page.locator(".failure pre:visible").count() == 2
    page.locator("summary", has_text="error 1").click()
    api.expect(page.locator(".failure")).to_have_count(6)


def test_the_earlier_versions_stay_while_the_key_changes(
    client: Client, url: str, open_page: Open
) -> None:
    for value in "ab":
        client.put("busy", value)
    page = open_page(url, "keys?key=busy")
    versions = page.locator(".versions pre")
    page.get_by_role("button", name="Show earlier versions").click()
    api.expect(versions).to_have_text(["a"])
    for value in "cd":
        client.put("busy", value)
    api.expect(page.locator("#key > .value pre")).to_have_text("d")
    api.expect(versions).to_have_text(["a"])
    page.get_by_role("button", name="Show 2 newer versions").click()
    api.expect(versions).to_have_text(["c", "b", "a"])


def test_white_space_at_the_end_of_a_key_or_a_value_is_visible(
    client: Client, url: str, open_page: Open
) -> None:
    texts = {"token": [], "token\n": ["\\n"], "token ": ["·"], "token\u00a0": ["U+00A0"]}
    for text in texts:
        client.put(f"blank/{text}", text)
    page = open_page(url, "keys?prefix=blank/")
    names = ["token", "token\\x0a", "token\\x20", "token\\xc2\\xa0"]
    api.expect(page.locator("#rows .one-line")).to_have_text(names)
    for at, (text, marks) in enumerate(texts.items()):
        page.locator("#rows a").nth(at).click()
        api.expect(page.locator("#key h2")).to_have_text(f"blank/{names[at]}")
        assert page.locator("#key pre").text_content() == text
        drawn = "all => all.map(one => getComputedStyle(one, '::before').content)"
        shown = page.locator("#key [data-mark]").evaluate_all(drawn)
        assert [re.sub(r"\\(.)", r"\1", one[1:-1]) for one in shown] == marks


def test_names_that_differ_look_different_and_an_emoji_stays_whole(
    client: Client, url: str, open_page: Open
) -> None:
    family = "👨\u200d👩\u200d👧"
    names = {
        "a  b": "a\\x20\\x20b",
        "a b": "a b",
        "🍎\u200d🍎": "🍎\\xe2\\x80\\x8d🍎",  # no emoji, so it would look like two apples
        family * 12: family * 12,
    }
    for name in names:
        client.put(f"_alike/{name}", family)
    page = open_page(url, "keys?prefix=_alike/")
    api.expect(page.locator("#rows .one-line")).to_have_text(list(names.values()))
    assert page.locator("#rows .one-line").last.locator("span").first.text_content() == family * 12
    page.locator("#rows a").first.click()
    api.expect(page.locator("#key pre")).to_have_text(family)
    assert page.locator("#key [data-mark]").count() == 0
    page.get_by_role("button", name="Delete", exact=True).click()
    api.expect(page.locator("#confirm dd")).to_have_text("_alike/a\\x20\\x20b")


def test_edited_and_pasted_text_keeps_its_line_endings(
    client: Client, url: str, open_page: Open
) -> None:
    def paste(text: str, *, at: str) -> bytes:
        page.get_by_role("button", name="Edit").click()
        page.evaluate("text => navigator.clipboard.writeText(text)", text)
        page.keyboard.press(at)
        page.keyboard.press("ControlOrMeta+V")
        page.get_by_role("button", name="Save").click()
        api.expect(page.locator(".editor")).to_have_count(0)
        return client.get("lines").value

    client.put("lines", "a\r\nb")
    page = open_page(url, "keys?key=lines")
    assert paste("c\nd", at="End") == b"a\r\nbc\r\nd"
    for text in ("e\nf\n", "g\r\nh\r\n", "i\r\nj\n"):
        assert paste(text, at="ControlOrMeta+A") == text.encode()
