"""Jitter lengthens the backoff of each message by at most a tenth."""

import random
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, RetryAfter
from metastore.client.arguments import TTL_MAX_S
from metastore.testing import Clock


def delay_after(queue: Any, cause: object = "HTTP 503", failures: int = 1) -> float:
    """Fails a new message. Returns its last delay in seconds, as a listing shows it."""
    message_id = queue.put("")
    for _ in range(failures):
        queue.retry_now(message_id)
        message = queue.take(5)
        message.fail(cause)
    return queue.message(message_id).due.timestamp() - message._claimed.claimed_ms / 1000


@pytest.mark.parametrize(
    ("retry_delay_s", "failures", "backoff_s"),
    [(100, 1, 100), (100, 3, 400), (2000, 2, 3600), (TTL_MAX_S, 1, TTL_MAX_S)],
)
@pytest.mark.parametrize("factor", [1, 1.1])
def test_jitter_adds_at_most_a_tenth_even_at_the_cap(
    simulated: SimulatedCluster, retry_delay_s: int, failures: int, backoff_s: int, factor: float
) -> None:
    client = simulated.client()
    client._environment.randbelow = lambda end: 0 if factor == 1 else end - 1
    delay_s = delay_after(client.queue("calls", retry_delay_s=retry_delay_s), failures=failures)
    assert delay_s == pytest.approx(backoff_s * factor, abs=0.5)


def test_retry_after_has_no_jitter(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client._environment.randbelow = lambda end: end - 1
    assert delay_after(client.queue("calls"), RetryAfter(600)) == pytest.approx(600, abs=0.5)


@pytest.mark.extended
@pytest.mark.metastore(nodes=1)
def test_jitter_is_independent_of_the_module_random(metastore_store: Client) -> None:
    """Forked workers and calls of `random.seed` give several workers the same state."""
    queue, state = metastore_store.queue("calls", retry_delay_s=10**9), random.getstate()
    delays_s = []
    for _ in range(3):
        delays_s.append(delay_after(queue))
        assert random.getstate() == state
    assert max(delays_s) - min(delays_s) > 60


@pytest.mark.extended
@pytest.mark.metastore(nodes=1)
def test_the_backoff_is_exact_under_a_clock(metastore_store: Client) -> None:
    queue, attempts = metastore_store.queue("calls", retry_delay_s=10**8), []
    with (
        Clock() as clock,
        queue.consume(lambda message: attempts.append(message.attempts) or 1 / 0),
    ):
        queue.put("")
        clock.advance(10**8, raises=False)
    assert attempts == [1, 2]
