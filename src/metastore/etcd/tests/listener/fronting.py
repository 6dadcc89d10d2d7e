"""A listener with a gRPC server and an HTTP server that describes each request, and clients."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
from aiohttp import web

from metastore.base.tls import TlsFiles
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.listener import Listener
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.grpc.grpc_serving import LIMIT_S, PUT, Echo, served

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
REQUEST = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"


class Fronted:
    def __init__(self, front: Listener, server: GrpcServer, echo: Echo, scheme: str) -> None:
        self.front = front
        self.server = server
        self.echo = echo
        self.port = address_of(front)[1]
        self.url = f"{scheme}://127.0.0.1:{self.port}"

    @property
    def target(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def until(self, condition: Any) -> None:
        async with asyncio.timeout(LIMIT_S):
            while not condition():
                await asyncio.sleep(0.005)


@asynccontextmanager
async def fronted(tls: TlsFiles | None = None, **options: Any) -> AsyncIterator[Fronted]:
    async def answer(request: web.Request) -> web.Response:
        return web.Response(text=f"{request.remote} {request.path} {len(await request.read())}")

    app = web.Application(client_max_size=64 << 20)
    app.router.add_route("*", "/{path:.*}", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    async with served() as (echo, server, _):
        scheme = "http" if tls is None else "https"
        front = Listener(
            [f"{scheme}://127.0.0.1:0"],
            runner.server,
            server.make_protocol,
            tls=tls,
            **options,
        )
        await front.start()
        yield Fronted(front, server, echo, scheme)
        await front.close()
        await runner.cleanup()


def put(value: bytes = b"") -> bytes:
    return bytes(rpc.PutRequest(key=b"k", value=value).SerializeToString())


def no_grpc(*_: object) -> asyncio.Protocol:
    raise AssertionError("this test expects no HTTP/2 connection")


async def ask_put(channel: grpc.aio.Channel, value: bytes = b"") -> int:
    """Sends a put. Returns the length of the value that the server received."""
    call = channel.unary_unary(PUT, response_deserializer=rpc.PutResponse.FromString)
    return int((await call(put(value), timeout=LIMIT_S)).header.revision)


def secure_channel(
    target: str, authority: Path, client: tuple[Path, Path] | None = None, name: str = ""
) -> grpc.aio.Channel:
    chain, key = client if client is not None else (None, None)
    credentials = grpc.ssl_channel_credentials(
        authority.read_bytes(),
        None if key is None else key.read_bytes(),
        None if chain is None else chain.read_bytes(),
    )
    named = [("grpc.ssl_target_name_override", name)] if name else []
    options = [("grpc.use_local_subchannel_pool", 1), *named]
    return grpc.aio.secure_channel(target, credentials, options)


def client_context(authority: Path, client: tuple[Path, Path] | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(authority))
    if client is not None:
        context.load_cert_chain(*client)
    return context


def address_of(front: Listener) -> tuple[str, int]:
    return "127.0.0.1", int(front.urls[0].rpartition(":")[2])
