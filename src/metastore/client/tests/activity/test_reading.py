"""The results of `client.activity()` for stored keys, and its cost."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from integration.simulator.simulated import SimulatedCluster
from metastore import Activity, Client, ops
from metastore.activity import search, survey
from metastore.activity.blocked_groups import BlockedGroup
from metastore.activity.findings import judge_queue
from metastore.activity.jobs import Record, Run
from metastore.activity.queue_listing import QueueInfo
from metastore.activity.queues import REASONS_KEPT, AttemptRecord, ConsumerRecord, task_of
from metastore.activity.reports import FailureReport, FailureStreak
from metastore.client.activity.locks import LockListing
from metastore.client.activity.reading import read_activity
from metastore.client.process.coroutine_runner import run
from metastore.transport.protocol.queue_keys import ready_key, timed_key
from metastore.transport.protocol.rules import KEY_BYTES_MAX

NOW_MS, MINUTE_MS = 1_800_000_000_000, 60_000
ID = b"%020d" % 7


class Counting:
    """Counts the keys that the reads of a client return."""

    def __init__(self, client: Client) -> None:
        self._backend, self.keys_count = client._make_backend(), 0

    async def perform(self, operations: Sequence[Any]) -> list[Any]:
        results: list[Any] = await self._backend.perform(operations)
        self.keys_count += sum(len(result.items) for result in results)
        return results

    def activity(self) -> Activity:
        return run(read_activity(self, now=datetime.fromtimestamp(NOW_MS / 1000, UTC)))


def a_run(minutes_ago: int, **fields: Any) -> Run:
    started_ms = NOW_MS - minutes_ago * MINUTE_MS
    fields = {"attempt": 1} | fields
    return Run(number=1, tick_ms=0, host="web", pid=7, started_ms=started_ms, **fields)


def put_job(client: Client, key: str, *, has_process: bool = True, **fields: Any) -> None:
    writer = 1
    if has_process:
        lease = client.lease(600)
        writer = client.put(f"{key}/{lease.id:x}-1@job,web,7,1", "", lease=lease).revision
    usual = {"schedule": "every 60 s", "next_tick_ms": NOW_MS} if "/every/" in key else {}
    client.put(key, Record(writer=writer, **usual | fields).encode())


def put_many(client: Client, pattern: str, count: int, value: bytes = b"") -> None:
    client.batch([ops.put(pattern % number, value) for number in range(count)])


def test_each_problem_of_a_job_has_its_finding(simulated: SimulatedCluster) -> None:
    client, past_ms = simulated.client(), NOW_MS - 5 * MINUTE_MS
    failed = {
        "consecutive_failures": 2,
        "last": a_run(1, outcome="failed", error="KeyError: 1\nmore"),
    }
    for name, fields in {
        "every/a little late": {"next_tick_ms": NOW_MS - 1000},
        "every/ahead": {"last_tick_ms": NOW_MS + 120 * MINUTE_MS},
        "every/ahead by a year": {"last_tick_ms": NOW_MS + 365 * 24 * 60 * MINUTE_MS},
        "every/ahead by seconds": {"last_tick_ms": NOW_MS + 30_000},
        "every/failing": failed,
        "every/hanging": {"current": a_run(5, late_after_ms=MINUTE_MS), "next_tick_ms": past_ms},
        "every/interrupted twice": {"last": a_run(1, outcome="interrupted", attempt=2)},
        "every/interrupted": {"last": a_run(1, outcome="interrupted", attempt=3)},
        "every/long": {"current": a_run(5, late_after_ms=9 * MINUTE_MS), "next_tick_ms": past_ms},
        "every/overdue": {"next_tick_ms": past_ms},
        "every/paused": failed | {"is_paused": True, "has_process": False},
        "every/paused in a hang": failed
        | {"is_paused": True, "current": a_run(5, late_after_ms=1)},
        "every/resumed": {"next_tick_ms": past_ms, "resumed_ms": NOW_MS},
        "every/stopped": {"has_process": False, "current": a_run(5, late_after_ms=1)},
        "once/crashed": {"has_process": False, "current": a_run(5)},
        "once/done": {"has_process": False, "last": a_run(5, outcome="ok")},
        "once/long": {"current": a_run(50)},
        "once/stuck": {"current": a_run(70)},
        "once/raised": failed | {"has_process": False},
    }.items():
        put_job(client, f"_jobs/{name}", **fields)
    client.put("_jobs/every/foreign", "[]")
    put_job(client, "_jobs/every/year 10000", next_tick_ms=10**18)
    findings = Counting(client).activity().findings
    assert [(one.name, one.rule) for one in findings] == [
        ("ahead", "job_waiting_for_clock"),
        ("crashed", "job_without_process"),
        ("failing", "job_failing"),
        ("hanging", "job_hanging"),
        ("interrupted", "job_failing"),
        ("overdue", "job_overdue"),
        ("paused in a hang", "job_hanging"),
        ("raised", "job_failing"),
        ("stopped", "job_without_process"),
        ("stuck", "job_hanging"),
    ]
    assert findings[2].text == "the job 'failing' has failed 2 times in a row (KeyError: 1)"


def test_a_pause_does_not_hide_an_open_run_without_a_process(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    for name, fields in {"lost": {"current": a_run(5)}, "wanted": {"is_requested": True}}.items():
        put_job(client, f"_jobs/every/{name}", has_process=False, is_paused=True, **fields)
    assert [one.text for one in Counting(client).activity().findings] == [
        "the job 'lost' has no process (its run on web:7 has reported no result)",
        "the job 'wanted' has no process (a requested run cannot start)",
    ]


LOST = {"last": a_run(5, outcome="interrupted")}
ENDED = {"last": a_run(5, outcome="interrupted", duration_ms=1)}
FAILED = {"last": a_run(5, outcome="failed", duration_ms=1), "consecutive_failures": 1}
DONE = {"last": a_run(5, outcome="ok", duration_ms=1)}
LATE, EARLY = a_run(5, late_after_ms=MINUTE_MS), a_run(5, late_after_ms=9 * MINUTE_MS)
NONE = {"has_process": False}


@pytest.mark.parametrize(
    ("fields", "abandoned", "unless_paused", "if_paused"),
    [
        ({"current": LATE}, None, "hanging", "hanging"),
        ({"current": LATE}, LATE, "hanging", "hanging"),
        ({"current": EARLY}, None, "", ""),
        # Killed, frozen or cut off
        ({"current": LATE} | NONE, None, "without_process", "without_process"),
        (LOST, None, "", "without_result"),
        (LOST | {"current": EARLY}, None, "", ""),
        # Alive, but without its lease
        ({"current": LATE} | NONE, LATE, "hanging without_process", "hanging"),
        (LOST, LATE, "hanging", "hanging"),
        (LOST, EARLY, "", ""),
        (DONE, LATE, "hanging", "hanging"),
        # After its time limit
        (FAILED, LATE, "hanging failing", "hanging"),
        (FAILED | NONE, LATE, "hanging failing without_process", "hanging"),
        (FAILED, None, "failing", ""),
        # A deployment
        (ENDED, None, "", ""),
        (ENDED | NONE, None, "without_process", ""),
        (DONE, None, "", ""),
    ],
)
def test_a_hang_is_reported_whatever_has_happened_to_its_job(
    simulated: SimulatedCluster,
    fields: dict[str, Any],
    abandoned: Run | None,
    unless_paused: str,
    if_paused: str,
) -> None:
    client = simulated.client()
    for name in ("active", "paused"):
        put_job(client, f"_jobs/every/{name}", is_paused=name == "paused", **fields)
        if abandoned:
            client.put(f"_jobs/every/{name}/#abandoned-1", abandoned.encode(), ttl_s=600)
    activity = Counting(client).activity()
    for job, expected in zip(activity.jobs, (unless_paused, if_paused), strict=True):
        found = [one for one in activity.findings if one.name == job.name]
        assert [one.rule.removeprefix("job_") for one in found] == expected.split()
        assert all("web:7" in one.text for one in found if one.rule.endswith(("hanging", "result")))
        assert client.job(job.name).info().abandoned_runs == job.abandoned_runs


def test_a_queue_has_a_backlog_only_if_a_due_message_waits(simulated: SimulatedCluster) -> None:
    client, old_ms = simulated.client(), NOW_MS - 20 * MINUTE_MS
    for name, keys in {
        b"dead": [b"dead/" + ID],
        b"delayed": [timed_key(ID, NOW_MS + MINUTE_MS)],
        b"due": [timed_key(ID, old_ms)],
        b"fresh": [ready_key(ID, NOW_MS - MINUTE_MS)],
        b"old": [ready_key(ID, old_ms)],
        b"starved": [
            *(ready_key(b"%020d" % number, NOW_MS, 1 + number % 2) for number in range(20)),
            ready_key(ID, old_ms, -1),
        ],
        b"taken": [ready_key(ID, old_ms), b"taken/" + ready_key(ID, old_ms)],
    }.items():
        client.batch([ops.put(b"_queues/%s/#%s" % (name, key), "0") for key in keys])
    assert [(one.name, one.rule) for one in Counting(client).activity().findings] == [
        ("dead", "queue_dead_letters"),
        ("due", "queue_backlog"),
        ("old", "queue_backlog"),
        ("starved", "queue_backlog"),
        ("taken", "queue_hanging"),  # its claim has the time 0
    ]


def test_a_job_that_has_crashed_leads_to_the_log_of_its_process(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    for name, duration_ms in (("crashed", None), ("raised", 0)):
        last = a_run(1, outcome="failed", duration_ms=duration_ms)
        put_job(client, f"_jobs/every/{name}", consecutive_failures=1, last=last)
    crashed, raised = (one.advice for one in Counting(client).activity().findings)
    assert ("log of web:7" in crashed, "traceback" in crashed) == (True, False)
    assert "traceback" in raised


def test_the_advice_for_a_job_without_a_process_allows_for_a_blocked_event_loop(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    put_job(client, "_jobs/every/given up", has_process=False)
    (finding,) = Counting(client).activity().findings
    assert (finding.rule, "blocked event loop" in finding.advice) == ("job_without_process", True)


def test_a_taken_message_hangs_only_after_the_limit_of_its_consumer(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    consumer, other = client.lease(600), client.lease(600)
    for name, late_after_s, holder in (
        (b"hung", 300, consumer),
        (b"long", 3600, consumer),
        (b"take", 300, other),
    ):
        prefix, place = b"_queues/%s/#" % name, ready_key(ID, 0)
        record = ConsumerRecord(function="send", late_after_s=late_after_s)
        client.put(prefix + b"consumers/1-1@consumer,web,9,1", record.encode(), lease=consumer)
        client.put(prefix + b"taken/" + place, str(NOW_MS - 10 * MINUTE_MS), lease=holder)
    finding, unnamed = Counting(client).activity().findings
    assert (finding.name, finding.rule) == ("hung", "queue_hanging")
    assert (unnamed.name, f"with the lease {other.id:x}" in unnamed.text) == ("take", True)
    assert "message 7 running for 10 min" in finding.text
    assert "web:9" in finding.text


@pytest.mark.parametrize(
    ("limits", "advice"),
    [([1], "limit of 1"), ([1, 2], "add consumers"), ([1, None], "add consumers"), ([], "if it")],
)
def test_the_advice_for_a_backlog_names_a_limit_that_is_reached(
    simulated: SimulatedCluster, limits: list[int | None], advice: str
) -> None:
    client, prefix = simulated.client(), b"_queues/hooks/#"
    for pid, limit in enumerate(limits, 1):
        record = ConsumerRecord(function="send", late_after_s=300, limit=limit)
        client.put(prefix + b"consumers/1-1@consumer,web,%d,1" % pid, record.encode())
    client.put(prefix + b"taken/" + ready_key(ID, 0), str(NOW_MS))
    client.put(prefix + ready_key(b"%020d" % 8, 0), "0")
    (finding,) = Counting(client).activity().findings
    assert advice in finding.advice


@pytest.mark.parametrize(
    ("namespace", "command"),
    [
        ("shop/", "`metastore queues shop/hooks --group 'ann b'`"),
        ("n" * 500, "`metastore queues --group 'ann b'` (add the queue's name)"),
    ],
    ids=["usual", "too long"],
)
def test_the_finding_about_a_group_has_its_name_its_count_and_a_command(
    namespace: str, command: str
) -> None:
    now = datetime.now(UTC)
    since = now - timedelta(hours=1)
    group = BlockedGroup("ann b", "7", 200, since, first_reason="HTTP 503")
    queue = QueueInfo(
        namespace, "hooks", 0, 1, 0, 0, None, (), blocked_since=since, blocked_groups=(group,)
    )
    (finding,) = judge_queue(queue, now)
    assert "200 messages that have been blocked in the group 'ann b'" in finding.text
    assert finding.text.endswith("behind message 7 (HTTP 503)")
    assert finding.advice.startswith(command)


def test_a_message_that_returns_without_end_is_found(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    for name, claims in ((b"again", "10"), (b"usual", "9")):
        client.put(b"_queues/%s/#%s" % (name, ready_key(ID, NOW_MS)), claims)
    (finding,) = Counting(client).activity().findings
    assert (finding.name, finding.rule) == ("again", "queue_failing")


@pytest.mark.parametrize("prefix", [b"", b"feed"])
def test_a_report_that_is_written_again_during_a_listing_is_found(
    simulated: SimulatedCluster, prefix: bytes
) -> None:
    client, writes = simulated.client(), [1]

    def report() -> None:
        value = FailureReport(host="web", pid=7, error="").encode()
        client.put("_elections/feed/#failing", value, ttl_s=60)

    class Racing:
        async def perform(self, operations: Sequence[Any]) -> list[Any]:
            if isinstance(operations[0], type(ops.lease_time_to_live(1))) and writes:
                writes.pop()
                report()
            return await client._make_backend().perform(operations)

    report()
    (election,) = run(LockListing(Racing(), prefix).locks())
    assert election.failure_streak == FailureStreak(2, "web", 7, "")


def test_namespaces_are_found_between_large_folders(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "PAGE_KEYS", 3)
    monkeypatch.setattr(search, "READS_MAX", 100)
    client, namespaces = simulated.client(), ["", "b/", "c-", "shop/eu/", "z:"]
    for namespace in namespaces:
        put_job(client, f"{namespace}_jobs/every/job", has_process=False)
    small = Counting(client).activity()
    for pattern in ("/registry/pods/%d/x", "a:%d", "b/%d", "shop/eu/%d", "y/%d/y"):
        put_many(client, pattern, 500)
    reads = Counting(client)
    large = reads.activity()
    assert [job.namespace for job in large.jobs] == namespaces
    assert (large.jobs, small.omissions, len(large.omissions)) == (small.jobs, (), 1)
    assert "--namespace" in large.omissions[0]
    assert reads.keys_count < 400


def test_many_messages_and_finished_jobs_are_skipped(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(survey, "ONCE_KEYS_MAX", 50)
    client = simulated.client()
    put_many(client, "_jobs/once/%d", 1000, Record(writer=1, last=a_run(1, outcome="ok")).encode())
    put_job(client, "_jobs/once/z", has_process=False, consecutive_failures=1)
    client.put("_jobs/recent/once/z/#failures/1", a_run(1, outcome="failed").encode())
    put_many(client, f"_queues/a/#ready/100-%020d-{NOW_MS:015}", 1000, b"0")
    client.put(b"_queues/b/#dead/" + ID, "")
    reads = Counting(client)
    found = reads.activity()
    assert [one.name for one in found.findings] == ["z", "b"]
    assert (found.queues[0].ready_count, len(found.omissions)) == (1000, 1)
    assert reads.keys_count < 400


def test_a_job_whose_processes_were_not_read_is_left_out(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(survey, "EVERY_KEYS_MAX", 5)
    client = simulated.client()
    for name in "abc":
        put_job(client, f"_jobs/every/{name}")
    found = Counting(client).activity()
    assert ([job.name for job in found.jobs], found.findings) == (["a", "b"], ())
    assert found.omissions


def test_a_key_that_repeats_the_folder_of_queues_hides_no_other_namespace(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    client.put(("a/" + "_queues/" * KEY_BYTES_MAX)[:KEY_BYTES_MAX], "")
    put_job(client, "b/_jobs/every/job", has_process=False)
    assert [job.namespace for job in Counting(client).activity().jobs] == ["b/"]


def test_forged_records_give_short_findings(simulated: SimulatedCluster) -> None:
    client, long = simulated.client(), "x" * 100_000
    last = replace(a_run(1, outcome="failed", error=long), host=long)
    put_job(
        client,
        f"_jobs/every/{long[: KEY_BYTES_MAX - 100]}",
        has_process=False,
        consecutive_failures=1,
        last=last,
    )
    notes = (b'{"attempts":%s}' % (b"9" * 4300), b'{"attempts":NaN}', b"[" * 100_000, b"1", b"[]")
    for number, note in enumerate(notes):
        client.put(b"_queues/%d/#%s" % (number, ready_key(ID, NOW_MS)), b"1 " + note)
    findings = Counting(client).activity().findings
    assert [one.rule for one in findings] == ["job_failing", "job_without_process"]
    assert max(len(str(one)) for one in findings) < 2000


def test_only_the_last_failures_of_a_note_are_converted() -> None:
    listed = b",".join(b'{"attempt":%d,"reason":""}' % number for number in range(1000))
    failures = AttemptRecord.from_note(b'{"failures":[%s]}' % listed).failures
    assert [one.attempt for one in failures] == list(range(1000 - REASONS_KEPT, 1000))


def test_only_a_well_formed_beginning_of_a_message_names_a_task() -> None:
    assert task_of(rb'{"task": "a\"\u00e9", "task_id": "7", "body": "cut of') == ('a"é', "7")
    for name in (b"null", b"[" * 1900, b'"\xff"', rb'"\ud800"', rb'"\x"', b'"' + b"\\" * 1900):
        assert task_of(b'{"task": %s, "task_id": "7"}' % name) == ("", "")
