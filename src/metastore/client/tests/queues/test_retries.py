"""RetryAfter and DoNotRetry with a taken message, and the listing of messages that have failed."""

import math
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import DoNotRetry, InvalidRequest, MetastoreError, RetryAfter
from metastore.activity.queue_listing import read_queues
from metastore.activity.queues import AttemptRecord
from metastore.activity.reader import Page
from metastore.client.activity.reading import RequestReader
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.retries import Failure
from metastore.transport.protocol.operations import Range


def test_retry_after_counts_towards_neither_the_attempts_nor_the_backoff(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("calls", max_attempts=2, retry_delay_s=10)
    queue.put("limited")
    failed_at, waits_s, seen = simulated.now, [], []
    mixed = ExceptionGroup("", [KeyError(), RetryAfter(1)])  # counts, because of the real error
    for cause in (RetryAfter(timedelta(seconds=30)), RetryAfter(1), "error", RetryAfter(5), mixed):
        message = queue.take(timeout_s=60)
        waits_s.append(round(simulated.now - failed_at))
        seen.append((message.attempts, message.postponements))
        message.fail(cause)
        failed_at = simulated.now
    assert waits_s in ([0, 30, 1, 10, 5], [0, 30, 1, 11, 5])  # only the backoff has jitter
    assert seen == [(1, 0), (1, 1), (1, 2), (2, 2), (2, 3)]
    (dead,) = queue.dead_letters()
    assert (dead.reason, [one.attempt for one in dead.failures]) == ("KeyError", [1, 2])


@pytest.mark.parametrize("decision", [RetryAfter, DoNotRetry])
def test_a_handler_for_errors_of_the_store_cannot_swallow_a_decision(decision: type) -> None:
    assert not issubclass(decision, MetastoreError)


def test_a_message_that_never_gets_through_is_a_finding(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    queue.put("limited")
    for _ in range(12):
        assert "postponed" not in str(client.activity().findings)
        queue.take(timeout_s=5).fail(RetryAfter(1, "HTTP 429"))
    queue.take(timeout_s=5).fail(RetryAfter(3600, "HTTP 429"))
    for _ in range(10):  # they are due earlier, and must not hide it
        queue.put("reminder", delay_s=600)
    activity = client.activity()
    assert "postponed 13 times" in str(activity.findings)
    assert activity.queues[0].retry_reason == "RetryAfter: 3600 s: HTTP 429"


@pytest.mark.parametrize("delay_s", [0, -0.5, timedelta(hours=-1)])
def test_retry_after_without_a_delay_queues_behind_the_waiting_messages(
    simulated: SimulatedCluster, delay_s: Any
) -> None:
    queue = simulated.client().queue("calls")
    queue.put("limited")
    queue.put("waiting")
    queue.take().fail(RetryAfter(delay_s))
    taken = [queue.take(timeout_s=5) for _ in range(2)]
    assert [message.text for message in taken] == ["waiting", "limited"]


def test_do_not_retry_ends_every_enclosing_block_with_a_dead_letter(
    simulated: SimulatedCluster,
) -> None:
    """If a block suppressed the exception, the outer block would acknowledge its message."""
    queue = simulated.client().queue("calls", max_attempts=None)
    queue.put("outer")
    queue.put("inner")
    with pytest.raises(DoNotRetry), queue.take(), queue.take():
        raise DoNotRetry("HTTP 400") from KeyError("to")
    dead = [(one.attempts, one.reason) for one in queue.dead_letters()]
    assert (dead, queue.count()) == ([(1, "DoNotRetry: HTTP 400 (KeyError: 'to')")] * 2, 0)


@pytest.mark.parametrize(
    "delay_s",
    [math.nan, math.inf, "30", None, True, 1_800_000_000, pytest.param(10**400, id="huge")],
)
def test_an_invalid_delay_is_an_ordinary_failure(simulated: SimulatedCluster, delay_s: Any) -> None:
    queue = simulated.client().queue("calls")
    queue.put("limited")
    with pytest.raises(InvalidRequest, match="number of seconds"), queue.take() as message:
        message.fail(RetryAfter(delay_s))
    with queue.take(timeout_s=3) as again:
        assert "delay_s of RetryAfter" in again.failures[0].reason


def test_the_class_do_not_retry_works_like_an_instance(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("calls")
    queue.put("invalid")
    queue.take().fail(DoNotRetry)  # type: ignore[arg-type]
    assert [dead.reason for dead in queue.dead_letters()] == ["DoNotRetry"]


def test_a_postponement_ends_the_suspicion_of_a_poison_message() -> None:
    assert not AttemptRecord().with_interruptions(2, 0).with_postponement("HTTP 429").no_result


def test_the_strongest_exception_of_a_group_decides() -> None:
    def decision(*errors: Exception) -> tuple[object, ...]:
        failure = Failure.of(ExceptionGroup("outer", [ExceptionGroup("inner", errors)]))
        return failure.is_final, failure.delay_s, failure.is_expected, bool(failure.traceback)

    assert decision(RetryAfter(1), RetryAfter(9), RetryAfter(5)) == (False, 9, True, False)
    assert decision(KeyError(), RetryAfter(9)) == (False, 9, False, True)
    assert decision(RetryAfter(9), DoNotRetry()) == (True, None, True, True)
    replaced = KeyError()
    replaced.__cause__ = DoNotRetry()
    assert decision(replaced) == (False, None, False, True)


@pytest.mark.parametrize("is_done_meanwhile", [False, True])
def test_a_message_that_is_taken_during_a_listing_is_not_shown_as_crashed(
    simulated: SimulatedCluster, is_done_meanwhile: bool
) -> None:
    class RacingReader(RequestReader):
        async def read(self, ranges: Sequence[Range]) -> list[Page]:
            pages = await super().read(ranges)
            if ranges and ranges[0].key.endswith(b"#taken/"):
                taken.append(queue.take())
            elif taken and taken[0].is_held and is_done_meanwhile:
                taken[0].done()
            return pages

    queue, taken = simulated.client().queue("calls"), list[Any]()
    queue.put("healthy")
    reader = RacingReader(simulated.client()._make_backend())
    (listed,) = run(read_queues(reader, b"", [b"calls"], datetime.now(UTC)))
    assert (listed.most_attempts, listed.retry_reason) == (1, "")
    if not is_done_meanwhile:
        taken[0].done()
