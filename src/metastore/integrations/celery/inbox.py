"""Hands messages from the threads that receive them to the thread that runs the consumers."""

import selectors
import socket
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple


class Delivery(NamedTuple):
    owner: object
    queue: str
    call: Callable[[], object]


class Inbox:
    """A queue of deliveries. Its socket is readable exactly while it is not empty."""

    def __init__(self) -> None:
        self._deliveries: deque[Delivery] = deque()
        self._lock = threading.Lock()
        self._reader, self._writer = socket.socketpair()
        self._fileno = self._reader.fileno()
        self._is_closed = False

    def fileno(self) -> int:
        return self._fileno

    def add(self, deliveries: Sequence[Delivery]) -> None:
        with self._lock:
            if deliveries and not self._is_closed:
                if not self._deliveries:
                    self._writer.send(b"!")
                self._deliveries += deliveries

    def fail(self, owner: object, error: Exception) -> None:
        """Raises the error of another thread in the thread of the consumers, again and again until
        the deliveries of `owner` are removed. Celery ignores the errors of its first read."""

        def throw() -> None:
            self.fail(owner, error)
            raise error

        self.add([Delivery(owner, "", throw)])

    def deliver_one(self, timeout_s: float | None) -> bool:
        """Carries out the next delivery. Returns False if there is none in time."""
        if not self._deliveries and timeout_s != 0:
            with selectors.DefaultSelector() as selector:
                selector.register(self._reader, selectors.EVENT_READ)
                selector.select(timeout_s)
        with self._lock:
            if not self._deliveries:
                return False
            delivery = self._deliveries.popleft()
            if not self._deliveries:
                self._reader.recv(1)
        delivery.call()
        return True

    def remove(self, owner: object, queue: str | None = None) -> list[Delivery]:
        """Takes out the deliveries of an owner, for one queue or for all."""
        with self._lock:
            waiting, self._deliveries, removed = self._deliveries, deque(), list[Delivery]()
            for one in waiting:
                is_meant = one.owner is owner and queue in (None, one.queue)
                (removed if is_meant else self._deliveries).append(one)
            if waiting and not self._deliveries:
                self._reader.recv(1)
        return removed

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._deliveries.clear()
            self._reader.close()
            self._writer.close()
