"""Tracks the running calls of a server, and aborts them when necessary.

An instance belongs to one event loop.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import NO_LEADER, STOPPED, TOO_MANY
from metastore.etcd.limits import CALLS_MAX, REQUEST_BYTES_EXEMPT


class RunningCall(Protocol):
    """`reserved_bytes` is the call's share of the memory for requests."""

    is_stream: bool
    requires_leader: bool
    reserved_bytes: int

    def fail(self, error: ApiError) -> None:
        """Stops the call and sends `error` to the client."""
        ...


class RunningCalls:
    """All running calls. `has_leader` is the last state that the node reported.

    `request_bytes_max` limits their combined size. `message_bytes_max` returns the limit of one
    message, which changes if the node is restarted with another setting.
    """

    def __init__(self, request_bytes_max: int, message_bytes_max: Callable[[], int]) -> None:
        self.message_bytes_max = message_bytes_max
        self.has_leader = True
        self._is_stopping = False
        self._bytes_free = request_bytes_max
        self._calls: set[RunningCall] = set()
        self._idle = asyncio.Event()
        self._idle.set()

    def begin(self, call: RunningCall) -> None:
        """Adds a call. Raises ApiError if the call must not start."""
        if self._is_stopping:
            raise ApiError(Status.UNAVAILABLE, STOPPED)
        if call.requires_leader and not self.has_leader:
            raise ApiError(Status.UNAVAILABLE, NO_LEADER)
        if len(self._calls) >= CALLS_MAX:
            raise ApiError(Status.RESOURCE_EXHAUSTED, TOO_MANY)
        if not self._calls:
            self._idle.clear()
        self._calls.add(call)

    def reserve(self, call: RunningCall, size: int) -> None:
        """Accounts for a request of `size` bytes. Raises ApiError if that exceeds the memory limit
        for all requests. Small requests are always accepted."""
        if size > REQUEST_BYTES_EXEMPT and size > call.reserved_bytes:
            more = size - call.reserved_bytes
            if more > self._bytes_free:
                raise ApiError(Status.RESOURCE_EXHAUSTED, TOO_MANY)
            self._bytes_free -= more
            call.reserved_bytes = size

    def ended(self, call: RunningCall) -> None:
        """Removes a call. A second call has no effect."""
        self._calls.discard(call)
        self._bytes_free += call.reserved_bytes
        call.reserved_bytes = 0
        if not self._calls:
            self._idle.set()

    def set_leader(self, has_leader: bool) -> None:
        """Records the leader state. Without a leader, aborts the streams that require one."""
        self.has_leader = has_leader
        if not has_leader:
            for call in tuple(self._calls):
                if call.is_stream and call.requires_leader:
                    call.fail(ApiError(Status.UNAVAILABLE, NO_LEADER))

    async def stop(self, grace_s: float) -> None:
        """Refuses new calls. Aborts streams now, and other calls after `grace_s` seconds."""
        self._is_stopping = True
        self._end(streams_only=True)
        try:
            await asyncio.wait_for(self._idle.wait(), grace_s)
        except TimeoutError:
            self._end(streams_only=False)

    def _end(self, streams_only: bool) -> None:
        for call in tuple(self._calls):
            if call.is_stream or not streams_only:
                call.fail(ApiError(Status.UNAVAILABLE, STOPPED))
