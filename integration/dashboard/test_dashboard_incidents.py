"""An operator finds a problem of a queue on the page, and ends it there."""

import re
import shlex
import threading
from contextlib import suppress

import pytest
from click.testing import CliRunner

import metastore
from integration.support.browser import CHROMIUM, WAIT_MS, sign_in
from integration.support.dashboards import running_dashboard
from integration.support.tenants import add_token, url_of
from metastore import DoNotRetry, RequestRefused, ops
from metastore.cli.main import cli
from metastore.client.queues import consumer, streaks
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)
expect = api.expect

WAIT_S = WAIT_MS / 1000


@pytest.fixture
def client(one_node):
    with one_node.client() as own:
        yield own
    with one_node.client() as cleaner:
        cleaner.delete("_queues/", prefix=True)


@pytest.fixture
def open_queue(one_node, open_page):
    def open_(query=""):
        return open_page(one_node.etcd_endpoints[0], f"jobs?open=_queues/calls/%23{query}")

    return open_


@pytest.fixture
def hangs_soon(monkeypatch):
    for module in (consumer, streaks):
        monkeypatch.setattr(module, "LATE_S_MIN", 1)


def confirm(page, button, answer):
    page.get_by_role("button", name=button, exact=True).first.click()
    page.get_by_role("button", name=answer).click()


def doctor(cluster):
    return CliRunner().invoke(cli, ["--endpoints", cluster.endpoints[0], "doctor"])


@pytest.mark.usefixtures("hangs_soon")
def test_a_hung_call_of_a_consumer_is_cancelled_and_its_group_continues(client, open_queue):
    queue, finished = client.queue("calls"), threading.Event()

    def call(message):
        message.stop.wait(2 * WAIT_S) if message.text == "hangs" else finished.set()

    for text in ("hangs", "follows"):
        queue.put(text, group="ann")
    with queue.consume(call):
        page = open_queue()
        expect(page.locator(".stuck-groups")).to_contain_text("probably hung")
        expect(page.locator("#jobs-findings")).to_contain_text("the group 'ann' is stuck")
        page.locator(".hung").get_by_role("button", name="Cancel").click()
        page.get_by_role("button", name="Cancel the message").click()
        assert finished.wait(WAIT_S)
        expect(page.locator("#jobs .headline")).to_have_text("No problems in 1 queue.")


@pytest.mark.usefixtures("hangs_soon")
def test_a_call_that_hangs_after_take_names_its_process_also_once_it_is_cancelled(
    client, open_queue
):
    queue = client.queue("calls", ttl_s=3)
    host, pid = client._make_backend().renewer.environment.process()
    first, _ = (queue.put("", group="ann") for _ in range(2))
    with queue.take():
        page = open_queue(f"&message={first}")
        expect(page.locator(".message")).to_contain_text(f"cancel it, or restart {host}:{pid}")
        expect(page.locator(".opened .warn", has_text="stuck")).to_be_visible()
        confirm(page, "Cancel", "Cancel the message")
        expect(page.locator(".message")).to_contain_text(f"if that hangs, restart {host}:{pid}")
        expect(page.locator("#jobs .headline")).to_have_text("1 queue needs attention.")
    expect(page.locator("#jobs .headline")).to_have_text("No problems in 1 queue.")


@pytest.mark.usefixtures("hangs_soon")
def test_the_advised_command_selects_the_folder_in_every_interface(tmp_path, open_page):
    folder = str(tmp_path / "my data")
    with metastore.open(folder) as store, running_dashboard("", "--dir", folder) as command:
        queue = store.queue("calls", ttl_s=3)
        queue.put("")
        with queue.take() as message:
            page = open_page(command.url, "jobs", secret=command.secret.partition("/")[0])
            advised = page.locator("#jobs-findings code").inner_text()
            for name in ("doctor", "queues"):
                assert f"`{advised}`" in CliRunner().invoke(cli, ["--dir", folder, name]).output
            assert CliRunner().invoke(cli, shlex.split(advised)[1:]).exit_code == 0
            assert queue.message(message.id).is_cancelled


def test_a_retry_without_a_reason_behind_scheduled_messages_is_shown_and_ended(
    one_node, client, open_queue
):
    queue = client.queue("calls", retry_delay_s=3000)
    client.batch([ops.enqueue("calls", "", delay_s=2000)] * 250)
    page = open_queue()
    expect(page.locator(".opened")).to_contain_text("No message is taken, blocked or waiting")
    first, _ = (queue.put("", group="ann") for _ in range(2))
    queue.take().fail("")
    expect(page.locator(".retried")).to_contain_text(f"ID {first}")
    expect(page.locator(".stuck-groups")).to_contain_text("ann")
    expect(page.locator("#jobs .headline")).to_have_text("1 queue has a stuck group.")
    checked = doctor(one_node)
    assert (checked.exit_code, "in the stuck group 'ann'" in checked.output) == (0, True)
    listed = CliRunner().invoke(cli, ["--endpoints", one_node.endpoints[0], "queues", "calls"])
    assert "stuck: delayed" in listed.output
    confirm(page, "Retry all now", "Retry the messages")
    with queue.take(WAIT_S) as message:
        assert message.id == first


def test_the_values_of_headers_appear_as_text_and_only_after_a_click(client, open_queue):
    options = {"expires_s": 600, "max_attempts": 4, "group": "ann", "group_limit": 2}
    client.queue("calls").put("", headers={"auth": "<b>s3cret</b>"}, **options)
    page = open_queue("&state=ready")
    message = page.locator(".message")
    expect(message).to_contain_text(re.compile("expires in .*, at most 4 attempts, headers: auth"))
    expect(message).to_contain_text("limit 2")
    page.get_by_role("link", name=re.compile("^ID ")).click()
    expect(page.locator(".body")).to_be_attached()
    assert "s3cret" not in page.content()
    page.get_by_role("link", name="show the values").click()
    expect(page.locator(".headers dd")).to_have_text("<b>s3cret</b>")
    page.get_by_role("link", name="Hide the values").click()
    expect(page.locator(".headers")).to_have_count(0)


def test_the_next_page_of_messages_is_scrolled_into_view(client, open_queue):
    client.batch([ops.enqueue("calls", f"number {n}") for n in range(50)])
    page = open_queue("&state=ready")
    page.get_by_role("link", name="Next messages").click()
    expect(page.get_by_text("number 20", exact=True)).to_be_in_viewport()


def test_a_full_store_is_named_in_every_view_with_what_fills_it(open_page):
    with LocalCluster(1, etcd=True, secret=True, settings={"quota_bytes": 1 << 20}) as cluster:
        client, url = cluster.client(), cluster.etcd_endpoints[0]
        tokens = {
            user: url_of(cluster, add_token(client, user, write=prefixes))
            for user, prefixes in (("ann", ""), ("bob", "files/a/"))
        }
        queue = client.queue("calls")
        queue.put("")
        queue.take().fail(DoNotRetry())
        client.batch([ops.put(f"files/a/{number}", "x" * 10_000) for number in range(20)])
        with suppress(RequestRefused):
            while True:
                queue.put("x" * 10_000, delay_s=3600)
        page = open_page(url, "jobs")
        sign_in(page, "", tokens["ann"])
        notice = page.locator("#space")
        for view in ("Cluster", "Locks", "Keys", "Jobs & queues"):
            page.get_by_role("link", name=view, exact=True).click()
            expect(notice).to_contain_text("The store is full.")
            expect(notice.get_by_role("link")).to_have_text(
                [re.compile("the queue 'calls'"), re.compile("keys that start with 'files/'")]
            )
        expect(page.locator("#jobs .headline")).to_have_text("The full store refuses new work.")
        notice.get_by_role("link").first.click()
        page.locator(".opened .dead").get_by_role("button", name="Requeue").click()
        expect(page.locator("#outcome")).to_contain_text("first free space")

        other = open_page(url)
        sign_in(other, "", tokens["bob"])
        expect(other.locator("#space")).to_contain_text("keys that start with 'files/'")
        expect(other.locator("#space")).to_contain_text("Only the keys that you may read")
        expect(other.locator("#space a")).to_have_count(0)
        assert "calls" not in other.content()

        queue.purge()
        expect(notice).to_be_hidden()
        expect(page.locator("#jobs .headline")).to_have_text("1 queue needs attention.")
