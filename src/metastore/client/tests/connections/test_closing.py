"""`close`, signal handlers and Ctrl-C at any point leave no call waiting, and harm no thread."""

import gc
import itertools
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import FrameType
from typing import Any

import pytest

from metastore import ClientMisused, MetastoreError, PutResult, Unavailable
from metastore.client.connections import driver, sessions
from metastore.client.tests.scripted_watches import client_of
from metastore.transport.protocol.operations import LeaseGrant


@pytest.fixture
def on_signal() -> Any:
    """Yields a function that installs a handler for SIGUSR1 during the test."""
    before = signal.getsignal(signal.SIGUSR1)

    def handle(handler: Callable[[], None]) -> None:
        signal.signal(signal.SIGUSR1, lambda *_: handler())

    yield handle
    signal.signal(signal.SIGUSR1, before)


def signal_once(condition: Callable[[], bool]) -> None:
    """Sends SIGUSR1 to this process once the condition is true."""

    def watch_for_it() -> None:
        while not condition():
            time.sleep(0.001)
        os.kill(os.getpid(), signal.SIGUSR1)

    threading.Thread(target=watch_for_it, daemon=True).start()


def test_a_signal_handler_can_close_the_client_while_a_watch_waits(
    cluster: Any, on_signal: Any
) -> None:
    client = client_of(cluster.leader)
    watch = client.watch("a")
    on_signal(client.close)
    signal_once(lambda: client._driver._is_driven)
    with pytest.raises(Unavailable, match="the client was closed"):
        watch.get()
    assert client._driver._is_ended


def test_a_signal_handler_can_close_the_client_and_exit_during_a_call(
    cluster: Any, on_signal: Any
) -> None:
    client = client_of(cluster.leader, timeout_s=100)
    cluster.leader.default_act = "ignore"

    def handle() -> None:
        client.close()
        raise SystemExit

    on_signal(handle)
    signal_once(lambda: bool(cluster.leader.requests))
    with pytest.raises(SystemExit), client:
        client.put("a", "1")
    assert client._driver._is_ended


def test_closing_the_client_at_any_line_of_a_call_ends_the_call(cluster: Any) -> None:
    """A signal handler can run between any two steps of the main thread."""
    number = 0
    while close_at_line(cluster, number):
        number += 1
    assert number > 40  # steps of a put in the driver


def close_at_line(cluster: Any, number: int) -> bool:
    """Closes the client at this line of the driver. Returns whether a put reached the line. The put
    and the client end in either case.
    """
    client = client_of(cluster.leader, timeout_s=100)

    def put() -> None:
        with suppress(MetastoreError):  # the put may also succeed
            client.put("a", "1")

    was_closed = at_line(number, client.close, put)
    client.close()
    assert client._driver._is_ended
    return bool(was_closed)


def at_line[T](number: int, interrupt: Callable[[], T], work: Callable[[], object]) -> list[T]:
    """Runs `work` and calls `interrupt` before the given line of the driver. Returns a list with
    the result of `interrupt`, or an empty list if `work` executes fewer lines.
    """
    left = [number]
    results = []

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code.co_filename != driver.__file__:
            return None
        if event == "line":
            left[0] -= 1
            if left[0] == -1:
                results.append(interrupt())
        return trace

    tracer = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(tracer)
    return results


def test_a_call_from_a_signal_handler_that_interrupted_another_call_is_refused(
    cluster: Any, on_signal: Any
) -> None:
    client = client_of(cluster.leader, timeout_s=100)
    watch = client.watch("a")
    refused: list[ClientMisused] = []

    def handle() -> None:
        for call in (
            lambda: client.put("a", "1"),
            lambda: client.watch("b"),
            lambda: client.pipeline().get("a").result(),
            watch.get,
        ):
            with pytest.raises(ClientMisused, match=r"signal handler or __del__ interrupted") as e:
                call()
            refused.append(e.value)
        watch.close()

    on_signal(handle)
    signal_once(lambda: client._driver._is_driven)
    assert watch.get() is None  # closed by the handler
    assert len(refused) == 4
    assert not cluster.applied
    client.put("a", "1")  # the client still works
    client.close()


def test_a_finalizer_call_is_served_or_refused_at_any_line_of_another_call(cluster: Any) -> None:
    """The garbage collector can run between any two steps, even while the driver's lock is held."""
    results: list[object] = []
    number = 0
    while results[number - 1 : number] != [None] or number == 0:
        results.append(call_at_line(cluster, number))
        number += 1
    assert number > 40  # steps of a put in the driver
    assert {type(result) for result in results} == {PutResult, ClientMisused, type(None)}


def call_at_line(cluster: Any, number: int) -> object:
    """Interrupts a call at this line of the driver with a second call. Returns the result of the
    second call, or None if the first call executes fewer lines.
    """
    client = client_of(cluster.leader, timeout_s=5)

    def interrupt() -> object:
        try:
            return client.put("b", "1")
        except ClientMisused as error:
            return error

    results = at_line(number, interrupt, lambda: client.put("a", "1"))
    client.close()
    return results[0] if results else None


def test_a_lease_block_raises_no_error_at_its_end_if_the_client_was_closed(cluster: Any) -> None:
    cluster.answers[LeaseGrant] = [0, 3, 7, 5]
    client = client_of(cluster.leader)
    with client.lease(5) as lease:
        client.close()
    assert not lease.is_alive


def test_a_lease_can_be_queried_by_a_thread_that_already_holds_its_internal_lock(
    cluster: Any,
) -> None:
    cluster.answers[LeaseGrant] = [0, 3, 7, 5]
    with client_of(cluster.leader) as client:
        lease = client.lease(5)
        with lease._state.lock:
            assert lease.is_alive


@pytest.fixture
def without_garbage_collection() -> Iterator[None]:
    """Keeps the finalizers of other tests' objects from running inside a traced call."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.usefixtures("without_garbage_collection")
def test_a_client_works_after_ctrl_c_at_the_start_of_any_function(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Two writes that are lost without an end would then stop all later ones.
    monkeypatch.setattr(sessions, "UNANSWERED_MAX", 2)
    monkeypatch.setattr(sessions, "LOST_S", 0.0)
    with client_of(cluster.leader, timeout_s=20) as client:
        for number in itertools.count():
            client.put("before", "")
            client.put("before", "")
            calls = itertools.count()

            def interrupt(frame: Any, *_: object, calls: Any = calls, number: int = number) -> None:
                if frame.f_code.co_name not in ("__del__", "<genexpr>") and next(calls) == number:
                    raise KeyboardInterrupt

            sys.settrace(interrupt)
            try:
                client.put("interrupted", "", timeout_s=0.3)
                if next(calls) <= number:
                    break
            except KeyboardInterrupt:
                continue
            finally:
                sys.settrace(None)
    assert number > 50


class InterruptedLock:
    """A lock whose first `acquire` is interrupted while it waits."""

    def __init__(self) -> None:
        self.lock: Any = threading.RLock()
        self.interrupts = [KeyboardInterrupt()]
        self.release, self._is_owned = self.lock.release, self.lock._is_owned

    def acquire(self) -> None:
        if self.interrupts:
            raise self.interrupts.pop()
        self.lock.acquire()

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        self.lock.release()


def test_a_thread_that_ctrl_c_keeps_from_the_lock_does_not_release_it(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client._driver._lock = InterruptedLock()  # type: ignore[assignment]
        with pytest.raises(KeyboardInterrupt):
            client.put("a", "1")
        client.put("a", "2")
