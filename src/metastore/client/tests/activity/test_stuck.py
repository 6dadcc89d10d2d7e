"""Which groups are stuck, which claims hang and which retries are found, whatever else waits."""

from datetime import UTC, datetime, timedelta

import pytest

from metastore import RetryAfter, ops
from metastore.activity import queue_listing
from metastore.activity.blocked_groups import GROUPS_MAX, GROUPS_SHOWN
from metastore.activity.findings import judge_queue, stuck_group_note, with_command
from metastore.activity.queue_listing import with_messages
from metastore.activity.queue_problems import BACKLOG_S
from metastore.activity.queues import LATE_S_MIN, POSTPONEMENTS_USUAL
from metastore.client.activity.reading import RequestReader
from metastore.client.leases.takers import UPDATES_MAX
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.streaks import REFRESH_S
from metastore.client.tests.activity.test_properties import PREFIX, consume, info_at
from metastore.client.tests.failing_requests import keys_of
from metastore.client.tests.queues.test_queue import take
from metastore.transport.protocol.operations import Claim

NAMED_S = 10  # two renewals of the default lease


def now_of(client, later_s=0):
    wall_s = client._make_backend().renewer.environment.wall_time()
    return datetime.fromtimestamp(wall_s + later_s, UTC)


def opened(client):
    reader = RequestReader(client._make_backend())
    return run(with_messages(reader, info_at(client, now_of(client)), 20))


def crash(client, _):
    lease = client.lease(3600)
    client.batch([Claim(PREFIX, 1, lease.id, None)])
    lease.revoke()


def retry_now(_, queue):
    take(queue).fail("HTTP 503")
    assert queue.retry_all_now() == 1


def retake(client, queue):
    retry_now(client, queue)
    return take(queue)


# What happens to the first message: the action, how much later the queue is listed, and whether an
# ordered group and one with a limit are stuck.
LATE_S = LATE_S_MIN + 60
HISTORIES = {
    "waits": (lambda *_: None, 0, False, False),
    "runs": (lambda _, queue: take(queue), 0, False, False),
    "was released": (lambda _, queue: take(queue).release(), 0, False, False),
    "failed": (lambda _, queue: take(queue).fail("HTTP 503"), 0, True, False),
    "failed without a reason": (lambda _, queue: take(queue).fail(""), 0, True, False),
    "was postponed": (lambda _, queue: take(queue).fail(RetryAfter(600)), 0, True, False),
    "lost its worker": (crash, 0, True, False),
    "is ready for a retry": (retry_now, 0, True, False),
    "is being retried": (retake, 0, True, False),
    "hangs in take": (lambda _, queue: take(queue), LATE_S, True, True),
    "hangs in a consumer": (lambda client, _: consume(client, 1), LATE_S, True, True),
}


@pytest.mark.parametrize("others_count", [0, 50])
@pytest.mark.parametrize("limit", [None, 1])
@pytest.mark.parametrize("history", HISTORIES)
def test_a_group_is_stuck_by_the_state_of_its_first_message(
    simulated, history, limit, others_count
):
    act, later_s, *verdicts = HISTORIES[history]
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=600)
    older = [ops.enqueue("calls", "", group=f"old{n}", priority=-1) for n in range(others_count)]
    client.batch(older * 4)
    for _ in range(3):
        queue.put("", group="ann", group_limit=limit)
    held = act(client, queue)
    now = now_of(client, later_s)
    info = info_at(client, now)
    is_stuck = verdicts[bool(limit)]
    assert [group.name for group in info.blocked_groups if group.is_stuck] == ["ann"] * is_stuck
    reports = [*judge_queue(info, now), stuck_group_note(info, now)]
    assert sum("group 'ann'" in one.text for one in reports if one) == is_stuck
    if held:
        held.release()


@pytest.mark.parametrize("history", ["failed without a reason", "hangs in take"])
def test_a_stuck_group_is_found_among_more_groups_than_a_listing_reads(simulated, history):
    act, later_s, *_ = HISTORIES[history]
    client = simulated.client()
    others = [ops.enqueue("calls", "", group=str(n), priority=-1) for n in range(4 * GROUPS_MAX)]
    for _ in range(2):
        client.batch(others)
    queue = client.queue("calls", retry_delay_s=600)
    for _ in range(2):
        queue.put("", group="ann")
    held = act(client, queue)
    info = info_at(client, now_of(client, later_s))
    assert (info.are_groups_sampled, info.blocked_groups[0].name) == (True, "ann")
    if held:
        held.release()


def test_groups_whose_messages_were_only_released_hide_no_stuck_one(simulated):
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=600)
    client.batch([ops.enqueue("calls", "", group=str(n)) for n in range(3 * GROUPS_SHOWN)] * 3)
    client.batch([ops.enqueue("calls", "", group="ann")] * 2)
    for message in queue.take_many(100, 0):
        message.fail("") if message.group == "ann" else message.release()
    groups = info_at(client, now_of(client)).blocked_groups
    assert [group.name for group in groups if group.is_stuck] == ["ann"]


@pytest.mark.parametrize("has_ready_backlog", [False, True])
def test_an_older_backlog_does_not_keep_the_finding_from_naming_a_stuck_group(
    simulated, has_ready_backlog
):
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=3000)
    client.batch([ops.enqueue("calls", "", group="old")] * 5)
    if not has_ready_backlog:
        consume(client, 1, late_after_s=7200)
    simulated.run_for(2)
    client.batch([ops.enqueue("calls", "", group="ann", priority=1)] * 2)
    take(queue).fail("")
    now = now_of(client, BACKLOG_S + 60)
    info = info_at(client, now)
    (finding,) = judge_queue(info, now)
    assert "in the stuck group 'ann'" in finding.text
    assert ("a message that has waited" in finding.text) == has_ready_backlog
    assert stuck_group_note(info, now) is None


@pytest.mark.parametrize("ttl_s", [10, 1800])
def test_a_worker_that_calls_take_is_named_only_while_it_holds_a_message_for_long(simulated, ttl_s):
    client = simulated.client()
    queue = client.queue("calls", ttl_s=ttl_s)
    host, pid = "client_1", 1
    message_id = queue.put("")
    with take(queue):
        assert queue.message(message_id).claim.host is None
        simulated.run_for(NAMED_S)
        claim = queue.message(message_id).claim
        assert (claim.host, claim.pid, claim.is_hung) == (host, pid, False)
        revision = client.range("x").revision
        simulated.run_for(LATE_S_MIN)
        assert client.range("x").revision == revision  # the key is written once
        assert queue.message(message_id).claim.is_hung
        activity = client.activity()
        (finding,) = activity.findings
        assert (f"on {host}:{pid}" in finding.text, activity.queues[0].consumers) == (True, ())
        assert "time_limit_s" not in finding.advice
    simulated.run_for(NAMED_S / 2)
    assert keys_of(client) == []


def test_a_worker_with_many_queues_is_named_in_all_of_them_in_several_steps(simulated):
    client = simulated.client()
    names = [f"calls{number}" for number in range(2 * UPDATES_MAX + 1)]
    client.batch([ops.enqueue(name, "") for name in names])
    messages = [take(client.queue(name)) for name in names]
    counts = set()
    for _ in range(2 * NAMED_S):
        simulated.run_for(1)
        counts.add(sum(b"@taker" in key for key in keys_of(client)))
    assert len(counts) > 2
    assert max(counts) == len(names)
    for message in messages:
        message.done()


def test_a_worker_with_short_calls_writes_no_name(simulated):
    client = simulated.client()
    queue = client.queue("calls")
    for _ in range(10):
        queue.put("")
        with take(queue):
            simulated.run_for(2)
            assert not client.range(PREFIX + b"consumers/", prefix=True).items


def test_a_call_after_take_may_last_three_times_as_long_as_a_successful_one(simulated):
    client = simulated.client()
    queue = client.queue("calls", ttl_s=60)
    client.batch([ops.enqueue("calls", "")] * 2)
    first, second = queue.take_many(2, 0)
    with first:
        simulated.run_for(200)
    with second as message:
        simulated.run_for(NAMED_S * 3)
        since = queue.message(message.id).claim.since
        later = [since + timedelta(seconds=seconds) for seconds in (590, 610)]
        assert [info_at(client, now).oldest_claim.is_hung for now in later] == [False, True]


def test_a_hang_that_was_cancelled_gets_other_advice_and_hides_no_later_one(simulated):
    client = simulated.client()
    queue = client.queue("calls", ttl_s=60)
    client.batch([ops.enqueue("calls", "")] * 2)
    for _ in range(2):
        with take(queue) as message:
            simulated.run_for(LATE_S)
            (finding,) = client.activity().findings
            assert f"--cancel {message.id} --running" in finding.advice
            queue.cancel(message.id, running=True)
            (finding,) = client.activity().findings
            assert finding.advice.startswith("the message was cancelled")
            simulated.run_for(NAMED_S)


def test_the_finding_names_each_process_that_hangs_once(simulated):
    client, other = simulated.client(), simulated.client()
    client.batch([ops.enqueue("calls", "")] * 4)
    held = [message for one in (client, other) for message in one.queue("calls").take_many(2, 0)]
    simulated.run_for(NAMED_S)
    now = now_of(client, LATE_S)
    (finding,) = judge_queue(info_at(client, now), now)
    assert [finding.text.count(f"client_{number}:") for number in (1, 2)] == [1, 1]
    for message in held:
        message.done()


@pytest.mark.parametrize(
    ("history", "is_paused", "advice"),
    [
        ("failed", False, "retry it"),
        ("is ready for a retry", False, "waits for a worker"),
        ("is being retried", False, "is being tried again"),
        ("is ready for a retry", True, "`metastore --dir data queues calls --resume`"),
    ],
)
def test_the_advice_for_a_stuck_group_fits_its_state(simulated, history, is_paused, advice):
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=600)
    client.batch([ops.enqueue("calls", "", group="ann")] * 2)
    held = HISTORIES[history][0](client, queue)
    if is_paused:
        queue.pause()
    note = stuck_group_note(info_at(client, now_of(client)), now_of(client))
    assert advice in with_command(note, "metastore --dir data").advice
    if held:
        held.release()


@pytest.mark.parametrize("reason", ["HTTP 503", ""])
@pytest.mark.parametrize("scheduled_count", [0, 25, 900])
def test_scheduled_messages_hide_no_retry(simulated, scheduled_count, reason):
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=3000)
    client.batch([ops.enqueue("calls", "", delay_s=2000)] * scheduled_count)
    info = opened(client)
    assert (info.are_retries_sampled, info.retry_reason) == (False, "")
    message_id = queue.put("")
    take(queue).fail(reason)
    info = opened(client)
    assert [message.id for message in info.retried_messages] == [message_id]
    assert not info.are_retries_sampled
    assert info.retry_reason == (reason or "it failed without a reason")


def test_queues_with_few_scheduled_messages_leave_the_search_to_a_queue_with_many(simulated):
    client = simulated.client()
    client.batch([ops.enqueue(f"other{n}", "", delay_s=2000) for n in range(20)] * 5)
    client.batch([ops.enqueue("calls", "", delay_s=2000)] * 900)
    queue = client.queue("calls", retry_delay_s=3000)
    queue.put("")
    take(queue).fail("HTTP 503")
    assert client.activity().queues[0].retry_reason == "HTTP 503"


def test_a_search_for_retries_says_that_it_has_ended_early(simulated, monkeypatch):
    monkeypatch.setattr(queue_listing, "OPENED_KEYS_MAX", 100)
    client = simulated.client()
    client.batch([ops.enqueue("calls", "", delay_s=2000)] * 500)
    assert opened(client).are_retries_sampled


def test_a_backlog_of_new_messages_is_no_sign_of_retries(simulated):
    client = simulated.client()
    client.batch([ops.enqueue("calls", "")] * 50)
    assert not opened(client).are_retries_sampled


@pytest.mark.parametrize("cause", ["HTTP 503", RetryAfter(3000)])
def test_scheduled_messages_hide_no_message_that_keeps_returning(simulated, monkeypatch, cause):
    monkeypatch.setattr(queue_listing, "LISTED_KEYS_MAX", 10)
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=3000)
    client.batch([ops.enqueue("calls", "", delay_s=600)] * 50)
    queue.put("")
    for _ in range(POSTPONEMENTS_USUAL + 1):
        queue.retry_all_now()
        take(queue).fail(cause)
    simulated.run_for(REFRESH_S)
    assert [one.rule for one in client.activity().findings] == ["queue_failing"]
