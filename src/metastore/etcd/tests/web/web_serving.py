"""The HTTP server with fake services that return what the tests specify, and a client that sends
raw bytes.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

from metastore.etcd.calls import ApiError, Caller, Method, Status
from metastore.etcd.metrics import Metrics
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.web.app import WebApp
from metastore.transport.limits import DEFAULT_LIMITS
from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.results import StoreOk

LIMIT_S = 10.0
KV, WATCH, LEASE = "etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease"
MAINTENANCE = "etcdserverpb.Maintenance"


class Fakes:
    """Fake services. `seen` contains the requests and `callers` their callers. Every call raises
    `fault` if it is set.
    """

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.callers: list[Caller] = []
        self.fault: Exception | None = None
        self.fault_after = 0  # number of stream replies before the fault
        self.before_reply: Callable[[], None] = lambda: None  # called before each reply of a stream
        # References to the generators, so that only an explicit close ends them.
        self.kept: list[Any] = []
        self.is_waiting = asyncio.Event()
        self.is_ended = asyncio.Event()
        self.go_on = asyncio.Event()

    def methods(self) -> list[Method]:
        return [
            Method(KV, "Range", rpc.RangeRequest, False, False, self._replying(rpc.RangeResponse)),
            Method(KV, "Put", rpc.PutRequest, False, False, self._replying(rpc.PutResponse)),
            Method(LEASE, "LeaseKeepAlive", rpc.LeaseKeepAliveRequest, True, True, self.keep_alive),
            Method(WATCH, "Watch", rpc.WatchRequest, True, True, self.watch),
            Method(MAINTENANCE, "Snapshot", rpc.SnapshotRequest, False, True, self.snapshot),
        ]

    def _replying(self, reply_class: Any) -> Callable[..., Any]:
        async def reply(request: Any, caller: Caller) -> Any:
            self.seen.append(request)
            self.callers.append(caller)
            await asyncio.sleep(0)
            if self.fault is not None:
                raise self.fault
            if getattr(request, "key", b"") == b"wait":
                await self.wait()
            return reply_class()

        return reply

    async def wait(self) -> None:
        self.is_waiting.set()
        try:
            await self.go_on.wait()
        finally:
            self.is_ended.set()

    async def keep_alive(self, requests: AsyncIterator[Any], caller: Caller) -> AsyncIterator[Any]:
        """Sends one reply for each request, and ends when the requests end."""
        self.callers.append(caller)
        count = 0
        async for request in requests:
            self.seen.append(request)
            if self.fault is not None and count >= self.fault_after:
                raise self.fault
            count += 1
            yield rpc.LeaseKeepAliveResponse(ID=request.ID, TTL=60)

    async def watch(self, requests: AsyncIterator[Any], caller: Caller) -> AsyncIterator[Any]:
        """Confirms each request and never ends."""
        self.callers.append(caller)
        arrived: asyncio.Queue[Any] = asyncio.Queue()

        async def read() -> None:
            async for request in requests:
                arrived.put_nowait(request)
            self.is_waiting.set()

        reading = asyncio.ensure_future(read())
        try:
            while True:
                request = await arrived.get()
                self.seen.append(request)
                yield rpc.WatchResponse(watch_id=len(self.seen), created=True)
        finally:
            reading.cancel()
            self.is_ended.set()

    def snapshot(self, request: Any, caller: Caller) -> AsyncIterator[Any]:
        self.kept.append(self._pieces())
        found: AsyncIterator[Any] = self.kept[-1]
        return found

    async def _pieces(self) -> AsyncIterator[Any]:
        try:
            for number in range(self.fault_after):
                self.before_reply()
                yield rpc.SnapshotResponse(remaining_bytes=number, blob=b"\xff")
            if self.fault is not None:
                raise self.fault
        finally:
            self.is_ended.set()


class ScriptedNode:
    """Replaces the node client for health checks. If `scripted_status` is None, the node does not
    answer."""

    limits = DEFAULT_LIMITS
    status_address = "tcp://127.0.0.1:7003"

    def __init__(self) -> None:
        self.reads: list[Any] = []
        self.fault: ApiError | None = None
        self.linearizable_fault: ApiError | None = None
        self.scripted_status: dict[str, Any] | None = {
            "node_id": 255,
            "leader_id": 255,
            "state": "leader",
            "term": 2,
            "commit": 31,
            "applied": 30,
            "configuration": {"voters": [255], "voters_outgoing": [], "learners": []},
            "log": {"bytes": 1000},
            "store": {
                "key_count": 3,
                "revision": 9,
                "compacted_revision": 4,
                "size_bytes": 500,
                "used_bytes": 400,
                "quota_bytes": 2_000_000,
                "leases": 1,
                "watches": 2,
            },
            "sync_latency_ms": {"count": 7, "p50": 0.5, "p99": 2.0, "max": 3.0},
            "alarms": [],
            "counters": {"proposals.pending": 6, "elections.seen": 3},
            "histograms": {
                "etcd_disk_wal_fsync_duration_seconds": {
                    "bounds": [0.001, 0.002],
                    "series": [["", [4, 2, 1], 0.007]],
                },
                "of a later release": {"bounds": [1.0], "series": []},
            },
        }

    async def status(self, timeout_s: float | None = None) -> DetailedStatus:
        if self.scripted_status is None:
            raise ApiError(Status.UNAVAILABLE, "etcdserver: request timed out")
        return DetailedStatus.from_dict(self.scripted_status)

    async def current_status(self, timeout_s: float) -> Any:
        return await self.status(timeout_s)

    async def execute_on_own_node(self, operation: Any, *, timeout_s: float) -> Any:
        return self._read(ReadLevel.LOCAL)

    async def execute_unchecked(self, operation: Any, *, timeout_s: float) -> Any:
        return self._read(ReadLevel.LINEARIZABLE)

    def _read(self, level: ReadLevel) -> Any:
        self.reads.append(level)
        fault = self.fault or (self.linearizable_fault if level.name == "LINEARIZABLE" else None)
        if fault is not None:
            raise fault
        return StoreOk(9)


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def value(self) -> Any:
        return json.loads(self.body)


class Client:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    def request(
        self, path: str, body: bytes | str = b"", verb: str = "POST", **headers: str
    ) -> None:
        data = body.encode() if isinstance(body, str) else body
        lines = [f"{verb} {path} HTTP/1.1", "Host: x", f"Content-Length: {len(data)}"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        self.send("\r\n".join([*lines, "", ""]).encode() + data)

    def begin(self, path: str, **headers: str) -> None:
        """Begins a request with an open body. `piece` adds data to the body."""
        lines = [f"POST {path} HTTP/1.1", "Host: x", "Transfer-Encoding: chunked"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        self.send("\r\n".join([*lines, "", ""]).encode())

    def piece(self, data: str | bytes) -> None:
        data = data.encode() if isinstance(data, str) else data
        self.send(f"{len(data):x}\r\n".encode() + data + b"\r\n")

    async def head(self) -> tuple[int, dict[str, str]]:
        lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()
        headers = dict(line.split(": ", 1) for line in lines[1:] if line)
        return int(lines[0].split()[1]), headers

    async def answer(self) -> Answer:
        async with asyncio.timeout(LIMIT_S):
            status, headers = await self.head()
            if headers.get("Transfer-Encoding") == "chunked":
                return Answer(status, headers, b"".join([part async for part in self.chunks()]))
            body = await self.reader.readexactly(int(headers.get("Content-Length", 0)))
            return Answer(status, headers, body)

    async def chunks(self) -> AsyncIterator[bytes]:
        while size := int(await self.reader.readline(), 16):
            yield await self.reader.readexactly(size)
            await self.reader.readline()
        await self.reader.readline()

    async def chunk(self) -> Any:
        """Returns the value of the next line, which must be a separate chunk."""
        async with asyncio.timeout(LIMIT_S):
            size = int(await self.reader.readline(), 16)
            data = await self.reader.readexactly(size)
            await self.reader.readline()
        assert data.endswith(b"\n")
        assert data.count(b"\n") == 1
        return json.loads(data)

    async def close(self) -> None:
        self.writer.close()
        with suppress(ConnectionError):
            await self.writer.wait_closed()


class Served:
    def __init__(self, app: WebApp, fakes: Fakes, node: ScriptedNode, port: int) -> None:
        self.app = app
        self.fakes = fakes
        self.node = node
        self.port = port
        self._clients: list[Client] = []

    async def connect(self) -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.port))
        self._clients.append(client)
        return client

    async def ask(self, path: str, body: bytes | str = b"", *rest: Any, **headers: str) -> Answer:
        client = await self.connect()
        client.request(path, body, *rest, **headers)
        found = await client.answer()
        await client.close()
        return found

    async def get(self, path: str) -> Answer:
        return await self.ask(path, b"", "GET")

    async def close(self) -> None:
        for client in self._clients:
            await client.close()


@asynccontextmanager
async def served(**options: Any) -> AsyncIterator[Served]:
    fakes, node, metrics = Fakes(), ScriptedNode(), Metrics()
    app = WebApp(fakes.methods(), node, metrics, **options)  # type: ignore[arg-type]
    server = await asyncio.get_running_loop().create_server(app._server, "127.0.0.1", 0)
    one = Served(app, fakes, node, server.sockets[0].getsockname()[1])
    try:
        yield one
    finally:
        await one.close()
        server.close()
        await app.stop()
