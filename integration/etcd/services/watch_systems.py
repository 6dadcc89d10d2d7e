"""The client for the scenarios of test_etcd_watch.py.

`call` performs a unary call and returns etcd's message, or ("error", code, text). `watch` and
`observe` open streams. `plain` removes unavoidable differences: the ids of cluster, member and
lease, the term, and the revision at the start of the test.
"""

import asyncio
import base64
import contextlib
import re
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc
from google.protobuf import json_format

from integration.etcd.services.compared_systems import stub
from metastore.etcd.protocol.messages import election, rpc

STATUS_TIMEOUT_S = 20.0
QUIET_S = 0.3  # if no response arrives for this time, none is expected

_REVISIONS = ("revision", "mod_revision", "create_revision", "compact_revision", "rev")


class Talk:
    """One watch stream. `heard` contains all responses so far."""

    def __init__(self, start: Callable[[AsyncIterator[Any]], AsyncIterator[Any]]) -> None:
        self._requests: asyncio.Queue[Any] = asyncio.Queue()
        self.heard: list[Any] = []
        self._task = asyncio.ensure_future(self._hear(start(self._sent())))

    async def _sent(self) -> AsyncIterator[Any]:
        while (request := await self._requests.get()) is not None:
            yield request

    async def _hear(self, responses: AsyncIterator[Any]) -> None:
        async for response in responses:
            self.heard.append(response)

    def create(self, key: bytes, range_end: bytes = b"", **options: Any) -> None:
        create = rpc.WatchCreateRequest(key=key, range_end=range_end, **options)
        self._requests.put_nowait(rpc.WatchRequest(create_request=create))

    def cancel(self, watch_id: int) -> None:
        cancel = rpc.WatchCancelRequest(watch_id=watch_id)
        self._requests.put_nowait(rpc.WatchRequest(cancel_request=cancel))

    def ask_progress(self) -> None:
        self._requests.put_nowait(rpc.WatchRequest(progress_request=rpc.WatchProgressRequest()))

    def send(self, request: Any) -> None:
        self._requests.put_nowait(request)

    def end_requests(self) -> None:
        self._requests.put_nowait(None)

    async def until(self, responses: int = 0, events: int = 0) -> None:
        """Waits until the stream has received this many responses and events in total."""
        async with asyncio.timeout(STATUS_TIMEOUT_S):
            while len(self.heard) < responses or self._events_count() < events:
                if self._task.done():
                    await self._task
                await asyncio.sleep(0.01)

    def _events_count(self) -> int:
        return sum(len(response.events) for response in self.heard)

    async def close(self) -> None:
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError, grpc.RpcError):
            await self._task


class System:
    """A connection to etcd or to a gateway."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel
        self.base = 0  # revision at the start of the test
        self.leases: dict[int, str] = {}

    async def call(self, method: str, request: Any, timeout_s: float = STATUS_TIMEOUT_S) -> Any:
        try:
            return await stub(self._channel, method)(request, timeout=timeout_s)
        except grpc.RpcError as error:
            return ("error", error.code().value[0], error.details())

    def watch(self) -> Talk:
        return Talk(stub(self._channel, "Watch"))

    def observe(self, name: bytes) -> AsyncIterator[Any]:
        return stub(self._channel, "Observe")(election.LeaderRequest(name=name))

    async def begin(self) -> None:
        everything = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        await self.call("DeleteRange", everything)
        found = await self.call("Range", rpc.RangeRequest(key=b"none"))
        self.base = found.header.revision

    async def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> Any:
        request = rpc.PutRequest(key=key, value=value, lease=lease)
        return await self.call("Put", request)

    async def delete(self, key: bytes, range_end: bytes = b"") -> Any:
        request = rpc.DeleteRangeRequest(key=key, range_end=range_end)
        return await self.call("DeleteRange", request)

    async def compact(self, revision: int) -> Any:
        request = rpc.CompactionRequest(revision=self.base + revision)
        return await self.call("Compact", request)

    async def grant(self, name: str) -> int:
        """Grants a lease. `plain` replaces its id by this name."""
        granted = await self.call("LeaseGrant", rpc.LeaseGrantRequest(TTL=600))
        self.leases[granted.ID] = name
        return int(granted.ID)

    async def revoke(self, lease: int) -> None:
        await self.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))

    def plain(self, answer: Any) -> Any:
        if isinstance(answer, tuple):
            return answer
        shown = json_format.MessageToDict(answer, preserving_proto_field_name=True)
        return self._plain(shown)

    def _plain(self, shown: Any) -> Any:
        if isinstance(shown, list):
            return [self._plain(item) for item in shown]
        if not isinstance(shown, dict):
            return shown
        found: dict[str, Any] = {}
        for name, value in shown.items():
            if name in _REVISIONS:
                found[name] = int(value) - self.base
            elif name == "lease":
                found[name] = self.leases.get(int(value), "another")
            elif name == "key":
                found[name] = self._plain_key(value)
            elif name not in ("cluster_id", "member_id", "raft_term"):
                found[name] = self._plain(value)
        return found

    def _plain_key(self, value: str) -> str:
        text = base64.b64decode(value).decode("latin-1")
        return re.sub("(?<=/)[0-9a-f]+$", lambda m: self.leases.get(int(m[0], 16), "?"), text)
