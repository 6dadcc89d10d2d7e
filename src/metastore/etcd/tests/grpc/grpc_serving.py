"""A gRPC server with test services on a Unix socket, and calls with encoded messages."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc

from metastore.etcd.calls import ApiError, Caller, DirectCall, Method, Status
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.protocol.messages import rpc

KV, WATCH = "etcdserverpb.KV", "etcdserverpb.Watch"
PUT, RANGE, STREAM = f"/{KV}/Put", f"/{KV}/Range", f"/{KV}/RangeStream"
WATCHING = f"/{WATCH}/Watch"
LIMIT_S = 40.0
PEER = Caller(address="192.0.2.1:40000", certificate_name="alice")


class Echo:
    """A service whose requests select its behaviour. Records the callers and the ended streams."""

    def __init__(self) -> None:
        self.callers: list[Caller] = []
        self.ended: list[str] = []
        self.unanswered: list[DirectCall] = []  # of calls that `start_range` has started
        self.begun = asyncio.Event()
        self.finished = asyncio.Event()

    async def put(self, request: Any, caller: Caller) -> Any:
        self.callers.append(caller)
        if request.key == b"defect":
            raise ZeroDivisionError("a defect")
        if request.key == b"no reply":
            return None
        if request.key == b"wait":
            await self._wait("put")
        return rpc.PutResponse(header=rpc.ResponseHeader(revision=len(request.value)))

    async def range(self, request: Any, caller: Caller) -> Any:
        return rpc.RangeResponse(kvs=[{"key": request.key, "value": bytes(request.limit)}])

    def start_range(self, request: Any, caller: Caller, call: DirectCall) -> bool:
        """Serves requests whose key begins with "start"."""
        if not request.key.startswith(b"start"):
            return False
        if request.key == b"start defect":
            raise ZeroDivisionError("a defect")
        if request.key == b"start and fail":
            call.answer(ApiError(Status.NOT_FOUND, "etcdserver: requested lease not found"))
        elif request.key == b"start late":
            self.unanswered.append(call)
            self.begun.set()
        else:
            call.answer(rpc.RangeResponse(count=7))
        return True

    async def range_stream(self, request: Any, caller: Caller) -> AsyncIterator[Any]:
        for revision in range(request.limit):
            answer = rpc.RangeResponse(header=rpc.ResponseHeader(revision=revision))
            yield rpc.RangeStreamResponse(range_response=answer)
        if request.key == b"defect":
            raise ZeroDivisionError("a defect")
        if request.key == b"wait":
            await self._wait("range_stream")

    async def watch(self, requests: AsyncIterator[Any], caller: Caller) -> AsyncIterator[Any]:
        """Reads requests in a separate task, like a real watch. Continues if that task fails."""
        arrived: asyncio.Queue[Any] = asyncio.Queue()

        async def read() -> None:
            async for request in requests:
                arrived.put_nowait(request)

        reader = asyncio.ensure_future(read())
        self.begun.set()
        try:
            while True:
                request = await arrived.get()
                yield rpc.WatchResponse(watch_id=request.create_request.watch_id, created=True)
        finally:
            reader.cancel()
            self.ended.append("watch")
            self.finished.set()

    async def _wait(self, name: str) -> None:
        self.begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.ended.append(name)
            self.finished.set()


def methods_of(echo: Echo) -> list[Method]:
    return [
        Method(KV, "Put", rpc.PutRequest, False, False, echo.put),
        Method(KV, "Range", rpc.RangeRequest, False, False, echo.range, echo.start_range),
        Method(KV, "RangeStream", rpc.RangeRequest, False, True, echo.range_stream),
        Method(WATCH, "Watch", rpc.WatchRequest, True, True, echo.watch),
    ]


@asynccontextmanager
async def served() -> AsyncIterator[tuple[Echo, GrpcServer, grpc.aio.Channel]]:
    """Runs a server. Yields its service, the server and a channel to it."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "grpc"
        echo = Echo()
        server = GrpcServer(methods_of(echo))
        listening = await asyncio.get_running_loop().create_unix_server(
            lambda: server.make_protocol(PEER, lambda: None, asyncio.Protocol), path
        )
        # By default, channels to the same target share one connection.
        async with grpc.aio.insecure_channel(
            f"unix:{path}",
            options=[
                ("grpc.use_local_subchannel_pool", 1),
                ("grpc.max_receive_message_length", -1),
            ],
        ) as channel:
            yield echo, server, channel
        listening.close()
        await server.stop(0)


async def status_of(call: Any) -> tuple[str, str]:
    """Returns (name of the status code, text) of the call, or ("OK", "")."""
    try:
        await call
    except grpc.aio.AioRpcError as error:
        return error.code().name, error.details() or ""
    return "OK", ""


async def status_of_stream(channel: grpc.aio.Channel, path: str, *data: bytes) -> tuple[str, str]:
    """Sends the messages as a request stream. Returns the same as `status_of`."""
    call = channel.stream_stream(path)(iter(data), timeout=LIMIT_S)
    try:
        async for _ in call:
            pass
    except grpc.aio.AioRpcError as error:
        return error.code().name, error.details() or ""
    return "OK", ""
