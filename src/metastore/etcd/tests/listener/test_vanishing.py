"""Clients that disappear while data are on the way to them, and clients that only read slowly."""

import asyncio
import ctypes
import socket
import struct
from typing import Any

import pytest
from aiohttp import web

from metastore.base.system import _TCP_INFO
from metastore.etcd import listener
from metastore.etcd.listener import Listener
from metastore.etcd.tests.listener.fronting import address_of, no_grpc

pytestmark = pytest.mark.linux  # only Linux has filters for sockets

LIMIT_S = 20.0
SILENCE_S = 0.1
SO_ATTACH_FILTER = 26  # of Linux; missing in the module socket


def drop_all_packets(client: socket.socket) -> None:
    """From now on, the kernel drops everything that arrives for this socket, as if the machine of
    the client had lost its network."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # "return 0"
    filter_ = struct.pack("HP", 1, ctypes.addressof(program))
    client.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, filter_)


@pytest.mark.parametrize("has_vanished", [True, False])
async def test_a_client_that_acknowledges_no_data_is_disconnected_but_a_slow_reader_is_not(
    monkeypatch: pytest.MonkeyPatch, has_vanished: bool
) -> None:
    monkeypatch.setattr(listener, "UNACKNOWLEDGED_S", SILENCE_S)
    monkeypatch.setattr(listener, "UNACKNOWLEDGED_POLL_S", 0.01)
    served: list[Any] = []
    client = socket.socket()

    async def serve(request: web.BaseRequest) -> web.StreamResponse:
        served.append(request.transport)
        if has_vanished:
            drop_all_packets(client)
        response = web.StreamResponse()
        await response.prepare(request)
        while True:
            await response.write(bytes(65_536))

    def silence_s() -> float:
        """Returns the time since the last acknowledgement of the client."""
        connection = served[0].get_extra_info("socket")
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        return int(_TCP_INFO.unpack(info)[1]) / 1000

    front = Listener(["http://127.0.0.1:0"], web.Server(serve), no_grpc)
    await front.start()
    with client:
        client.connect(address_of(front))
        client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        async with asyncio.timeout(LIMIT_S):
            while not served:
                await asyncio.sleep(0)
            while has_vanished and len(front._connections):
                await asyncio.sleep(0.01)
            while not has_vanished and silence_s() < 2 * SILENCE_S:
                await asyncio.sleep(0.01)
        assert len(front._connections) == (0 if has_vanished else 1)
    await front.close()
