"""The real environment of a client: ZeroMQ sockets, threads, the clock and random numbers.

This module implements the interfaces of connections/environment.py and leases/background.py.
"""

import os
import queue
import secrets
import socket
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import zmq

from metastore.base import clock
from metastore.client.cluster.status_client import ask_raft_status, ask_statuses
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.driver import FOREVER_S
from metastore.client.connections.environment import CannotConnect, Channel, Sleep
from metastore.client.connections.local_channel import LocalChannel
from metastore.client.connections.sockets import (
    NO_DESCRIPTORS,
    SocketChannel,
    SocketPoll,
    has_descriptors,
)
from metastore.client.errors import ClientClosed, Unavailable
from metastore.client.leases.background import Background
from metastore.client.leases.lease_state import LeaseState
from metastore.client.process.log import LOG, ShieldedThread
from metastore.transport.addresses import FOLDER_SOCKET, folder_or_none
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.lease_marks import RecordLocksInterface

RETRY_S = 0.1


class SocketEnvironment:
    """Creates connections and threads for one client. `context` is a ZeroMQ context to share. None
    means the default context of the process, which a forked process always uses. `private_id` is
    for the gateway of a node that serves no other client. Raises Unavailable if the process has too
    few file descriptors left."""

    has_threads = True
    lease_marks: RecordLocksInterface | None = None

    def __init__(
        self, context: zmq.Context[zmq.Socket[bytes]] | None = None, private_id: bytes = b""
    ) -> None:
        if not has_descriptors():
            raise Unavailable(NO_DESCRIPTORS)
        self._first_context = context if context is not None else zmq.Context.instance()
        self._private_id = private_id
        self._process_id = os.getpid()
        self.now: Callable[[], float] = clock.now
        self.randbelow: Callable[[int], int] = secrets.randbelow

    @property
    def _context(self) -> zmq.Context[zmq.Socket[bytes]]:
        # The threads of a context do not exist in a forked process. pyzmq makes a new default one.
        return self._first_context if os.getpid() == self._process_id else zmq.Context.instance()

    def connect(self, endpoint: str, curve: CurveClient | None) -> Channel:
        if (folder := folder_or_none(endpoint)) is not None:
            return LocalChannel(folder / FOLDER_SOCKET)
        if not has_descriptors():
            raise CannotConnect(NO_DESCRIPTORS)
        return SocketChannel(self._context, endpoint, curve, self._private_id)

    def local_failure(self) -> str:
        return ""

    def local_refusal(self) -> str:
        return ""

    def is_loading(self) -> bool:
        return False

    def thread_id(self) -> int:
        return threading.get_ident()

    def make_poll(self) -> SocketPoll:
        return SocketPoll()

    def make_condition(self, lock: threading.RLock) -> threading.Condition:
        return threading.Condition(lock)

    def wall_time(self) -> float:
        return time.time()

    def store_time(self) -> float:
        return clock.real_time()

    def process(self) -> tuple[str, int]:
        return socket.gethostname(), os.getpid()

    def make_signal(self) -> threading.Event:
        return threading.Event()

    def run_background(self, background: Background) -> Callable[[], None]:
        """Starts a thread, which ends when the background is stopped or its client is dropped."""
        # A queue instead of an Event, because finalizers and signal handlers can use it safely.
        wake_ups: queue.SimpleQueue[None] = queue.SimpleQueue()
        reference = weakref.ref(background, lambda _: wake_ups.put(None))

        def wake() -> None:
            wake_ups.put(None)
            if (found := reference()) is not None and found.requests_count:
                found.driver.wake()

        make_thread = ShieldedThread if background.is_shielded else threading.Thread
        args = (reference, wake_ups)
        make_thread(target=_run, args=args, name=background.name, daemon=True).start()
        return wake

    def repeat(self, act: Callable[[], bool], pause_s: float) -> None:
        """Calls `act` in a new thread. The thread has only a weak reference to the object, so an
        application can drop its client meanwhile."""
        method = weakref.WeakMethod(act)

        def run() -> None:
            continues = True
            while continues:
                time.sleep(pause_s)
                found = method()
                continues = found is not None and found()
                del found  # allow the object to be garbage collected while this thread sleeps

        threading.Thread(target=run, name="metastore-pipeline", daemon=True).start()

    def end_with_process(self, lease: LeaseState) -> None:
        """Does nothing, because only the node of a folder sees this process."""

    def close(self) -> None:
        """Does nothing, because the context is shared."""

    def ask_statuses(
        self, addresses: Sequence[str], limit_s: float, security: ClientSecurity | None
    ) -> dict[str, dict[str, Any]]:
        return ask_statuses(self._context, addresses, limit_s, security)

    async def ask_raft_status(
        self, address: str, limit_s: float, security: ClientSecurity | None, sleep: Sleep
    ) -> dict[str, Any]:
        return await ask_raft_status(self._context, address, limit_s, security, sleep)


def _run(reference: weakref.ref[Background], wake_ups: queue.SimpleQueue[None]) -> None:
    """Runs the background of a client. Does nothing before the first wake-up, so a thread whose
    start was interrupted cannot run beside a second one."""
    wake_ups.get()
    while (background := reference()) is not None:
        while not wake_ups.empty():
            wake_ups.get()
        pause_s = min(background.run_ready(), FOREVER_S)
        if background.is_stopped:
            return
        if background.requests_count:
            try:
                background.driver.wait(background.has_ready, background.driver.now() + pause_s)
            except ClientClosed:
                background.wake_all()  # let the coroutines see that the client is closed
            except Exception:  # keep running, or no lease would be renewed or reported lost
                LOG.exception("client connections failed")
                time.sleep(RETRY_S)
            continue
        del background  # allow the client to be garbage collected while this thread waits
        with suppress(queue.Empty):
            wake_ups.get(timeout=pause_s)
