"""A client uses the clock, random numbers and condition variables of its environment."""

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore import BatchError, Client, MetastoreError, OutcomeUnknown, Unavailable
from metastore.client.core.system_environment import SocketEnvironment

type Wait = Callable[[], None]


class WholeProcessStopped(threading.Condition):
    """A condition variable as after SIGSTOP and SIGCONT. Its wait ends long after the limit, and
    before the driving thread continues. `stop` is called when the lock is held again."""

    def __init__(self, lock: threading.Lock, has_left: Wait, stop: Callable[[], None]) -> None:
        super().__init__(lock)
        self._held, self._has_left, self._stop = lock, has_left, stop

    def wait(self, timeout: float | None = None) -> bool:
        self._held.release()
        self._has_left()
        self._held.acquire()
        self._stop()
        return False


@pytest.mark.parametrize("how", ["call", "future", "pipeline"])
def test_a_sent_write_ends_as_unknown_if_the_process_was_stopped_past_its_deadline(
    cluster: Any, how: str
) -> None:
    """Unavailable would be wrong, because it means that the write was not applied. The cluster may
    have applied this write meanwhile."""
    machine = SocketEnvironment(cluster.context)
    stopped_s = 0.0

    def stop() -> None:
        nonlocal stopped_s
        stopped_s = 100.0
        machine.make_condition = threading.Condition

    def has_left() -> None:
        cluster.leader.wait_for(lambda: len(cluster.leader.requests) == 2)

    machine.now = lambda: time.monotonic() + stopped_s
    cluster.leader.default_act = "ignore"
    with Client(cluster.leader.address, environment=machine, use_sessions=False) as client:
        # Another thread drives.
        driving = threading.Thread(target=outlast, args=(client,), daemon=True)
        driving.start()
        cluster.leader.wait_for(lambda: len(cluster.leader.requests) == 1)
        machine.make_condition = lambda lock: WholeProcessStopped(lock, has_left, stop)
        with pytest.raises(OutcomeUnknown):
            write(client, how)
        driving.join(10)
        assert stopped_s


def outlast(client: Client) -> None:
    with contextlib.suppress(MetastoreError):
        client.put("other", "1", timeout_s=30)


def write(client: Client, how: str) -> None:
    if how == "call":
        client.put("a", "1", timeout_s=20)
    with contextlib.suppress(BatchError), client.pipeline(timeout_s=20) as pipeline:
        future = pipeline.put("a", "1")
        if how == "future":
            future.result()
    future.result()


def test_too_many_sockets_in_the_process_make_a_client_wait_and_do_not_end_it(cluster: Any) -> None:
    """Every client of a process takes some of the 1,023 sockets that ZeroMQ allows by default."""
    context = zmq.Context()
    context.max_sockets = 4
    others = [context.socket(zmq.DEALER) for _ in range(4)]
    try:
        with Client(cluster.leader.address, environment=SocketEnvironment(context)) as client:
            with pytest.raises(Unavailable, match="out of ZeroMQ sockets"):
                client.get("a", timeout_s=0.2)
            for socket in others:
                socket.close(0)
            assert client.get("a", timeout_s=10) is None
    finally:
        for socket in others:
            socket.close(0)
