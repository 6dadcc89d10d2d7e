"""Clients that disconnect while the server does not read from their connection."""

import asyncio
from typing import Any

import pytest
from aiohttp import web

from metastore.base import system
from metastore.etcd import listener
from metastore.etcd.listener import Listener
from metastore.etcd.tests.listener.fronting import address_of, no_grpc

LIMIT_S = 20.0
REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


class Waiting:
    """An HTTP server that never responds."""

    def __init__(self) -> None:
        self.begun = asyncio.Event()
        self.cancelled = asyncio.Event()

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        self.begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()
        raise RuntimeError("it waits for ever")


def with_a_client_that_is_not_read(body: Any) -> None:
    async def main() -> None:
        waiting = Waiting()
        server = web.Server(waiting.serve, handler_cancellation=True)
        front = Listener(["http://127.0.0.1:0"], server, no_grpc)
        await front.start()
        try:
            async with asyncio.timeout(LIMIT_S):
                _, writer = await asyncio.open_connection(*address_of(front))
                writer.write(REQUEST * 5000)
                await waiting.begun.wait()
                await body(waiting, front, writer)
                writer.transport.abort()
        finally:
            await front.close()
            await server.shutdown(0)

    asyncio.run(main())


@pytest.mark.parametrize("how", ["close", "reset"])
def test_a_disconnect_cancels_the_waiting_call_although_more_requests_are_unread(
    monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(listener, "LEFT_POLL_S", 0.01)

    async def leave(waiting: Waiting, front: Listener, writer: asyncio.StreamWriter) -> None:
        if how == "reset":
            writer.transport.abort()
        else:
            await writer.drain()
            writer.close()
        await waiting.cancelled.wait()
        while len(front._connections):
            await asyncio.sleep(0.005)

    with_a_client_that_is_not_read(leave)


def test_a_request_continues_while_its_client_stays_connected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener, "LEFT_POLL_S", 0.001)

    has_left = system.has_peer_closed

    async def stay(waiting: Waiting, front: Listener, writer: asyncio.StreamWriter) -> None:
        looks = 0

        def look(connection: Any) -> bool:
            nonlocal looks
            looks += 1
            return has_left(connection)

        monkeypatch.setattr(system, "has_peer_closed", look)
        while looks < 5:
            await asyncio.sleep(0.005)
        assert not waiting.cancelled.is_set()
        assert len(front._connections) == 1

    with_a_client_that_is_not_read(stay)
