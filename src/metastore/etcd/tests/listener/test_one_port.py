"""One port for gRPC and HTTP/1.1, and clients that use neither protocol."""

import asyncio
import socket
from functools import partial

import aiohttp
import grpc
import pytest

from metastore.etcd import limits as grpc_limits
from metastore.etcd import listener
from metastore.etcd.tests.grpc.grpc_serving import LIMIT_S, status_of
from metastore.etcd.tests.listener.fronting import PREFACE, REQUEST, ask_put, fronted


async def read_all(reader: asyncio.StreamReader) -> bytes:
    """Reads until the server closes or resets the connection."""
    found = b""
    try:
        async with asyncio.timeout(LIMIT_S):
            while data := await reader.read(1 << 16):
                found += data
    except ConnectionError:
        pass
    return found


async def test_grpc_and_http_are_served_on_one_port() -> None:
    async with fronted() as fronted_, grpc.aio.insecure_channel(fronted_.target) as channel:
        assert await ask_put(channel, b"four") == 4
        async with aiohttp.ClientSession() as session:
            for _ in range(3):  # on one connection
                async with session.post(f"{fronted_.url}/v3", data=bytes(3 << 20)) as reply:
                    assert await reply.text() == f"127.0.0.1 /v3 {3 << 20}"
        assert await ask_put(channel, b"four") == 4


@pytest.mark.parametrize("cut", [1, 3, 4, 15, 23])
def test_the_protocol_is_detected_although_the_first_bytes_arrive_in_pieces(cut: int) -> None:
    async def ask(first: bytes) -> bytes:
        async with fronted() as fronted_:
            reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
            writer.write(first[:cut])
            await asyncio.sleep(0.02)
            writer.write(first[cut:])
            async with asyncio.timeout(LIMIT_S):
                answer = await reader.readexactly(9)
            writer.close()
            return answer

    settings = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
    assert asyncio.run(ask(PREFACE + settings))[3] == 4  # the server's own SETTINGS
    assert asyncio.run(ask(b"P" + REQUEST[1:].replace(b"ET", b"UT", 1))) == b"HTTP/1.1 "


@pytest.mark.parametrize(
    "first", [b"\x16\x03\x01\x02\x00", b"\x00", b"get /", b"INVALID CONNECTION PREFACE"]
)
async def test_a_client_that_sends_neither_http_nor_grpc_is_disconnected(first: bytes) -> None:
    async with fronted() as fronted_:
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        writer.write(first + b"\r\n\r\n")
        assert await read_all(reader) == b""
        writer.close()
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)


@pytest.mark.parametrize("first", [b"", b"PRI * HT", REQUEST[:-2], PREFACE])
async def test_a_client_that_does_not_finish_its_first_bytes_is_disconnected(
    first: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "FIRST_BYTES_S", 0.05)
    monkeypatch.setattr(grpc_limits, "UNFINISHED_S", 0.05)
    async with fronted() as fronted_:
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        writer.write(first)
        assert await read_all(reader) == b"" or first == PREFACE  # the server sends settings
        writer.close()
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)


async def test_the_timeout_for_first_bytes_does_not_disconnect_active_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listener, "FIRST_BYTES_S", 15.0)
    monkeypatch.setattr(grpc_limits, "UNFINISHED_S", 15.0)

    async def pass_timeout() -> None:
        """Advances the loop's clock. A short real timeout would also end a slow first request."""
        loop = asyncio.get_running_loop()
        clock = loop.time
        monkeypatch.setattr(loop, "time", lambda: clock() + 16.0)
        await asyncio.sleep(0.001)  # runs after the timers that have become due

    async with fronted() as fronted_, grpc.aio.insecure_channel(fronted_.target) as channel:
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        for _ in range(2):
            await ask_put(channel)
            writer.write(REQUEST)
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
            await reader.read(100)
            # A timer that was not cancelled would end the connections now.
            await pass_timeout()
        assert len(fronted_.front._connections) == 2
        writer.close()


async def test_a_service_receives_the_real_address_of_the_client() -> None:
    async with fronted() as fronted_:
        async with grpc.aio.insecure_channel(fronted_.target) as channel:
            await ask_put(channel)
            assert len(fronted_.server._connections) == 1
        host, _, port = fronted_.echo.callers[0].address.rpartition(":")
        assert host == "127.0.0.1"
        assert int(port) not in (0, fronted_.port)
        await fronted_.until(lambda: len(fronted_.front._connections) == 0)
        assert len(fronted_.server._connections) == 0


async def test_a_warning_precedes_the_limit_of_connections(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with fronted(connections_max=5) as fronted_:
        kept = []
        for warnings_count in (0, 0, 0, 1, 1):
            kept.append(await asyncio.open_connection("127.0.0.1", fronted_.port))
            await fronted_.until(lambda: len(fronted_.front._connections) == len(kept))
            assert caplog.text.count("limit almost reached") == warnings_count
        for _, writer in kept:
            writer.close()


async def test_connections_above_the_limit_are_refused_until_others_end() -> None:
    async with fronted(connections_max=2) as fronted_:
        kept = [await asyncio.open_connection("127.0.0.1", fronted_.port) for _ in range(2)]
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        assert await read_all(reader) == b""
        assert fronted_.front.refused_count == 1
        writer.close()
        kept[0][1].close()
        await fronted_.until(lambda: len(fronted_.front._connections) == 1)
        reader, writer = await asyncio.open_connection("127.0.0.1", fronted_.port)
        writer.write(REQUEST)
        assert (await reader.readline()).startswith(b"HTTP/1.1 200")
        writer.close()
        kept[1][1].close()


@pytest.mark.linux  # only Linux has the address 127.0.0.2
async def test_one_host_cannot_lock_out_the_others_with_idle_connections() -> None:
    async with fronted(connections_max=2) as fronted_:
        connect = partial(asyncio.open_connection, "127.0.0.1", fronted_.port)
        idle = [await connect(local_addr=("127.0.0.2", 0)) for _ in range(2)]
        reader, writer = await connect()
        writer.write(REQUEST)
        assert (await reader.readline()).startswith(b"HTTP/1.1 200")
        assert await read_all(idle[1][0]) == b""
        assert len(fronted_.front._connections) == 2
        for _, each in (*idle, (reader, writer)):
            each.close()


async def test_closing_the_listener_closes_all_connections() -> None:
    async with fronted() as fronted_, grpc.aio.insecure_channel(fronted_.target) as channel:
        await ask_put(channel)
        idle = await asyncio.open_connection("127.0.0.1", fronted_.port)
        await fronted_.front.close()
        assert len(fronted_.front._connections) == 0
        assert await read_all(idle[0]) == b""
        idle[1].close()
        code, _ = await status_of(channel.unary_unary("/a/b")(b"", timeout=LIMIT_S))
        assert code == "UNAVAILABLE"


async def test_a_wildcard_address_listens_on_ipv4_and_ipv6() -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    async with fronted() as fronted_:
        port = fronted_.port
        fronted_.front.stop_listening()
        fronted_.front._listen = [f"http://*:{port}"]
        await fronted_.front.start()
        for host in ("127.0.0.1", "::1"):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(REQUEST)
            assert (await reader.readline()).startswith(b"HTTP/1.1 200")
            writer.close()


async def test_listening_on_an_address_in_use_raises_an_error() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        async with fronted() as fronted_:
            fronted_.front.stop_listening()
            fronted_.front._listen = [f"http://127.0.0.1:{taken.getsockname()[1]}"]
            with pytest.raises(OSError, match="in use"):
                await fronted_.front.start()
