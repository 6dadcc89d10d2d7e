"""Proxies forward data, can be cut, can lose replies, and wait for slow readers."""

import select
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from metastore.testing.ports import LOOPBACK
from metastore.testing.proxies import CHUNK_BYTES, Proxy, end_of_first_message
from metastore.testing.waiting import eventually

type Ends = tuple[socket.socket, socket.socket]


@pytest.fixture
def target() -> Iterator[socket.socket]:
    with closing(socket.create_server((LOOPBACK, 0))) as server:
        server.settimeout(10)
        yield server


@pytest.fixture
def proxy(target: socket.socket) -> Iterator[Proxy]:
    with closing(Proxy(target.getsockname()[1])) as one:
        yield one


@pytest.fixture
def sockets() -> Iterator[list[socket.socket]]:
    opened: list[socket.socket] = []
    yield opened
    for one in opened:
        one.close()


def connect(proxy: Proxy, target: socket.socket, sockets: list[socket.socket]) -> Ends:
    near = socket.create_connection((LOOPBACK, proxy.port), 10)
    far, _ = target.accept()
    far.settimeout(10)
    sockets += [near, far]
    return near, far


def is_over(one: socket.socket) -> bool:
    try:
        return one.recv(1) == b""
    except ConnectionResetError:
        return True


def test_a_cut_proxy_closes_its_connections_and_refuses_new_ones_until_restored(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    near, far = connect(proxy, target, sockets)
    proxy.cut()
    assert is_over(near)
    assert is_over(far)
    with closing(socket.create_connection((LOOPBACK, proxy.port), 10)) as refused:
        assert is_over(refused)
    proxy.heal()
    near, far = connect(proxy, target, sockets)
    near.sendall(b"again")
    assert far.recv(100) == b"again"


def test_a_proxy_with_a_packet_limit_forwards_only_small_packets_until_restored(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    near, far = connect(proxy, target, sockets)
    proxy.limit_packets(len(b"small"))
    near.sendall(b"small")
    assert far.recv(100) == b"small"
    near.sendall(b"larger")
    assert is_over(far)
    proxy.heal()
    near, far = connect(proxy, target, sockets)
    near.sendall(b"larger")
    assert far.recv(100) == b"larger"


def test_a_proxy_that_loses_replies_forwards_requests_and_closes_the_connection_when_restored(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    near, far = connect(proxy, target, sockets)
    proxy.lose_replies()
    near.sendall(b"question")
    assert far.recv(100) == b"question"
    far.sendall(b"answer")
    eventually("the answer is lost", lambda: proxy.lost_bytes == len(b"answer"), 10)
    proxy.heal()
    assert is_over(near), "a connection that has lost data must be closed"


def test_a_new_connection_through_a_proxy_that_loses_replies_gets_the_first_message(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    proxy.lose_replies()
    near, far = connect(proxy, target, sockets)
    command, part, long_end = b"\x04\x02ab", b"\x01\x01c", b"\x02" + bytes(7) + b"\x03def"
    opening = bytes(64) + command + part + long_end
    for position in range(len(opening)):
        assert end_of_first_message(opening[:position]) is None
    far.sendall(opening[:70])
    received = bytearray(near.recv(100))
    far.sendall(opening[70:] + b"reply")
    while len(received) < len(opening):
        received += near.recv(100)
    far.sendall(b"another")
    eventually("the replies are lost", lambda: proxy.lost_bytes == len(b"replyanother"), 10)
    assert received == opening


def test_a_proxy_closes_a_connection_if_no_process_listens_at_its_target() -> None:
    with closing(socket.create_server((LOOPBACK, 0))) as gone:
        port = gone.getsockname()[1]
    with (
        closing(Proxy(port)) as proxy,
        closing(socket.create_connection((LOOPBACK, proxy.port), 10)) as near,
    ):
        assert is_over(near)


def test_a_reader_that_does_not_read_delays_only_its_own_connection_and_loses_no_data(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    near, far = connect(proxy, target, sockets)
    near.setblocking(False)
    sent = 0
    chunk = bytes(range(256)) * (CHUNK_BYTES // 256)

    def is_held_up() -> bool:
        nonlocal sent
        try:
            while True:
                sent += near.send(chunk[sent % len(chunk) :])
        except BlockingIOError:
            return sent > 0 and not is_writable(near)

    eventually("the writer is held up", is_held_up, 20)
    other_near, other_far = connect(proxy, target, sockets)
    other_near.sendall(b"meanwhile")
    assert other_far.recv(100) == b"meanwhile"
    received = bytearray()
    while len(received) < sent:
        received += far.recv(CHUNK_BYTES)
    assert received == (chunk * (sent // len(chunk) + 1))[:sent]
    near.setblocking(True)
    near.sendall(b"the end")
    assert far.recv(100) == b"the end"


def is_writable(one: socket.socket) -> bool:
    poller = select.poll()
    poller.register(one, select.POLLOUT)
    return bool(poller.poll(200))


def test_closing_a_proxy_closes_its_connections_and_can_be_repeated(
    proxy: Proxy, target: socket.socket, sockets: list[socket.socket]
) -> None:
    near, _ = connect(proxy, target, sockets)
    proxy.close()
    assert is_over(near)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((LOOPBACK, proxy.port), 10)
    proxy.close()
