"""The calls for one group on real nodes, and what `metastore queues` says about a cut list."""

import asyncio
import json
import re
import subprocess

import pytest

from integration.jobs.job_runs import WAIT_S
from integration.jobs.test_commands import command
from integration.support.tenants import add_token, client_of
from metastore import Client, DoNotRetry, PermissionDenied, aio, ops
from metastore.activity import blocked_groups, queue_listing
from metastore.base.user_text import shell_word
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def fill(client: Client, *groups: str) -> None:
    client.batch([ops.enqueue("mails", str(n), group=group) for n, group in enumerate(groups)])


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_token_for_one_queue_manages_its_groups_across_a_failover(engine: str) -> None:
    with LocalCluster(3, secret=True, engine=engine) as cluster:
        admin = cluster.client(timeout_s=WAIT_S)
        writer = add_token(admin, "writer", write="_queues/mails/")
        reader = add_token(admin, "reader", read="_queues/mails/")
        fill(admin, "ann", "bob", "ann", "ann")
        with client_of(cluster, reader, timeout_s=WAIT_S) as client:
            queue = client.queue("mails")
            assert {one.name: one.blocked_count for one in queue.groups()} == {"ann": 2, "bob": 0}
            assert [one.text for one in queue.messages("blocked", group="ann")] == ["2", "3"]
            with pytest.raises(PermissionDenied):
                queue.purge(group="ann")
        with client_of(cluster, writer, timeout_s=WAIT_S) as client:
            queue = client.queue("mails")
            assert queue.count(group="ann") == 3
            cluster.kill(cluster.leader())
            assert (queue.purge(group="ann"), queue.count(group="ann"), queue.count()) == (3, 0, 1)
            with pytest.raises(PermissionDenied):
                client.queue("other").count(group="ann")


def test_the_asyncio_queue_has_the_same_calls(node: LocalCluster, first: Client) -> None:
    async def operate() -> None:
        async with aio.Client(node.endpoints) as client:
            queue = client.namespace("shop/").queue("mails")
            assert queue.name == "mails"
            assert sorted([one.name async for one in queue.groups()]) == ["ann", "bob"]
            assert [one.text async for one in queue.messages("ready", group="bob")] == ["1"]
            assert (await queue.count(group="ann"), await queue.purge(group="ann")) == (2, 2)
            assert await queue.count() == 1

    fill(first.namespace("shop/"), "ann", "bob", "ann")
    asyncio.run(operate())


def test_the_command_shows_lists_and_purges_one_group(node: LocalCluster, first: Client) -> None:
    def ann(*options: str, code: int = 0):
        return command(node, "queues", "mails", "--group", "ann", *options, code=code)

    queue = first.queue("mails")
    fill(first, "ann", "ann", "ann", "bob", "bob")
    with queue.take() as message:
        shown = json.loads(ann("-o", "json").stdout)
        assert (shown["id"], shown["state"], shown["blocked_count"]) == (message.id, "taken", 2)
        lines = ann("--state", "blocked", "-o", "json").stdout.splitlines()
        assert [json.loads(line)["body"] for line in lines] == ["1", "2"]
        assert "up to 3 messages in the group ann" in ann("--purge", code=2).stderr
        purge = ann("--purge", "--yes")
        assert (purge.stdout, "still has 1" in purge.stderr) == ("purged 2 messages\n", True)
    assert "no waiting or taken messages" in ann(code=1).stderr
    assert queue.count() == 2


def test_the_command_does_not_call_a_group_empty_whose_first_message_is_gone(
    node: LocalCluster, first: Client
) -> None:
    fill(first, "ann", "ann")
    first.delete("_queues/mails/#ready/", prefix=True)  # a purge that ignores groups
    assert "--state blocked" in command(node, "queues", "mails", "--group", "ann", code=1).stderr


@pytest.mark.parametrize(
    "options",
    [
        ["--group", "", "--purge", "--yes"],
        ["--group", "ann", "--discard", "all", "--yes"],
        ["--group", "ann", "--pause"],
        ["--group", "ann", "--limit", "5"],
    ],
)
def test_the_command_never_ignores_a_group(
    node: LocalCluster, first: Client, options: list[str]
) -> None:
    queue = first.queue("mails")
    fill(first, "bob", "bob")
    queue.take().fail(DoNotRetry())
    command(node, "queues", "mails", *options, code=2)
    assert (queue.count(), len(queue.dead_letters()), queue.resume()) == (1, 1, False)


def test_the_overview_shows_why_groups_are_blocked_and_says_what_it_omits(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overview(*options: str) -> str:
        return " ".join(command(node, "queues", "mails", *options).stdout.split())

    queue = first.queue("mails", retry_delay_s=1800)
    fill(first, *(f"g{n}" for n in range(12) for _ in range(20 - n)))
    largest, *messages = queue.take_many(12)
    for message in (largest, *messages[:3]):
        message.fail("HTTP 503")
    text = overview("--limit", "3")
    assert re.search(f"{largest.id} stuck: delayed, due in 3[0-3] min HTTP 503 g1 18", text)
    assert "and 17 more blocked in other groups" in text
    assert "and 5 more; use --limit" in text  # of 8 taken messages
    assert "more messages may be waiting for a retry" in text
    text = overview()
    assert (text.count("more"), "sample" in text) == (1, False)

    monkeypatch.setattr(blocked_groups, "GROUPS_MAX", 1)
    monkeypatch.setattr(blocked_groups, "BLOCKED_READS_MAX", 1)
    assert "from a sample" in overview()
    queue.done_many(messages[3:])


def test_cut_consumers_exports_and_failures_say_so(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = first.queue("mails", retry_delay_s=0, max_attempts=None)
    message_id = queue.put("")
    queue.put("")
    for _ in range(52):
        queue.take().fail()
    shown = command(node, "queues", "mails", "--message", message_id).stdout
    assert "failures before attempt 3 are no longer stored" in shown
    export = ["queues", "mails", "--state", "ready", "-o", "json", "--limit"]
    assert "there are more" in command(node, *export, "1").stderr
    assert command(node, *export, "2").stderr == ""
    queue.purge()

    queue.consume(print)
    queue.consume(repr)
    eventually(
        "both are listed", lambda: [len(q.consumers) for q in first.activity().queues] == [2]
    )
    monkeypatch.setattr(queue_listing, "WORKERS_MAX", 1)
    assert "1+" in command(node, "queues").stdout
    assert "and more consumers" in command(node, "queues", "mails").stdout


@pytest.mark.parametrize("name", [b"ann", "é $(x) '\"".encode(), b"`x`", b"a\n\x1b\xff0\\'!"])
def test_a_shell_reads_a_quoted_name_back(name: bytes) -> None:
    word = shell_word(name)
    assert (word.isprintable(), "`" in word) == (True, False)
    assert subprocess.check_output(["bash", "-c", f"printf %s {word}"]) == name
