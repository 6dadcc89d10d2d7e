"""The commands for messages with properties, with a real node."""

import json
import re
from pathlib import Path

import pytest
from click.testing import CliRunner

import metastore
from integration.jobs.test_commands import command
from metastore import Client, DoNotRetry, ops
from metastore.activity.messages import MESSAGE_STATES
from metastore.cli.main import cli
from metastore.testing import LocalCluster

SECRET = "s3cret"
HEADERS = {"auth\x1b": f"Bearer {SECRET}"}


def words(node: LocalCluster, *options: str, code: int = 0) -> str:
    return " ".join(command(node, "queues", "mails", *options, code=code).output.split())


def test_no_command_shows_the_value_of_a_header_unasked(node: LocalCluster, first: Client) -> None:
    queue = first.queue("mails", retry_delay_s=1800)
    *_, last = (queue.put("", group="ann", group_limit=2, headers=HEADERS) for _ in range(5))
    queue.take().fail(DoNotRetry())
    queue.take().fail("HTTP 503")
    single = [["--message", last], ["--group", "ann"]]
    exports = [["--state", state] for state in MESSAGE_STATES]
    with queue.take():
        for output in (["-o", "table"], ["-o", "json"]):
            assert SECRET not in command(node, "doctor", *output, code=1).output
            assert SECRET not in command(node, "queues", *output, code=1).output
            assert SECRET not in words(node, *output, code=1)
            for options in single + exports:
                assert SECRET not in words(node, *options, *output)
            for options in single:
                assert SECRET in words(node, *options, *output, "--show-headers")
        for options in exports:
            shown = json.loads(words(node, *options, "-o", "json", "--show-headers"))
            assert (shown["headers"], shown["header_names"]) == (HEADERS, list(HEADERS))
        assert "headers auth\\x1b" in words(node, "--message", last)


def test_inspect_shows_only_the_names_of_headers() -> None:
    with LocalCluster(1) as cluster:
        client = cluster.client()
        client.queue("mails").put("", headers=HEADERS)
        (item,) = client.range("_queues/mails/#attached/", prefix=True)
        client.txn(metastore.value(item.key) == item.value, [ops.put(item.key, item.value)])
        cluster.stop(1)
        for output in ("table", "json"):
            arguments = ["inspect", str(cluster.data_dir(1)), "--keys", "-o", output]
            text = CliRunner().invoke(cli, arguments).output
            assert (text.count("header_names"), SECRET in text) == (4, False)


@pytest.mark.parametrize(
    "options", [["--running"], ["--running", "--purge", "--yes"], ["--show-headers"]]
)
def test_a_flag_without_effect_is_refused(
    node: LocalCluster, first: Client, options: list[str]
) -> None:
    first.queue("mails").put("")
    assert f"{options[0]} needs" in words(node, *options, code=2)


def test_a_running_message_is_cancelled_only_with_the_flag_and_stays_visible(
    node: LocalCluster, first: Client
) -> None:
    queue = first.queue("mails")
    by_id, by_name = queue.put(""), queue.put("", unique="ann")
    with queue.take(), queue.take():
        assert "pass --running" in words(node, "--cancel", by_id, code=1)
        assert "pass --running" in words(node, "--cancel-unique", "ann", code=1)
        assert not any(one.is_cancelled for one in queue.messages("taken"))
        assert words(node, "--cancel", by_id, "--running") == "cancelled 1 message"
        words(node, "--cancel-unique", "ann", "--running")
        assert "its run has not ended" in words(node, "--cancel", by_id, "--running", code=1)
        assert "state taken, but cancelled or replaced" in words(node, "--message", by_name)
        assert words(node).count("(cancelled or replaced)") == 2
    queue.put("", unique="ann")
    words(node, "--cancel-unique", "ann")
    assert queue.count() == 0


def test_the_tables_show_the_limit_and_the_slots(node: LocalCluster, first: Client) -> None:
    queue = first.queue("mails")
    oldest, *_, last = (queue.put("", group="ann", group_limit=3) for _ in range(7))
    text = words(node)
    assert "first message" not in text
    assert re.search(f"limit slots in use .* ann 4 . s ago 3 3 {oldest} ready", text)
    text = words(node, "--group", "ann")
    assert "group limit 3 slots in use 3 behind it 4" in text
    assert "3 messages in the group ann have a slot" in text
    assert f"{last} ann - 3 3" in words(node, "--state", "blocked")
    waiting = queue.put("", group="bob", group_limit=3, delay_s=600)
    assert f"id {waiting} state delayed" in words(node, "--group", "bob")


def test_a_delayed_message_is_not_blocked_since_the_future(
    node: LocalCluster, first: Client
) -> None:
    for delay_s in (0, 1000):
        first.queue("mails").put("", group="ann", delay_s=delay_s)
    text = words(node)
    assert ("oldest blocked not due yet" in text, "in 17 min" in text) == (True, False)


def test_a_purge_reaches_a_queue_that_has_only_orphaned_properties(
    node: LocalCluster, first: Client
) -> None:
    first.put(f"_queues/mails/#attached/{'0' * 20}", "0 0 0 ")
    words(node, "--purge", "--yes")
    assert not first.range("_queues/", prefix=True)


def test_a_load_of_version_2_keeps_the_rollback_to_release_0_3(
    node: LocalCluster, first: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for text in "12":
        first.queue("mails").put(text, group="ann", unique=text)
    (tmp_path / "keys").write_text(command(node, "dump").stdout)
    monkeypatch.setattr("metastore.cli.bulk.ExtendedCancel", lambda *_: pytest.fail("it was sent"))
    command(node, "load", str(tmp_path / "keys"))


@pytest.mark.parametrize("way", ["dump", "backup"])
def test_a_copy_keeps_properties_and_limits_and_never_runs_a_cancelled_message(
    node: LocalCluster, first: Client, tmp_path: Path, way: str
) -> None:
    def run(*arguments: str) -> None:
        result = CliRunner().invoke(cli, ["--dir", str(tmp_path / "copy"), *arguments])
        assert result.exit_code == 0, result.output

    queue, file = first.queue("mails", retry_delay_s=1800, ttl_s=2), tmp_path / "file"
    options = {"group": "ann", "group_limit": 2, "headers": HEADERS, "expires_s": 9000}
    retry, cancelled, *others = (queue.put("", **options) for _ in range(5))
    queue.take().fail("HTTP 503")
    with queue.take():
        queue.cancel(cancelled, running=True)
        before = [queue.message(one) for one in (retry, *others)]
        if way == "dump":
            file.write_text(command(node, "dump").stdout)
        else:
            command(node, "backup", str(file))
    if way == "backup":
        run("restore", str(file))
    with metastore.open(tmp_path / "copy") as store:
        if way == "dump":
            run("load", str(file))
        copy = store.queue("mails")
        assert [copy.message(one) for one in (retry, *others)] == before
        taken = [copy.take(30), copy.take(30)]  # a backup has the claim, until its lease expires
        assert [(one.id, one.headers) for one in taken] == [(one, HEADERS) for one in others[:2]]
        assert (copy.take(0), copy.count(group="ann")) == (None, 4)
        copy.done_many(taken)
        assert (copy.purge(group="ann"), store.range("_queues/", prefix=True).items) == (2, ())
