"""Requests that are not gRPC reach the HTTP server over HTTP/2, too."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import h2.connection
import h2.events
import httpx
import pytest
from aiohttp import web

from integration.support.certificates import Authority
from metastore.base.tls import TlsFiles
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.grpc.web_request import ResponseReader
from metastore.etcd.listener import Listener
from metastore.etcd.tests.grpc.grpc_serving import LIMIT_S
from metastore.etcd.tests.listener.fronting import address_of, client_context
from metastore.etcd.web.http_server import caller_of

LINE = b"x" * 9_999 + b"\n"


class Pages:
    """/endless sends lines until its client leaves. Other paths describe their request."""

    def __init__(self) -> None:
        self.lines_count = 0
        self.left = asyncio.Event()

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path != "/endless":
            size = sum([len(piece) async for piece in request.content.iter_any()])
            user = caller_of(request).certificate_name
            seen = (request.method, request.path_qs, request.host, request.secure, user, size)
            return web.json_response(seen, headers={"X-Asked": request.headers.get("X-Ask", "")})
        response = web.StreamResponse()
        await response.prepare(request)
        try:
            while True:
                await response.write(LINE)
                self.lines_count += 1
                await asyncio.sleep(0)
        finally:
            self.left.set()


@asynccontextmanager
async def serving(tls: TlsFiles | None = None) -> AsyncIterator[tuple[Listener, Pages]]:
    pages, grpc = Pages(), GrpcServer(())
    server = web.Server(pages.serve, handler_cancellation=True)
    url = "http://127.0.0.1:0" if tls is None else "https://127.0.0.1:0"
    front = Listener([url], server, grpc.make_protocol, tls=tls)
    await front.start()
    async with asyncio.timeout(LIMIT_S):
        yield front, pages
        while len(grpc._running._calls) or server.connections:
            await asyncio.sleep(0.005)
    await front.close()


async def test_a_client_that_offers_both_protocols_is_served_with_its_certificate(
    authority: Authority, tmp_path: Path
) -> None:
    cert_file, key_file = authority.issue(tmp_path, "server")
    files = TlsFiles(
        cert_file=cert_file,
        key_file=key_file,
        trusted_ca_file=authority.file,
        client_cert_auth=True,
    )
    context = client_context(authority.file, authority.issue(tmp_path, "alice"))
    async with (
        serving(files) as (front, _),
        httpx.AsyncClient(http2=True, verify=context, timeout=None, trust_env=False) as client,
    ):
        url, host = front.urls[0], front.urls[0].removeprefix("https://")
        got, posted, head = await asyncio.gather(
            client.get(f"{url}/health?a=b", headers={"X-Ask": "this"}),
            client.post(f"{url}/v3", content=bytes(1 << 20)),
            client.head(f"{url}/"),
        )
        assert (got.http_version, got.headers["X-Asked"]) == ("HTTP/2", "this")
        assert got.json() == ["GET", "/health?a=b", host, True, "alice", 0]
        assert posted.json() == ["POST", "/v3", host, True, "alice", 1 << 20]
        assert (head.status_code, head.content) == (200, b"")


class Client:
    """An HTTP/2 client that opens its windows only when the test does."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.h2 = h2.connection.H2Connection()
        self.h2.initiate_connection()
        self.data = b""
        self.events: list[Any] = []

    def request(self, path: str, *fields: tuple[str, str]) -> None:
        head = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "a")]
        self.h2.send_headers(1, [*head, *fields])

    async def until(self, condition: Callable[[], object]) -> None:
        self.writer.write(self.h2.data_to_send())
        while not condition():
            self.events += self.h2.receive_data(await self.reader.read(1 << 20))
            self.data = b"".join(
                e.data for e in self.events if isinstance(e, h2.events.DataReceived)
            )


async def test_a_stream_waits_for_its_reader_and_ends_when_it_is_cancelled() -> None:
    async with serving() as (front, pages):
        client = Client(*await asyncio.open_connection(*address_of(front)))
        client.request("/endless")
        await client.until(lambda: len(client.data) == 65_535)
        for _ in range(200):
            await asyncio.sleep(0)
        assert pages.lines_count < 30
        client.h2.increment_flow_control_window(1 << 20)
        client.h2.increment_flow_control_window(1 << 20, 1)
        await client.until(lambda: len(client.data) >= 50 * len(LINE))
        assert client.data.startswith(LINE * 50)
        client.h2.reset_stream(1)
        await client.until(lambda: True)
        await pages.left.wait()
        client.writer.close()


async def test_a_body_that_differs_from_its_announced_length_is_refused() -> None:
    async with serving() as (front, _):
        client = Client(*await asyncio.open_connection(*address_of(front)))
        client.request("/", ("content-length", "5"))
        client.h2.send_data(1, b"four", end_stream=True)
        await client.until(lambda: any(isinstance(e, h2.events.StreamReset) for e in client.events))
        assert (client.events[-1].error_code, client.data) == (1, b"")
        client.writer.close()


@pytest.mark.parametrize("size", [1, 2, 7, 1000])
def test_a_response_is_read_from_pieces_of_any_size(size: int) -> None:
    data = b"HTTP/1.1 100 Continue\r\n\r\n"
    data += b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nA: b\r\n\r\n"
    data += b"4\r\n\r\n0\r\r\nb\r\nhello world\r\n0\r\n\r\n"
    reader = ResponseReader(is_head=False)
    taken = [reader.feed(data[place : place + size]) for place in range(0, len(data), size)]
    heads = [fields for new, _ in taken for fields in new]
    assert heads == [[(b":status", b"100")], [(b":status", b"200"), (b"a", b"b")]]
    assert b"".join(body for _, body in taken) == b"\r\n0\rhello world"
    assert reader.is_complete
