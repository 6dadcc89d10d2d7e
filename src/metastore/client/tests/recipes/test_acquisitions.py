"""Each acquisition of a shared lock object is separate, and a waiter learns who blocks it."""

from collections.abc import Generator
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Acquisition, Client, ClientMisused, LeaseLost, Lock, TimedOut, ops
from metastore.activity.participants import Label
from metastore.client.tests.failing_requests import count_requests, keys_of

HOUR_S = 3600


@pytest.fixture
def client(simulated: SimulatedCluster) -> Client:
    return simulated.client()


def request(lock: Lock) -> Generator[Acquisition]:
    """Holds the lock as a dependency of FastAPI does, for which threads identify nothing."""
    with lock as held:
        yield held


def test_a_released_acquisition_keeps_its_token_and_cannot_release_the_next(client: Client) -> None:
    lock = client.lock("jobs")
    with lock as first:
        first.release()
        second = lock.acquire()
    assert second is not None
    for use in (first.release, first.check):
        with pytest.raises(ClientMisused, match="has been released"):
            use()
    assert (first.is_held, second.is_held, keys_of(client)) == (False, True, [second.key])
    assert 0 < first.fencing_token < second.fencing_token
    with pytest.raises(AttributeError, match=r"use the acquisition that acquire\(\)"):
        lock.release()


def test_the_end_of_a_lost_block_does_not_release_the_next_holder(client: Client) -> None:
    lock = client.lock("jobs")
    first, second = request(lock), request(lock)
    client.delete(next(first).key)
    held = next(second)
    with pytest.raises(LeaseLost):
        next(first)
    assert (held.is_held, keys_of(client)) == (True, [held.key])
    second.close()
    assert keys_of(client) == []


def test_the_nested_blocks_of_a_semaphore_end_their_own_acquisitions(client: Client) -> None:
    seats = client.semaphore("seats", 2)
    with seats as outer:
        with seats as inner:
            pass
        assert (outer.is_held, inner.is_held) == (True, False)


@pytest.mark.parametrize("options", [{}, {"ttl_s": 60}, {"timeout_s": 5}])
@pytest.mark.parametrize("is_own", [False, True])
def test_a_caller_that_waits_for_itself_is_warned(
    simulated: SimulatedCluster,
    client: Client,
    caplog: pytest.LogCaptureFixture,
    is_own: bool,
    options: dict[str, Any],
) -> None:
    holder = (client if is_own else simulated.client()).lock("jobs").acquire()
    operator = simulated.client().pipeline()
    simulated.at(2, lambda: operator.delete(holder.key) and None)
    with client.lock("jobs", **options):
        assert caplog.text.count("possible deadlock") == is_own


def enter(client: Client, lease: int, age_s: float, role: str = "lock", limit: int = 1) -> bytes:
    """Adds the entry of a process whose clock says that it has arrived `age_s` seconds ago."""
    since_ms = round(1000 * (client._renewer.environment.wall_time() - age_s))
    label = Label(role, limit, f"web-{lease}", 7, since_ms).encode()
    key = b"_%ss/jobs/%x-1%s" % (role.encode(), lease, label)
    client.batch([ops.lease_grant(600, lease), ops.put(key, "", lease=lease)])
    return key


def timeout_of(lock: Any) -> str:
    with pytest.raises(TimedOut) as raised, lock:
        pass
    return str(raised.value)


@pytest.mark.parametrize("options", [{"timeout_s": 5}, {"timeout_s": 0.5}, {"blocking": False}])
def test_a_caller_that_waits_for_itself_is_not_told_to_stop_the_holder(
    client: Client, options: dict[str, Any]
) -> None:
    with client.lock("jobs"):
        assert timeout_of(client.lock("jobs", **options)).endswith("release it first")


@pytest.mark.parametrize("waiters", [0, 100])
@pytest.mark.parametrize(("age_s", "shown"), [(60, "1 min 5 s"), (-HOUR_S, "5 s")])
def test_a_timeout_names_the_holder_even_if_its_clock_is_ahead(
    client: Client, age_s: int, shown: str, waiters: int
) -> None:
    client.lock("jobs/1").acquire()  # an older key within the range of the lock
    enter(client, 1, age_s)
    entries = [ops.put(f"_locks/jobs/9-{n}", "", lease=9) for n in range(waiters)]
    client.batch([ops.lease_grant(600, 9), *entries])
    assert timeout_of(client.lock("jobs", timeout_s=5)) == (
        f"the lock 'jobs' was not free within 5 s: web-1:7 has held it for {shown}; "
        "try again later, or stop that process if it is hung"
    )


@pytest.mark.parametrize(("skew_s", "shown"), [(0, "2 s"), (-HOUR_S, "5 s"), (None, "at most 5 s")])
def test_a_holder_that_took_over_during_the_wait_is_not_blamed_for_longer(
    simulated: SimulatedCluster, client: Client, skew_s: int | None, shown: str
) -> None:
    first, second = enter(client, 1, HOUR_S), enter(client, 2, HOUR_S)
    handover = [ops.delete(first)]
    if skew_s is not None:
        since_ms = 1000 * (client._renewer.environment.wall_time() + 3 + skew_s)
        handover.append(ops.put(second, str(round(since_ms)), lease=2))
    others = simulated.client().pipeline()
    simulated.at(3, lambda: others.batch(handover) and None)
    assert f"web-2:7 has held it for {shown};" in timeout_of(client.lock("jobs", timeout_s=5))


def test_a_timeout_names_the_oldest_holder_of_a_semaphore_after_a_compaction(
    simulated: SimulatedCluster, client: Client
) -> None:
    enter(client, 1, 60, "semaphore", 2)
    enter(client, 2, 30, "semaphore", 2)
    others = simulated.client().pipeline()
    revision = client.put("a", "").revision + 2  # after the entry of the waiter
    simulated.at(1, lambda: others.batch([ops.put("a", ""), ops.compact(revision)]) and None)
    text = timeout_of(client.semaphore("jobs", 2, timeout_s=5))
    assert "web-1:7 has held it for 1 min 5 s" in text


def test_a_failed_acquire_does_not_look_for_the_holder(client: Client) -> None:
    enter(client, 1, 0)
    requests = count_requests(client)
    assert client.lock("jobs").acquire(blocking=False) is None
    assert requests() == 1


@pytest.mark.parametrize(
    ("role", "limit", "ages_s", "is_reported"),
    [
        ("lock", 1, [300, 90, 5], True),
        ("lock", 1, [300], False),
        ("lock", 1, [300, 5], False),
        ("lock", 1, [5, 300], False),  # the queue moves, or the clock of the waiter is behind
        ("semaphore", 2, [300, 200, 90, 5], True),
        ("semaphore", 2, [300, 5, 90], False),
        ("election", 1, [300, 90], False),
        ("barrier", 3, [300, 90], False),
    ],
)
@pytest.mark.parametrize("namespace", ["", "shop/"])
def test_a_holder_is_reported_if_it_has_kept_others_waiting_for_long(
    client: Client, namespace: str, role: str, limit: int, ages_s: list[int], is_reported: bool
) -> None:
    for lease, age_s in enumerate(ages_s, 1):
        enter(client.namespace(namespace), lease, age_s, role, limit)
    expected = (
        f"the {role} '{namespace}jobs' has been held by web-1:7 for 5 min 0 s, and 2 waiters have "
        "waited for up to 1 min 30 s"
    )
    assert [one.text for one in client.activity().findings] == [expected] * is_reported
