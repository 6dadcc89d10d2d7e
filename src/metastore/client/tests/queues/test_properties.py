"""Headers, attempts, expiry, replacement and cancellation, as an application sees them."""

import enum
import logging
from datetime import UTC, datetime, timedelta

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import DoNotRetry, InvalidRequest, RetryAfter, TimeToLive, ops
from metastore.activity.queues import AttemptRecord, FailedAttempt
from metastore.client.leases.sweep import reconcile
from metastore.client.queues import taking
from metastore.client.requests.enqueueing import HEADERS_BYTES_MAX, MessageOptions
from metastore.client.tests.failing_requests import keys_of
from metastore.client.tests.queues.test_queue import take
from metastore.transport.protocol import rules
from metastore.transport.protocol.queue_keys import is_unattempted
from metastore.transport.protocol.versions import version_needed

SECRET = "hunter2"
LATER = datetime(2100, 1, 1, tzinfo=UTC)


def logged(caplog):
    records = (one for one in caplog.records if one.name == "metastore.jobs")
    return [one.getMessage() for one in records if one.levelno >= logging.WARNING]


def message_keys(client):
    return [key for key in keys_of(client) if b"failing" not in key]


# Arguments


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"headers": [("a", SECRET)]}, "dict of strings"),
        ({"headers": SECRET}, "dict of strings"),
        ({"headers": {"a": SECRET.encode()}}, "header 'a' must be str"),
        ({"headers": {"a": None}}, "header 'a' must be str"),
        ({"headers": {1: SECRET}}, "name of a header"),
        ({"headers": {"a": SECRET + "\ud800"}}, "surrogate"),
        ({"headers": {"a": SECRET * HEADERS_BYTES_MAX}}, "can have 12000 bytes"),
        *(({"expires_s": one}, "expires_s") for one in (0, -1, "5", float("nan"), float("inf"))),
        *(({"max_attempts": one}, "max_attempts") for one in (0, True, 1.5, "1", 1 << 64)),
        *(({"group": "g", "group_limit": one}, "group_limit") for one in (0, 101, True, "3")),
        ({"group_limit": 3}, "needs a group"),
        ({"replace": True}, "needs a name"),
        ({"replace": "no", "unique": "a"}, "True or False"),
        ({"replace": True, "unique": "a", "unique_for_s": 5}, "mutually exclusive"),
    ],
)
def test_an_invalid_option_is_refused_without_showing_a_header(options, text):
    with pytest.raises(InvalidRequest, match=text) as raised:
        ops.enqueue("calls", "", **options)
    error = raised.value
    assert SECRET not in repr((error, error.__cause__, error.__context__))


@pytest.mark.parametrize(
    ("options", "version"),
    [
        ({}, 1),
        ({"delay_s": 5, "priority": 3, "headers": {}, "expires_s": None}, 1),
        ({"group": "g", "unique": "a", "unique_for_s": 5}, 2),
        ({"unique": "a", "at": LATER}, 2),
        ({"group": "g", "delay_s": 5}, 3),
        ({"group": "g", "at": LATER}, 3),
        ({"group": "g", "group_limit": 1}, 3),
        ({"unique": "a", "replace": True}, 3),
        ({"headers": {"a": ""}}, 3),
        ({"expires_s": timedelta(microseconds=1)}, 3),
        ({"max_attempts": None}, 3),
    ],
)
def test_a_message_gets_the_oldest_operation_that_can_carry_it(options, version):
    assert version_needed([ops.enqueue("calls", "", **options)]) == version


def test_the_calls_of_release_0_3_leave_a_rollback_possible(simulated: SimulatedCluster):
    client = simulated.client()
    queue = client.queue("calls", max_attempts=2, retry_delay_s=1, limit=3, ttl_s=5)
    queue.put("", group="g", unique="a")
    take(queue).fail(DoNotRetry())
    assert queue.requeue(queue.dead_letters()[0])
    assert queue.cancel(queue.put(""))
    assert queue.purge() == 1
    stores = [simulated._node(one).real.store for one in simulated.node_ids]
    assert not any(store.has_properties for store in stores)
    client.queue("calls", max_attempts=1).put("")
    assert any(store.has_properties for store in stores)


@pytest.mark.parametrize(
    "arguments",
    [{}, {"message_id": "1", "unique": "a"}, {"unique": ""}, {"message_id": "1", "running": "no"}],
)
def test_an_invalid_cancellation_is_refused(simulated: SimulatedCluster, arguments):
    with pytest.raises(InvalidRequest):
        simulated.client().queue("calls").cancel(**arguments)


# Headers


class Color(enum.StrEnum):
    RED = "red"


@pytest.mark.parametrize("group", [None, "ann"])
def test_headers_survive_a_retry_a_dead_letter_and_a_requeue(
    simulated: SimulatedCluster, caplog, group
):
    client = simulated.client()
    queue = client.namespace("shop/").queue("calls", max_attempts=2, retry_delay_s=1)
    headers = {"token": SECRET, "city": "Zürich\n\0", Color.RED: Color.RED}
    queue.put("", headers=headers, group=group)
    shown = [ops.enqueue("calls", "", headers=headers), MessageOptions(headers=headers)]
    for _ in range(2):
        shown.append(message := take(queue, 5))
        assert message.headers == headers
        message.fail("no")
    (letter,) = queue.dead_letters()
    assert letter.headers == headers
    assert queue.requeue(letter)
    message = take(queue, 1)
    assert message.headers == headers
    message.fail(DoNotRetry())
    assert queue.discard(letter)
    assert message_keys(client) == []
    assert SECRET not in repr((shown, letter)) + caplog.text


def test_the_largest_headers_fit_beside_the_largest_body(simulated: SimulatedCluster):
    queue = simulated.client().queue("q" * 1000)
    headers = {"a": "x" * (HEADERS_BYTES_MAX - 8)}
    tags = {"group": "g" * 256, "unique": "u" * 256}
    queue.put(b"x" * (1536 << 10), headers=headers, max_attempts=(1 << 63) - 1, **tags)
    with take(queue) as message:
        assert message.headers == headers


@pytest.mark.parametrize("content", [b"[", b'{"headers":{"a":1}}', b"\xff", b'{"x":' * 3000])
def test_a_message_with_forged_content_is_delivered_without_headers(
    simulated: SimulatedCluster, content
):
    client = simulated.client()
    message_id = client.queue("calls").put("", headers={"a": "b"})
    client.put(f"_queues/calls/#attached/{message_id:0>20}", b"0 0 0 " + content)
    with take(client.queue("calls")) as message:
        assert message.headers == {}


# Attempts


@pytest.mark.parametrize(
    ("of_queue", "of_put", "of_worker", "attempts"),
    [
        ({"max_attempts": 1}, {}, {}, 1),
        ({"max_attempts": 1}, {"max_attempts": 3}, {}, 3),
        ({"max_attempts": 1}, {"max_attempts": None}, {}, None),
        ({"max_attempts": 2}, {}, {"max_attempts": None}, None),
        ({}, {"max_attempts": 5}, {"max_attempts": 2}, 2),
        ({}, {"max_attempts": 2}, {"max_attempts": None}, 2),
        ({}, {"max_attempts": None}, {"max_attempts": 2}, 2),
        ({}, {"max_attempts": 27}, {}, 27),
        ({}, {"max_attempts": 27}, {"max_attempts": 25}, 25),
        ({}, {"headers": {"a": "b"}}, {}, 25),
    ],
)
def test_the_lowest_explicit_number_of_attempts_counts(
    simulated: SimulatedCluster, of_queue, of_put, of_worker, attempts
):
    simulated.client().queue("calls", **of_queue).put("", **of_put)
    worker = simulated.client().queue("calls", retry_delay_s=0, **of_worker)
    for _ in range(30):
        if message := worker.take(0):
            message.fail("no")
    assert [one.attempts for one in worker.dead_letters()] == ([attempts] if attempts else [])


def test_a_message_with_one_attempt_is_not_started_again_after_a_crash(simulated: SimulatedCluster):
    queue, worker = simulated.client().queue("payments"), simulated.client()
    queue.put("", max_attempts=1)
    held = take(worker.queue("payments"))
    worker.close()
    assert (queue.take(1), [one.id for one in queue.dead_letters()]) == (None, [held.id])


# Expiry


def test_the_store_knows_from_a_note_whether_an_attempt_was_used():
    postponed = AttemptRecord(unknown={"later": 1}).with_postponement("busy")
    failed = postponed.with_failure(FailedAttempt(attempt=1, reason="no"))
    assert is_unattempted(0, AttemptRecord().with_postponement("busy").shortened().encode())
    assert is_unattempted(0, AttemptRecord().with_postponement("busy").encode())
    assert not is_unattempted(0, failed.with_postponement("busy").encode())


@pytest.mark.parametrize("group", [None, "ann"])
def test_expired_messages_are_dropped_with_one_line_for_each_batch(
    simulated: SimulatedCluster, caplog, monkeypatch, group
):
    monkeypatch.setattr(rules, "PASSED_MAX", 10)
    client = simulated.client()
    client.batch([ops.enqueue("codes", "old", expires_s=1, group=group)] * 25)
    client.queue("codes").put("fresh", expires_s=60, group=group)
    simulated.run_for(1.1)
    with take(client.queue("codes")) as message:
        assert message.text == "fresh"
    assert logged(caplog) == [
        f"expired messages deleted: queue='codes' count={count}" for count in (10, 10, 5)
    ]
    assert keys_of(client) == []


@pytest.mark.parametrize("has_failed", [False, True])
def test_dropping_ends_at_the_deadline_of_take(
    simulated: SimulatedCluster, monkeypatch, has_failed
):
    monkeypatch.setattr(rules, "PASSED_MAX", 1)
    monkeypatch.setattr(taking, "DROPPING_S_MIN", 0)
    client = simulated.client()
    queue = client.queue("codes", retry_delay_s=0)
    client.batch([ops.enqueue("codes", "", expires_s=5)] * 10)
    for message in queue.take_many(10, 0) if has_failed else ():
        message.fail("no")
    simulated.run_for(5.1)
    assert (queue.take(0), queue.count() > 5) == (None, True)
    assert (queue.take(5), queue.count(), len(queue.dead_letters())) == (None, 0, 10 * has_failed)


def test_the_expiry_counts_from_the_end_of_the_delay(simulated: SimulatedCluster):
    queue = simulated.client().queue("codes")
    queue.put("in time", delay_s=10, expires_s=5)
    queue.put("late", delay_s=10, expires_s=2)
    simulated.run_for(13)
    with take(queue) as message:
        assert (message.text, queue.take(0)) == ("in time", None)


@pytest.mark.parametrize("run_s", [0, 6])
@pytest.mark.parametrize("cause", ["HTTP 503", RetryAfter(3600)])
def test_no_retry_holds_back_a_group_beyond_the_expiry(
    simulated: SimulatedCluster, caplog, cause, run_s
):
    queue = simulated.client().queue("codes", retry_delay_s=3600)
    queue.put("first", group="ann", expires_s=5)
    queue.put("second", group="ann")
    message = take(queue)
    simulated.run_for(run_s)
    message.fail(cause)
    with take(queue, 1 if run_s else 6) as second:
        assert second.text == "second"
    letters = [(one.attempts, one.reason) for one in queue.dead_letters()]
    (line,) = logged(caplog)
    if isinstance(cause, RetryAfter):
        assert (letters, line) == ([], "expired messages deleted: queue='codes' count=1")
    else:
        assert letters == [(1, "expired before its next attempt; HTTP 503")]
        assert line.endswith(letters[0][1])


def test_a_crash_makes_an_expired_message_a_dead_letter_and_a_requeue_clears_the_expiry(
    simulated: SimulatedCluster,
):
    queue, worker = simulated.client().queue("codes"), simulated.client()
    queue.put("", expires_s=2)
    held = take(worker.queue("codes"))
    worker.close()
    simulated.run_for(3)
    assert queue.take(1) is None
    assert queue.requeue(held.id)
    simulated.run_for(60)
    take(queue).done()


# Replacement and cancellation


@pytest.mark.parametrize("how", ["replace", "cancel", "cancel by name"])
def test_the_last_attempt_of_a_withdrawn_message_reports_no_dead_letter(
    simulated: SimulatedCluster, caplog, how
):
    client = simulated.client()
    queue = client.queue("exports")
    queue.put("old", unique="a", group="a", max_attempts=1)
    running = take(queue)
    if how == "replace":
        queue.put("next", unique="a", group="a", replace=True)
    else:
        target = {"message_id": running.id} if how == "cancel" else {"unique": "a"}
        answers = [queue.cancel(**target, running=one) for one in (False, True, True)]
        assert answers == [False, True, False]
        queue.put("next", group="a")
    assert queue.take(1) is None
    running.fail("no")
    with take(queue, 1) as message:
        assert message.text == "next"
    assert (logged(caplog), keys_of(client)) == ([], [])


def test_a_cancellation_by_name_continues_until_it_has_reached_every_message(
    simulated: SimulatedCluster, monkeypatch
):
    client = simulated.client()
    queue, held = client.queue("exports", retry_delay_s=600), []
    for _ in range(7):
        queue.put("", unique="a", headers={"a": "b"})
        held.append(take(queue))
    for message in held:
        message.fail("no")
    monkeypatch.setattr(rules, "WORK_MAX", 2 * rules.MESSAGE_WORK)
    is_cancelled = queue.cancel(unique="a")
    monkeypatch.undo()
    assert (is_cancelled, message_keys(client)) == (True, [])


def test_the_sweep_of_a_lease_keeps_the_mark_of_a_cancellation(simulated: SimulatedCluster):
    client = simulated.client()
    client.queue("exports").put("")
    with take(client.queue("exports")) as message:
        client.queue("exports").cancel(message.id, running=True)
        lease = message._claimed.held.lease
        (listed,) = client.batch([ops.lease_time_to_live(lease.id, keys=True)])
        assert isinstance(listed, TimeToLive)
        assert (len(listed.keys), reconcile(lease, listed)) == (2, [])


# The time that a message has waited


@pytest.mark.parametrize(
    ("options", "waits_s"),
    [({}, [None, None]), ({"headers": {"a": "b"}}, [10, 7]), ({"group_limit": 1}, [10, 7])],
)
def test_the_wait_includes_the_time_behind_a_group(simulated: SimulatedCluster, options, waits_s):
    queue = simulated.client().queue("calls")
    queue.put("first", group="ann", **options)
    queue.put("second", group="ann", **options)
    with take(queue):
        simulated.run_for(10)
    seen = []
    for _ in range(2):
        message = take(queue, 1)
        seen.append((waited_s := message._claimed.waited_s) and round(waited_s))
        message.fail(RetryAfter(3))
        simulated.run_for(10)
    assert seen == waits_s
