"""Waits for ZeroMQ sockets and file descriptors, with one system call in the usual case.

zmq.Poller checks the state of every socket before and after each wait, and each check costs two
system calls. This module waits for the sockets' file descriptors instead.

libzmq signals such a descriptor only when the state of the socket changes, and any call on the
socket can consume the signal. So a socket that was used must be checked once before the next wait.
Otherwise, the wait would miss its messages (pyzmq#1203). PolledSocket records whether this check is
necessary.
"""

import math
import select
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import cast

import zmq

from metastore.transport.sockets import Socket, has_message, send_frames

WAIT_S_MAX = 3600.0  # caps the timeout, because the system call rejects very large values

_EVENTS, _POLLIN, _POLLOUT = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.POLLOUT)


class PolledSocket:
    """A socket that a Poller waits for. Only one thread at a time may use it.

    A caller that uses `socket` directly must set `was_used`. If `awaits_capacity` is set, the wait
    also ends when the socket can send."""

    __slots__ = ("awaits_capacity", "descriptor", "socket", "was_used")

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.descriptor = cast("int", socket.getsockopt(zmq.FD))
        self.was_used = True  # if True, the Poller checks the socket's readiness before waiting
        self.awaits_capacity = False

    def send(self, frames: Sequence[bytes]) -> None:
        """Sends the frames as one message, without waiting. Raises the errors of `send_frames`."""
        self.was_used = True
        send_frames(self.socket, frames)

    def is_ready(self) -> bool:
        """Returns whether a message is waiting, or whether the socket can send again if
        `awaits_capacity` is set."""
        events = cast("int", self.socket.getsockopt(_EVENTS))
        self.was_used = bool(events & _POLLIN) or self.awaits_capacity
        return bool(events & (_POLLIN | _POLLOUT if self.awaits_capacity else _POLLIN))

    def has_message(self) -> bool:
        """Returns whether a message is waiting."""
        result = has_message(self.socket)
        self.was_used = result or self.awaits_capacity
        return result

    def receive_all[T](self, receive_one: Callable[[Socket], T]) -> Iterator[T]:
        """Yields the result of `receive_one(socket)` for each message that has arrived. The caller
        may stop early; the next wait then ends at once."""
        self.was_used = True
        socket = self.socket
        try:
            yield receive_one(socket)
            if has_message(socket):  # checking is cheaper than catching zmq.Again
                while True:
                    yield receive_one(socket)
        except zmq.Again:
            pass
        self.was_used = self.awaits_capacity


type Source = PolledSocket | int  # a socket, or a file descriptor


class Poller:
    """Waits until one of its sources has input. A source must stay open while the poller is
    used. The descriptors in `writers` are sources that also count when they accept output."""

    def __init__(self, sources: Iterable[Source], writers: Sequence[int] = ()) -> None:
        self.writers = writers
        self._by_descriptor = {
            source if isinstance(source, int) else source.descriptor: source for source in sources
        }
        self._sockets = [s for s in self._by_descriptor.values() if isinstance(s, PolledSocket)]

    def wait(self, timeout_s: float) -> list[Source]:
        """Returns the sources that may have input, or [] after at most `timeout_s` seconds.

        The caller must receive from each returned socket, or call its `has_message`. A socket can
        be returned without a message, for example after a new connection."""
        ready: list[Source] = [s for s in self._sockets if s.was_used and s.is_ready()]
        descriptors = self._readable(0.0 if ready else max(0.0, min(timeout_s, WAIT_S_MAX)))
        signalled = [self._by_descriptor[descriptor] for descriptor in descriptors]
        return list(dict.fromkeys(ready + signalled)) if ready else signalled

    def _readable(self, timeout_s: float) -> Iterable[int]:
        """Waits for the descriptors, and returns the readable ones."""
        return dict(self._poll.poll(math.ceil(timeout_s * 1000)))

    @cached_property
    def _poll(self) -> select.poll:
        """Created at the first use, because eventlet removes `select.poll` (see sockets.py in
        client/connections)."""
        poll = select.poll()
        for descriptor in self._by_descriptor:
            writing = select.POLLOUT if descriptor in self.writers else 0
            poll.register(descriptor, select.POLLIN | writing)
        return poll
