"""Leases in the client: never regarded as valid for too long, and never lost without a report."""

import queue
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from metastore.client import Client, InvalidRequest, Lease, LeaseLost, RequestRefused, Unavailable
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.connections.system_environment import SystemEnvironment
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel

WAIT_S = 10.0
KEEP_ALIVE = schema.Op.LEASE_KEEP_ALIVE


class Clock:
    """A clock that changes only when the test sets it."""

    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


class Cluster:
    """Answers keep-alives with `ttl_s`, or raises the errors in `fails_with`."""

    def __init__(self, clock: Any = time) -> None:
        self.clock = clock
        self.ttl_s = 9
        self.fails_with: list[BaseException] = []
        self.operations: list[Any] = []
        self.during: Callable[[], None] = lambda: None  # called between request and reply

    def perform(self, operations: Any, timeout_s: float | None) -> PendingRequest:
        self.operations.extend(operations)
        call = PendingRequest(operations, ReadLevel.LINEARIZABLE, 0.0)
        call.sent_at = self.clock.monotonic()
        self.during()
        if self.fails_with:
            raise self.fails_with.pop(0)
        is_keep_alive = operations[0][0] == KEEP_ALIVE
        call.finish([[0, 1, self.ttl_s]] if is_keep_alive else [[0, 1]])
        return call


def lease_of(cluster: Cluster, lease_id: int = 7) -> Lease:
    """Returns a lease of 9 seconds that was granted at this moment."""
    clock = cluster.clock.monotonic
    no_driver: Any = None
    keep = partial(SystemEnvironment().keep, no_driver)
    return Lease(cluster.perform, lease_id, 9, clock(), keep=keep, now=clock)


def thread_of(found: Lease) -> threading.Thread:
    assert isinstance(found._latest_thread, threading.Thread)
    return found._latest_thread


def end(found: Lease) -> str:
    """Waits until the lease's thread has ended. Returns the reason for the loss."""
    thread_of(found).join(WAIT_S)
    assert not thread_of(found).is_alive()
    with pytest.raises(LeaseLost) as caught:
        found.check()
    return caught.value.reason


def test_the_ttl_of_a_lease_starts_when_the_last_keep_alive_was_sent(clock: Clock) -> None:
    cluster = Cluster(clock)
    found = lease_of(cluster)
    clock.now += 5
    assert found.remaining() == 4

    def take_long() -> None:
        clock.now += 3

    cluster.during = take_long
    assert found.keep_alive_once() == 9
    assert found.remaining() == 6
    clock.now += 5.9
    assert found.is_alive
    found.check()


def test_a_lease_that_was_not_confirmed_in_time_is_lost_for_good(clock: Clock) -> None:
    cluster = Cluster(clock)
    found = lease_of(cluster)
    clock.now += 9
    assert not found.is_alive
    assert found.remaining() == 0.0
    with pytest.raises(LeaseLost, match=r"7 is lost: it was not renewed for 9 s"):
        found.check()
    clock.now -= 9  # even a confirmation could not restore it
    with pytest.raises(LeaseLost):
        found.keep_alive_once()
    assert cluster.operations == []


def test_a_keep_alive_that_is_confirmed_too_late_does_not_save_the_lease(clock: Clock) -> None:
    cluster = Cluster(clock)
    found = lease_of(cluster)

    def look_after_the_end() -> None:
        clock.now += 9
        assert not found.is_alive

    cluster.during = look_after_the_end
    with pytest.raises(LeaseLost):
        found.keep_alive_once()


def test_a_lease_that_the_cluster_has_ended_is_lost(clock: Clock) -> None:
    cluster = Cluster(clock)
    cluster.ttl_s = 0
    found = lease_of(cluster)
    with pytest.raises(LeaseLost, match="it expired or was revoked") as caught:
        found.keep_alive_once()
    assert caught.value.lease_id == 7


def test_a_revoked_lease_is_lost_at_once_and_can_be_revoked_again(clock: Clock) -> None:
    cluster = Cluster(clock)
    found = lease_of(cluster)
    found.revoke()
    cluster.fails_with.append(RequestRefused("requested lease not found", 5))
    found.revoke()
    assert not found.is_alive
    assert cluster.operations == [(schema.Op.LEASE_REVOKE, 7)] * 2


def test_a_lease_block_raises_no_error_at_its_end_if_the_cluster_is_unreachable(
    clock: Clock,
) -> None:
    cluster = Cluster(clock)
    cluster.fails_with.append(Unavailable("nobody there"))
    with lease_of(cluster) as found:
        assert found.is_alive
    assert not found.is_alive


def test_a_background_thread_named_after_the_lease_renews_the_lease() -> None:
    cluster = Cluster()
    renewed = threading.Event()
    found = lease_of(cluster, 0xAB)
    found.ttl_s = 0  # no wait between two keep-alives
    cluster.during = renewed.set
    found.keep_alive()
    assert renewed.wait(WAIT_S)
    assert (thread_of(found).name, thread_of(found).daemon) == ("metastore-lease-ab", True)
    found.revoke()
    assert end(found) == "it was revoked"


@pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (InvalidRequest("no such thing"), "could not be kept alive: no such thing"),
        (KeyError("surprise"), "its thread died of KeyError"),
    ],
)
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_lease_reports_why_its_renewal_thread_ended(failure: BaseException, reason: str) -> None:
    cluster = Cluster()
    cluster.fails_with.append(failure)
    found = lease_of(cluster)
    found.ttl_s = 0
    found.keep_alive()
    assert reason in end(found)


def test_the_renewal_thread_of_a_lease_retries_while_the_cluster_is_unavailable() -> None:
    cluster = Cluster()
    cluster.fails_with.extend([Unavailable("an election")] * 2)
    found = lease_of(cluster)
    found.ttl_s = 0
    tried = threading.Semaphore(0)
    cluster.during = tried.release
    found.keep_alive()
    assert all(tried.acquire(timeout=WAIT_S) for _ in range(3))
    assert found.is_alive
    cluster.ttl_s = 0
    assert end(found) == "it expired or was revoked"


@pytest.mark.parametrize("is_renewed", [True, False])
def test_a_callback_reports_that_a_lease_is_lost(
    clock: Clock, is_renewed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    thread_errors: queue.SimpleQueue[Any] = queue.SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", thread_errors.put)
    found = lease_of(Cluster(clock))
    lost = threading.Event()
    if is_renewed:
        found.keep_alive()
    found.call_when_lost("first", lost.set)
    found.call_when_lost("second", lambda: 1 / 0)  # its error affects no other callback
    clock.now += 8
    found.wake()
    assert not lost.wait(0.05)
    if is_renewed:
        found.stop_keep_alive()
    clock.now += 9
    found.wake()
    assert lost.wait(WAIT_S)
    (error,) = thread_errors.get(timeout=WAIT_S).exc_value.exceptions
    assert isinstance(error, ZeroDivisionError)
    late = threading.Event()
    found.call_when_lost("third", late.set)
    assert late.wait(WAIT_S)


def test_a_client_grants_renews_and_revokes_leases(cluster: Any) -> None:
    cluster.answers.update(
        {
            schema.Op.LEASE_GRANT: lambda operation: [0, 1, operation[1] or 5, 30],
            KEEP_ALIVE: [0, 1, 30],
            schema.Op.LEASE_REVOKE: [0, 1],
            schema.Op.LEASES: [0, 1, [5]],
            schema.Op.LEASE_TIME_TO_LIVE: [0, 1, 29, 30, [b"a"]],
        }
    )
    with Client(cluster.leader.client_address) as client:
        with client.lease(1) as granted:
            assert (granted.id, granted.ttl_s) == (5, 30)
            assert granted.keep_alive_once() == 30
            client.put("a", "1", lease=granted)
            assert client.leases() == (5,)
            assert client.time_to_live(granted, keys=True).keys == (b"a",)
        lost: list[str] = []
        with client.lease(1, on_lost=lambda: lost.append("it was revoked on purpose")) as granted:
            assert granted.is_alive
        end(granted)
        assert lost == []
        assert client.lease(1, 77, keep_alive=False).id == 77
    assert cluster.data[b"a"][5] == 5


def test_the_ttl_of_a_new_lease_starts_when_the_grant_request_is_sent(
    cluster: Any, clock: Clock
) -> None:
    def grant_late(operation: Any) -> Any:
        clock.now += 4
        return [0, 1, 5, 30]

    machine = SystemEnvironment(cluster.context)
    machine.now = clock.monotonic
    cluster.answers[schema.Op.LEASE_GRANT] = grant_late
    with Client(cluster.leader.client_address, environment=machine) as client:
        assert client.lease(30, keep_alive=False).remaining() == 26


def test_leases_report_that_their_client_was_closed(cluster: Any) -> None:
    cluster.answers[schema.Op.LEASE_GRANT] = lambda operation: [0, 1, operation[1], 3600]
    client = Client(cluster.leader.client_address)
    granted = client.lease(3600, 5)  # its thread renews it every 20 minutes
    late = client.lease(3600, 6, keep_alive=False)
    client.close()
    assert "the client is closed" in end(granted)
    late.keep_alive()
    assert "the client is closed" in end(late)
