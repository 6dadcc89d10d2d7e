"""RetryAfter and DoNotRetry with a taken message, and the listing of messages that have failed."""

import math
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import DoNotRetry, InvalidRequest, RetryAfter
from metastore.activity.queue_listing import read_queues
from metastore.activity.reader import Page
from metastore.client.activity.reading import RequestReader
from metastore.client.coroutine_runner import run
from metastore.client.queues.retries import Failure
from metastore.transport.protocol.operations import Range


def test_retry_after_replaces_the_backoff_and_counts_as_an_attempt(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("calls", max_attempts=3, retry_delay_s=10)
    queue.put("limited")
    began_at, times = simulated.now, []
    for delay_s in (timedelta(seconds=30), 1, 5):
        message = queue.take(timeout_s=60)
        times.append(round(simulated.now - began_at))
        message.fail(RetryAfter(delay_s, "HTTP 429"))
    (dead,) = queue.dead_letters()
    assert (times, dead.attempts, dead.reason) == ([0, 30, 31], 3, "RetryAfter: 5 s: HTTP 429")


def test_retry_after_zero_queues_behind_the_waiting_messages(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("calls")
    queue.put("limited")
    queue.put("waiting")
    queue.take().fail(RetryAfter(0))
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
    [-1, math.nan, math.inf, "30", None, True, 1_800_000_000, pytest.param(10**400, id="huge")],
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
            if ranges[0].key.endswith(b"#taken/"):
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
