"""A consumer's call that hangs stays a finding, whatever has happened to its message."""

import asyncio
import os
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

from integration.jobs.job_runs import WAIT_S, Runs, blocking_its_loop, in_thread, wait_for_findings
from integration.support.tenants import add_token, client_of
from metastore import Client, ConsumedMessage, ops
from metastore.activity.findings import judge_queue
from metastore.activity.queues import AbandonedRecord
from metastore.cli.main import cli
from metastore.client.queues import consumer
from metastore.integrations.celery.expiring import delete_if_expired
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

REPORTS = "_queues/q/#abandoned/"
ONE = "has an abandoned call that is still running on"
STALLED = "so that consumer has stopped taking messages"


@pytest.fixture(autouse=True)
def short_thresholds(monkeypatch: pytest.MonkeyPatch, quick_hang_reports: None) -> None:
    monkeypatch.setattr(consumer, "HANG_GRACE_S", 0.05)


def once_per_message(hung: Runs) -> Callable[[ConsumedMessage], object]:
    return lambda message: message.text == "bad" and message.attempts == 1 and hung(message)


def reported(client: Client) -> list[tuple[int, bool]]:
    found = (one for queue in client.activity().queues for one in queue.abandoned_calls)
    return [(one.count, one.is_stalled) for one in found]


@pytest.mark.parametrize(("concurrency", "count"), [(1, 3), (40, 40)])
def test_a_stalled_consumer_is_named_in_one_key_until_its_calls_end(
    node: LocalCluster, first: Client, hung: Runs, concurrency: int, count: int
) -> None:
    queue = first.queue("q", retry_delay_s=0.01)
    for _ in range(count):
        queue.put("bad")
    queue.consume(once_per_message(hung), time_limit_s=0.2, concurrency=concurrency)
    eventually("it stalls", lambda: reported(first) == [(count, True)])
    assert len(first.range(REPORTS, prefix=True).items) == 1
    queue.put("good")

    (finding,) = first.activity().findings
    assert finding.rule == "queue_hanging"
    assert f"has {count} abandoned calls that are still running on" in finding.text
    assert f":{os.getpid()} after up to" in finding.text
    assert finding.text.endswith(STALLED)
    later = datetime.now(UTC) + timedelta(hours=1)
    backlog, _ = judge_queue(first.activity().queues[0], later)
    assert backlog.advice.endswith(f":{os.getpid()}, which takes no messages while its calls hang")
    command = ["--endpoints", node.endpoints[0], "queues", "q"]
    result = CliRunner().invoke(cli, command)
    assert result.exit_code == 1
    rows = [line.split() for line in result.output.splitlines()]
    assert [str(count), "yes"] in [[row[1], row[-1]] for row in rows if len(row) > 1]
    assert "abandoned_calls" in CliRunner().invoke(cli, [*command, "-o", "json"]).stdout

    queue.pause()
    queue.purge()
    wait_for_findings(first, STALLED)
    hung.gate.set()
    wait_for_findings(first)


def test_a_successful_retry_a_stop_and_an_expiry_hide_no_call(first: Client, hung: Runs) -> None:
    queue = first.namespace("shop/").queue("q", retry_delay_s=0.01)
    queue.put("bad")
    with queue.consume(once_per_message(hung), time_limit_s=0.2):
        eventually("the retry succeeds", lambda: not queue.count())
        wait_for_findings(first, f"the queue 'shop/q' {ONE}")
        assert reported(first) == [(1, False)]
    eventually("Celery finds it unused", lambda: delete_if_expired(first.namespace("shop/"), "q"))
    wait_for_findings(first, ONE)
    hung.gate.set()
    eventually("the queue is gone", lambda: not first.activity().queues)


@pytest.mark.parametrize("function_of", [in_thread, blocking_its_loop])
def test_a_dead_letter_hides_no_call(first: Client, hung: Runs, function_of: Callable) -> None:
    queue = first.queue("q", max_attempts=1)
    queue.put("")
    queue.consume(function_of(hung), time_limit_s=0.05)
    wait_for_findings(first, "1 dead letter", ONE)
    hung.gate.set()
    wait_for_findings(first, "1 dead letter")


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_late_call_is_reported_by_its_claim_and_then_without_it(
    first: Client, second: Client, hung: Runs, monkeypatch: pytest.MonkeyPatch, concurrency: int
) -> None:
    monkeypatch.setattr(consumer, "LATE_S_MIN", 1)
    queue = first.queue("q", ttl_s=2)
    queue.put("bad")
    queue.consume(once_per_message(hung), concurrency=concurrency)
    wait_for_findings(second, "the call is probably hung")
    assert reported(second) == []
    second.batch([ops.lease_revoke(second.activity().queues[0].oldest_claim.lease)])
    eventually("it is reported", lambda: reported(second) == [(1, concurrency == 1)], WAIT_S)
    hung.gate.set()
    wait_for_findings(second)


def test_a_call_that_ends_within_the_grace_period_costs_no_write(
    first: Client, hung: Runs, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def obey(_: object) -> None:
        await asyncio.Event().wait()

    def start(name: str, function: Callable) -> None:
        first.queue(name, max_attempts=1).put("")
        first.queue(name, max_attempts=1).consume(function, time_limit_s=0.05)
        eventually("it has timed out", lambda: list(first.queue(name).dead_letters()))

    monkeypatch.setattr(consumer, "HANG_GRACE_S", 3600)
    start("slow", hung)
    monkeypatch.setattr(consumer, "HANG_GRACE_S", 1)
    start("cancelled", obey)
    start("q", hung)  # its report shows that the others have had their turn
    eventually("the last one is reported", lambda: first.range(REPORTS, prefix=True).items)
    assert [one.name for one in first.activity().queues if one.abandoned_calls] == ["q"]


def test_the_report_needs_no_space_and_no_other_permission(hung: Runs) -> None:
    with LocalCluster(1, secret=True, settings={"quota_bytes": "1MiB"}) as cluster:
        operator = cluster.client(timeout_s=WAIT_S)
        token = add_token(operator, "worker", write=["_queues/q/"])
        operator.queue("q").put("bad")
        operator.put("large", "x" * 1_200_000)
        eventually("the store is full", operator.admin.alarms)
        with client_of(cluster, token) as worker:
            worker.queue("q").consume(once_per_message(hung), time_limit_s=0.05)
            wait_for_findings(operator, ONE)
            hung.gate.set()
            wait_for_findings(operator)


def test_a_reader_names_a_stalled_consumer_first_and_skips_foreign_keys(first: Client) -> None:
    def record(since_ms: int, *, is_stalled: bool = False) -> bytes:
        return AbandonedRecord(count=1, since_ms=since_ms, is_stalled=is_stalled).encode()

    values = [record(1), record(2, is_stalled=True), record(10**30), b"\xff", b"[]", b"{}"]
    for pid, value in enumerate(values):
        first.put(f"{REPORTS}1@consumer,web,{pid},0", value)
    first.put(f"{REPORTS}other", record(1))
    assert reported(first) == [(1, True), (1, False)]
    (finding,) = first.activity().findings
    assert " on web:1 " in finding.text
    assert finding.advice.endswith("`metastore queues q` lists the other consumers with such calls")
