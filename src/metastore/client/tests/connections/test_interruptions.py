"""A signal handler can close the client during a call, or raise any exception in it, as Celery's
soft time limit does."""

import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from types import FrameType
from typing import Any
from unittest.mock import patch

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, LeaseLost, OutcomeUnknown
from metastore.base import decoding
from metastore.client import ops
from metastore.client.connections import watch_state
from metastore.client.connections.request import PendingRequest
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.envelope import ReadLevel


class TimeLimit(Exception):
    pass


def interrupt_put(client: Client, function: str) -> None:
    def on_call(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == function:
            raise TimeLimit

    sys.setprofile(on_call)
    try:
        with pytest.raises(TimeLimit):
            client.put("key", "")
    finally:
        sys.setprofile(None)


@pytest.mark.extended
def test_the_program_gets_the_exception_and_the_client_continues() -> None:
    with LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=60)
        client.put("key", "")
        interrupt_put(client, "decode_results")
        interrupt_put(client, "watch")  # of the poll, when the client connects again
        assert client.put("key", "")


def test_a_write_without_a_session_is_not_repeated_if_its_sending_is_interrupted(
    cluster: Any,
) -> None:
    with Client(cluster.leader.address, timeout_s=60) as client:
        client.put("key", "")
        driver = client._driver
        write = PendingRequest([ops.put("key", "")], ReadLevel.LINEARIZABLE, driver.now() + 60)

        def on_return(frame: FrameType, event: str, _: object) -> None:
            is_sent = event == "return" and frame.f_code.co_name == "send"
            if is_sent and any(write.encoded in one for one in frame.f_locals.get("frames", ())):
                raise TimeLimit

        driver.submit([write])
        sys.setprofile(on_return)
        try:
            with pytest.raises(TimeLimit):
                driver.wait_for_end(write)
        finally:
            sys.setprofile(None)
        driver.wait_for_end(write)
        assert isinstance(write.error, OutcomeUnknown)


def test_a_watch_misses_no_event_that_an_interrupted_call_has_received(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    with client.watch("key") as watch:
        interruption = patch.object(watch_state, "EventBatch", side_effect=TimeLimit)
        with interruption, pytest.raises(TimeLimit):
            client.put("key", "first")
        client.put("key", "second")
        assert next(watch).item.text == "first"


def test_the_exception_does_not_pass_for_invalid_data(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise TimeLimit

    monkeypatch.setattr(decoding, "_refuse_extension", interrupt)
    with pytest.raises(TimeLimit):
        decoding.unpack(b"\xd4\x01\x00")


# The locks that the background threads need, apart from the driver's own.
LOCKS: dict[str, Callable[[Any], AbstractContextManager[object]]] = {
    "renewer": lambda client: client._renewer.lock,
    "lease": lambda client: next(iter(client._renewer._leases)).lock,
    "wake-up": lambda client: client._driver._poll._waking,
}


@pytest.mark.extended
@pytest.mark.parametrize("has_job", [False, True])
@pytest.mark.parametrize("lock_of", LOCKS.values(), ids=list(LOCKS))
def test_close_in_a_handler_does_not_wait_for_a_lock_of_the_interrupted_call(
    lock_of: Callable[[Any], AbstractContextManager[object]], has_job: bool
) -> None:
    with ThreadPoolExecutor(1) as pool, LocalCluster(1) as cluster:
        client, other = cluster.client(timeout_s=60), cluster.client(timeout_s=60)
        client.registry("workers").register("a", ttl_s=3600)
        if has_job:
            client.every(3600, lambda: None, name="job")
        pool.submit(client.watch("key").get)  # the release must then wake this thread
        eventually("a driving thread", lambda: client._driver._is_driven)
        with lock_of(client):
            client.close(0)
        eventually("the release", lambda: not other.registry("workers").workers())


@pytest.mark.extended
@pytest.mark.parametrize("name", ["lease", "wake-up"])
def test_close_in_a_handler_respects_the_lock_order(name: str) -> None:
    """Another thread holds the renewer's lock, and waits for the lock of the interrupted call."""
    with ThreadPoolExecutor(1) as pool, LocalCluster(1) as cluster:
        client, other = cluster.client(timeout_s=60), cluster.client(timeout_s=60)
        client.registry("workers").register("a", ttl_s=3600)
        inner: Any = LOCKS[name](client)
        has_outer = threading.Event()

        def take_both() -> None:
            with client._renewer.lock:
                has_outer.set()
                assert inner.acquire(timeout=10), "close() has deadlocked"
                inner.release()

        with inner:
            taking = pool.submit(take_both)
            has_outer.wait()
            client.close()
        taking.result()
        eventually("the release", lambda: not other.registry("workers").workers())


@pytest.mark.extended
def test_a_handler_can_close_a_watch_while_another_thread_detects_a_restore() -> None:
    with ThreadPoolExecutor(1) as pool, LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=60)
        lease, watch = client.lease(3600), client.watch("key")

        def detect_restore() -> None:
            with client._driver._lock:
                client._discovery.on_new_timeline()

        with LOCKS["lease"](client):
            # While this waits for the lease's lock, closing the watch would deadlock.
            pool.submit(detect_restore).result(timeout=30)
            watch.close()
        with pytest.raises(LeaseLost, match="restored"):
            lease.check()


@pytest.mark.extended
def test_a_handler_does_not_wait_for_a_run_that_needs_the_lock_of_the_interrupted_call() -> None:
    with LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=60)
        is_running, may_finish, results = threading.Event(), threading.Event(), []

        def run() -> None:
            is_running.set()
            may_finish.wait()
            with client.lock("a"):
                results.append("finished")

        job = client.every(1, run, name="job")
        is_running.wait()
        with client._renewer.lock:
            may_finish.set()
            assert not job.stop()
            client.close()
        eventually("the run can still use the client", lambda: results)
