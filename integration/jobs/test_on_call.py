"""Operating a queue on real nodes: the command, asyncio, tokens, a full store and a failover."""

import asyncio
import json
import logging
import os
import pty
import subprocess
import sys
from base64 import b64decode
from typing import Any

import pytest
from click.testing import CliRunner

from integration.jobs.job_runs import WAIT_S
from integration.jobs.test_commands import command
from integration.support.tenants import add_token, url_of
from metastore import Client, DoNotRetry, PermissionDenied, RequestRefused, RetryAfter, aio, ops
from metastore.cli.main import cli
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def test_a_pause_outlasts_the_leader_and_a_restart_of_all_nodes() -> None:
    with LocalCluster(3) as cluster:
        client = cluster.client(timeout_s=WAIT_S)
        queue = client.queue("mails")
        queue.pause()
        tokens: dict[str, int] = {}
        cluster.client().queue("mails").consume(
            lambda message: tokens.setdefault(message.text, message.fencing_token)
        )
        queue.put("before")
        eventually("the consumer waits", lambda: client.activity().queues[0].consumers)
        leader = cluster.leader()
        cluster.kill(leader)
        queue.put("after")
        assert queue.take(0) is None
        paused_until = client.put("marker", "").revision
        assert queue.resume()
        eventually("both are done", lambda: queue.count() == 0, WAIT_S)
        assert min(tokens["before"], tokens["after"]) > paused_until

        queue.pause()
        message_id = queue.put("held")
        cluster.kill(*cluster.others(leader))
        cluster.start(1, 2, 3)
        assert (queue.take(0), queue.message(message_id).attempts) == (None, 0)


def test_the_controls_work_in_a_full_store_and_doctor_names_the_purge() -> None:
    def is_full() -> bool:
        try:
            queue.put(os.urandom(100_000))
        except RequestRefused:
            return True
        return False

    with LocalCluster(1, settings={"quota_bytes": 1_000_000}) as cluster:
        queue = cluster.client().namespace("shop/").queue("mails", retry_delay_s=900)
        eventually("the store is full", is_full)
        queue.take().fail("HTTP 503")
        assert (queue.pause(), queue.retry_all_now(), queue.take(0)) == (True, 1, None)
        assert queue.resume()
        doctor = ["--endpoints", cluster.endpoints[0], "doctor"]
        eventually(
            "doctor advises",
            lambda: (
                "queues shop/mails --purge"
                in " ".join(CliRunner().invoke(cli, doctor).output.split())
            ),
        )
        command(cluster, "queues", "shop/mails", "--purge", "--yes")
        assert queue.count() == 0


def test_a_producer_may_pause_and_a_reader_may_only_look() -> None:
    with LocalCluster(1, secret=True) as cluster:
        admin = cluster.client()
        admin.queue("secret").put("")
        owned = admin.namespace("shop/").queue("mails", retry_delay_s=900)
        message_id = owned.put("ann")
        owned.take().fail()
        with Client(url_of(cluster, add_token(admin, "producer", write="shop/"))) as client:
            queue = client.namespace("shop/").queue("mails")
            assert (queue.pause(), queue.resume()) == (True, True)
        url = url_of(cluster, add_token(admin, "reader", read="shop/"))
        with Client(url) as client:
            queue = client.namespace("shop/").queue("mails")
            assert queue.message(message_id).text == "ann"
            for action in (queue.pause, queue.resume, queue.retry_all_now, queue.purge):
                with pytest.raises(PermissionDenied):
                    action()
        typo = CliRunner(env={"METASTORE_URL": url}).invoke(cli, ["queues", "shop/mials"])
        assert typo.stderr.endswith("queues: shop/mails\n")


def test_the_asyncio_queue_has_the_same_controls(node: LocalCluster) -> None:
    async def operate() -> None:
        async with aio.Client(node.endpoints) as client:
            queue = client.queue("mails", retry_delay_s=900)
            ids = [await queue.put(name) for name in ("ann", "bob")]
            for message in await queue.take_many(2):
                await message.fail()
            assert await queue.pause()
            assert {message.id async for message in queue.messages("delayed")} == set(ids)
            assert (await queue.retry_now(ids[0]), await queue.retry_all_now()) == (True, 1)
            assert ((await queue.message(ids[1])).state, await queue.take(0)) == ("ready", None)
            taking = asyncio.create_task(queue.take(WAIT_S))
            assert await queue.resume()
            await (await taking).done()

    asyncio.run(operate())


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_returned_retry_counts_as_raised_and_a_success_is_logged(
    first: Client, caplog: pytest.LogCaptureFixture, is_coroutine: bool
) -> None:
    def deliver(message: Any) -> object:
        return results[message.id]

    async def deliver_async(message: Any) -> object:
        return results[message.id]

    caplog.set_level(logging.DEBUG, "metastore.jobs")
    queue = first.queue("mails")
    returned = (RetryAfter(900), DoNotRetry("HTTP 400"), DoNotRetry, ValueError("only a value"))
    results = {queue.put(""): result for result in returned}
    *kept, done = results
    with queue.consume(deliver_async if is_coroutine else deliver):
        eventually("the last one is done", lambda: queue.message(done) is None)
    assert [message.state for message in map(queue.message, kept)] == ["delayed", "dead", "dead"]
    (logged,) = [text for text in caplog.messages if text.startswith("message done")]
    assert f"id={done} attempt=1 duration_s=" in logged


def test_an_unused_name_looks_like_a_typo_but_can_be_paused(
    node: LocalCluster, first: Client
) -> None:
    first.queue("mails").put("")
    name = "tasks/default/default"
    for options in ([], ["--pause"], ["--resume"], ["--purge", "--yes"], ["--state", "dead"]):
        assert "queues: mails" in command(node, "queues", name, *options, code=1).stderr
    assert (
        "done, cancelled or unknown"
        in command(node, "queues", name, "--message", "1", code=1).stderr
    )
    assert "--namespace" in command(node, "queues", name, "--pause", "--yes").stderr
    assert not first.queue(name).pause()
    assert "paused" in command(node, "queues", name).stdout
    command(node, "queues", name, "--resume")
    assert [queue.name for queue in first.activity().queues] == ["mails"]


@pytest.mark.parametrize(
    "words",
    [
        "mails --cancel ID --cancel x",
        "mails --cancel all",
        "mails --retry-now all --retry-now x",
        "mails --pause --purge --yes",
        "mails --state done",
        "mails --message=",
        "mails --purge",
        "mails --purge --yes --limit 1",
        "mails --message ID --limit 1",
        "--limit 1",
        "mails/#x --pause --yes",
        "--pause",
    ],
)
def test_bad_input_changes_nothing(node: LocalCluster, first: Client, words: str) -> None:
    queue = first.queue("mails", retry_delay_s=900)
    message_id = queue.put("")
    queue.take().fail()
    before = first.range("", prefix=True).items
    command(node, "queues", *words.replace("ID", message_id).split(), code=2)
    assert first.range("", prefix=True).items == before


def test_the_command_says_why_a_message_was_left_alone(node: LocalCluster, first: Client) -> None:
    queue = first.queue("mails")
    taken = queue.put("")
    scheduled = queue.put("", delay_s=900)
    with queue.consume(lambda message: message.stop.wait()):
        eventually("it is taken", lambda: queue.message(taken).claim)
        assert f":{os.getpid()}" in command(node, "queues", "mails", "--message", taken).stdout
        assert (
            "scheduled" in command(node, "queues", "mails", "--retry-now", scheduled, code=1).stderr
        )
        both = command(node, "queues", "mails", "--cancel", taken, "--cancel", scheduled, code=1)
        assert (both.stdout, "taken by a worker" in both.stderr) == ("cancelled 1 message\n", True)


@pytest.mark.parametrize(("answer", "left"), [(b"n\n", 2), (b"y\n", 0)])
def test_a_purge_shows_the_count_and_asks(
    node: LocalCluster, first: Client, answer: bytes, left: int
) -> None:
    first.batch([ops.enqueue("mails", ""), ops.enqueue("mails", "", delay_s=900)])
    words = ["--endpoints", node.endpoints[0], "queues", "mails", "--purge"]
    controller, device = pty.openpty()
    with os.fdopen(controller, "wb", 0) as keyboard, os.fdopen(device) as terminal:
        keyboard.write(answer)
        done = subprocess.run(
            [sys.executable, "-m", "metastore", *words], stdin=terminal, capture_output=True
        )
    assert b"Delete 1 ready and 1 delayed messages" in done.stderr
    assert (first.queue("mails").count(), done.returncode) == (left, bool(left))


def test_discarding_all_needs_a_confirmation_and_deletes_only_dead_letters(
    node: LocalCluster, first: Client
) -> None:
    queue = first.queue("mails", max_attempts=1)
    queue.put("dead")
    queue.take().fail()
    ready = queue.put("ready")
    words = ("queues", "mails", "--discard", "all")
    assert "deletes 1 dead letter of the queue mails" in command(node, *words, code=2).stderr
    assert command(node, *words, "--yes").stdout == "discarded 1 dead letter\n"
    assert queue.message(ready).state == "ready"


def test_an_export_is_complete_and_an_overview_says_what_it_shortens(
    node: LocalCluster, first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "metastore.jobs")  # xdist cannot report logged surrogates
    name = os.fsdecode(b"\xff")
    queue = first.queue(b"\xff", max_attempts=1)
    bodies = [b"\xfe" * 1_000_000] * 10 + [b"%d" % number for number in range(60)]
    for body in bodies:
        queue.put(body)
        queue.take().fail(f"cannot open {name}")
    lines = command(node, "queues", name, "--state", "dead", "-o", "json").stdout.splitlines()
    rows = list(map(json.loads, lines))
    assert [b64decode(row["body_base64"]) for row in rows[:10]] == bodies[:10]
    assert [row["body"].encode() for row in rows[10:]] == bodies[10:]
    table = command(node, "queues", name, "--state", "dead").stdout
    assert ("shortened from 1000000 bytes" in table, "and more" in table) == (True, True)
    overview = json.loads(command(node, "queues", name, "-o", "json", code=1).stdout)
    letter = overview["dead_letters"][0]
    assert (overview["name"], letter["is_truncated"], letter["size_bytes"]) == (
        "\\xff",
        True,
        10**6,
    )


def test_a_drained_queue_is_found_in_its_namespace() -> None:
    with LocalCluster(1, secret=True) as cluster:
        admin = cluster.client()
        shop = admin.namespace("shop:")
        environment = {"METASTORE_URL": url_of(cluster, add_token(admin, "shop", write="shop:"))}
        CliRunner().invoke(cli, ["queues", "shop:mails", "--pause", "--yes"], env=environment)
        assert shop.queue("mails").resume()


def test_a_name_that_two_namespaces_share_is_refused(node: LocalCluster, first: Client) -> None:
    shop = first.namespace("shop:")
    shop.queue("other").put("")
    command(node, "queues", "shop:mails", "--pause", "--yes")
    assert shop.queue("mails").resume()

    command(node, "queues", "--namespace", "", "shop:mails", "--pause", "--yes")
    shop.queue("mails").put("")
    refused = command(node, "queues", "shop:mails", "--pause", code=2)
    assert "--namespace 'shop:' 'mails'" in refused.stderr
    command(node, "queues", "--namespace", "", "shop:mails", "--resume")
    command(node, "queues", "--namespace", "", "shop:mails", "--purge", "--yes", code=1)
    assert shop.queue("mails").count() == 1
    assert "whole namespace" in command(node, "queues", "--namespace=s", "hop:mails", code=1).stderr
    command(node, "queues", "shop:mails", "--pause")
    assert shop.queue("mails").resume()
