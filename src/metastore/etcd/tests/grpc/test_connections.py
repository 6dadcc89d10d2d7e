"""Connections whose client does not read, stops sending, or violates HTTP/2."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from metastore.etcd import limits
from metastore.etcd.grpc.framing import framed
from metastore.etcd.grpc.server import GrpcConnection, GrpcServer
from metastore.etcd.http2 import connection as http2_connection
from metastore.etcd.http2.fields import write_fields
from metastore.etcd.http2.frames import PREFACE, FrameType, encode_frame
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.grpc.grpc_serving import (
    LIMIT_S,
    PEER,
    PUT,
    RANGE,
    STREAM,
    WATCHING,
    Echo,
    methods_of,
)

END_STREAM, END_HEADERS = 1, 4
SETTINGS = encode_frame(FrameType.SETTINGS, 0, 0, b"\0\4\x7f\xff\xff\xff")  # unlimited windows
WINDOW = encode_frame(FrameType.WINDOW_UPDATE, 0, 0, b"\x70\0\0\0")
type Pair = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def call(path: str, message: bytes, stream_id: int = 1, *, ends: bool = True) -> bytes:
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode())]
    block = write_fields([*fields, (b"content-type", b"application/grpc")])
    return encode_frame(FrameType.HEADERS, END_HEADERS, stream_id, block) + encode_frame(
        FrameType.DATA, END_STREAM * ends, stream_id, framed(message)
    )


@asynccontextmanager
async def connected(echo: Echo | None = None) -> AsyncIterator[tuple[GrpcServer, Pair]]:
    server = GrpcServer(methods_of(echo or Echo()))
    listening = await asyncio.get_running_loop().create_server(
        lambda: server.make_protocol(PEER, lambda: None, asyncio.Protocol), "127.0.0.1", 0
    )
    pair = await asyncio.open_connection(*listening.sockets[0].getsockname())
    pair[1].write(PREFACE + SETTINGS + WINDOW)
    async with asyncio.timeout(LIMIT_S):
        yield server, pair
    pair[1].close()
    listening.close()
    await server.stop(0)


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


async def test_the_server_stops_reading_from_a_client_that_reads_no_responses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    paused = []
    pause = GrpcConnection.pause_writing

    def pausing(one: GrpcConnection) -> None:
        pause(one)
        paused.append(one)

    monkeypatch.setattr(GrpcConnection, "pause_writing", pausing)
    count = 50_000
    async with connected() as (server, (reader, writer)):
        await until(lambda: len(server._connections))
        (one,) = server._connections
        await until(lambda: one._transport is not None)
        ours = one._transport.get_extra_info("socket")
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)  # the kernel buffers little
        request = rpc.RangeRequest(key=b"k", limit=count).SerializeToString()
        writer.write(call(STREAM, request))
        await until(lambda: paused)
        transport = paused[0]._transport
        # The kernel still buffers some bytes, so the server continues for a moment.
        await until(lambda: not transport.is_reading())
        assert transport.get_write_buffer_size() < 1 << 20
        while not (await reader.read(1 << 20)).endswith(b"grpc-status\x010"):
            pass
        await until(transport.is_reading)
        assert len(server._running._calls) == 0


async def test_a_disconnect_ends_the_streams_of_the_client_without_a_write_by_the_server() -> None:
    async with connected() as (server, (_, writer)):
        writer.write(call(WATCHING, b""))
        await until(lambda: len(server._running._calls))
        writer.write_eof()
        await until(lambda: len(server._connections) == 0)
        assert len(server._running._calls) == 0


async def test_the_server_ends_a_call_at_its_deadline_without_a_reset_by_the_client() -> None:
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", PUT.encode())]
    fields += [(b"content-type", b"application/grpc"), (b"grpc-timeout", b"50m")]
    message = framed(rpc.PutRequest(key=b"wait").SerializeToString())
    async with connected() as (server, (reader, writer)):
        headers = encode_frame(FrameType.HEADERS, END_HEADERS, 1, write_fields(fields))
        writer.write(headers + encode_frame(FrameType.DATA, END_STREAM, 1, message))
        await reader.readuntil(b"context deadline exceeded")
        await until(lambda: len(server._running._calls) == 0)


async def test_a_watch_survives_more_cancelled_calls_than_the_server_takes_in_a_second(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http2_connection, "CONTROL_FRAMES_PER_S", 300)
    cancel = (8).to_bytes(4, "big")
    calls = [
        call(PUT, b"", i, ends=False) + encode_frame(FrameType.RST_STREAM, 0, i, cancel)
        for i in range(3, 203, 2)
    ]
    request = rpc.WatchRequest(create_request={"watch_id": 77}).SerializeToString()
    response = rpc.WatchResponse(watch_id=77, created=True).SerializeToString()

    class Slow(Echo):
        async def put(self, request: Any, caller: Any) -> Any:
            await asyncio.Event().wait()

    async with connected(Slow()) as (_, (reader, writer)):
        writer.write(call(WATCHING, b"", ends=False) + b"".join(calls))
        await reader.readuntil(framed(rpc.WatchResponse(created=True).SerializeToString()))
        writer.write(encode_frame(FrameType.DATA, 0, 1, framed(request)))
        await reader.readuntil(framed(response))


async def test_a_request_stream_that_exceeds_its_unread_window_is_reset() -> None:
    class Unread(Echo):
        async def watch(self, requests: Any, caller: Any) -> Any:
            await asyncio.Event().wait()
            yield

    async with connected(Unread()) as (server, (_, writer)):
        message = framed(bytes(30_000))
        writer.write(call(WATCHING, b"", ends=False))
        await until(lambda: len(server._running._calls))
        for _ in range(3):
            for place in range(0, len(message), 16_000):
                part = message[place : place + 16_000]
                writer.write(encode_frame(FrameType.DATA, 0, 1, part))
        await until(lambda: len(server._running._calls) == 0)  # reset: the window was exceeded


async def test_a_shutdown_disconnects_a_client_that_does_not_read_its_last_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "FLUSH_S", 0.05)
    async with connected() as (server, (_, writer)):
        request = rpc.RangeRequest(key=b"k", limit=50 << 20).SerializeToString()
        writer.write(call(RANGE, request))
        (one,) = server._connections
        await until(lambda: not one._writable.is_set())
        one.shut_down()
        await until(lambda: len(server._connections) == 0)


async def test_a_client_that_violates_http2_receives_the_reason_and_is_disconnected() -> None:
    async with connected() as (server, (reader, writer)):
        writer.write(encode_frame(FrameType.PING, 0, 0, b"short"))
        answer = await reader.read()
        assert b"PING" in answer
        await until(lambda: len(server._connections) == 0)


async def test_responses_that_are_ready_together_are_sent_in_few_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with connected() as (server, (_, writer)):
        (one,) = server._connections
        writes: list[bytes] = []
        request = rpc.RangeRequest(key=b"k").SerializeToString()
        await until(lambda: one._transport is not None)
        monkeypatch.setattr(one._transport, "write", writes.append)
        writer.write(b"".join(call(RANGE, request, 2 * n + 1) for n in range(50)))
        await until(lambda: b"".join(writes).count(b"grpc-status") == 50)
        assert len(writes) < 10


async def test_a_call_whose_request_stays_unfinished_ends_but_an_idle_stream_does_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "UNFINISHED_S", 0.02)
    async with connected() as (server, (reader, writer)):
        unfinished = call(PUT, b"", 3)[: -len(framed(b"")) - 9]  # without its DATA frame
        writer.write(call(WATCHING, b"", ends=False) + unfinished)
        await reader.readuntil(b"rest of the request")
        assert len(server._running._calls) == 1
