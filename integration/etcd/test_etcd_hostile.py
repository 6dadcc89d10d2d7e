"""Hostile input to the gateway's port, which no etcd client would send.

The gateway must answer with a clear error or close the connection. Its memory must stay limited,
and it must release everything. The node must keep working.
"""

import asyncio
import json
import os
import random
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import psutil
import pytest

from integration.etcd import raw_http2 as h2
from integration.etcd.raw_http2 import connect
from integration.etcd.services.compared_systems import stub
from integration.support.gateways import GatewayCluster, get_json
from integration.support.node_processes import ask_status
from metastore.base import system
from metastore.etcd.protocol.messages import pool, rpc
from metastore.etcd.web.paths import PATHS
from metastore.testing.waiting import eventually

STATUS_TIMEOUT_S = 20.0
MIB = 1 << 20
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
# Gives each channel its own connection. By default, channels to the same target share one.
OWN_CONNECTION = [
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
]


class Target:
    """The node and gateway under attack. `pid` is the process id of the gateway."""

    def __init__(self, cluster: GatewayCluster) -> None:
        self._cluster = cluster
        self.host = cluster.urls[1].removeprefix("http://")
        self.port = int(self.host.rpartition(":")[2])
        self.pid = cluster.gateway_pid(1)
        self._count = 0

    def memory(self) -> tuple[int, int]:
        """Returns the resident memory of the gateway and of the node in bytes."""
        return resident_bytes(self.pid), resident_bytes(self._cluster.pids[1])

    def descriptor_count(self) -> int:
        return psutil.Process(self.pid).num_fds()

    def node_status(self) -> dict[str, Any]:
        return ask_status(self._cluster.address(1, "status"), "status", timeout_ms=5000)

    def connect(self, first: bytes = b"", timeout_s: float = STATUS_TIMEOUT_S) -> socket.socket:
        return connect(self.port, first, timeout_s)

    def channel(self) -> grpc.Channel:
        return grpc.insecure_channel(self.host, OWN_CONNECTION)

    def check_well(self) -> None:
        """Checks that writes and reads work through both protocols, that the node has a leader, and
        that the gateway was not restarted.
        """
        self._count += 1
        value = b"%d" % self._count
        with self.channel() as channel:
            stub(channel, "Put")(rpc.PutRequest(key=b"well", value=value), STATUS_TIMEOUT_S)
            found = stub(channel, "Range")(rpc.RangeRequest(key=b"well"), STATUS_TIMEOUT_S)
        assert [kv.value for kv in found.kvs] == [value]
        assert get_json(self._cluster.urls[1], "/health", STATUS_TIMEOUT_S)["health"] == "true"
        assert self.node_status()["leader_id"] == 1
        assert self._cluster.gateway_pid(1) == self.pid

    def check_unburdened(self, descriptors: int) -> None:
        """Waits until the descriptors and watches of all disconnected clients are released."""
        eventually("the descriptors are free", lambda: self.descriptor_count() <= descriptors)
        eventually("the watches are gone", lambda: self.node_status()["store"]["watches"] == 0)


def fault_of(channel: grpc.Channel, path: str, data: bytes) -> tuple[str, str]:
    """Sends these bytes as a message. Returns ("CODE", text) of the error, or ("OK", "")."""
    calls = channel.stream_stream(path)(iter((data,)), timeout=STATUS_TIMEOUT_S)
    try:
        for _ in calls:
            pass
    except grpc.RpcError as error:
        return error.code().name, error.details()
    return "OK", ""


def resident_bytes(pid: int) -> int:
    if size_bytes := psutil.Process(pid).memory_info().rss:
        return size_bytes
    raise AssertionError(f"process {pid} is gone")


SEED = int(os.environ.get("METASTORE_HOSTILE_SEED", "1"))
# The allowed growth of each process in one test. With 100 MiB of events, the node needs about
# 210 MiB, because each value is in both its history and its log.
GROWTH_BYTES_MAX = 300 * MIB


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayCluster]:
    folder: Path = tmp_path_factory.mktemp("hostile")
    # The default limit of the history would compact the events of a watch that nobody reads.
    one = GatewayCluster(folder, 1, ("--sync", "never", "--auto-compact-revisions", "100000"))
    try:
        one.start_with_gateways()
        yield one
    finally:
        one.end()


@pytest.fixture
def target(cluster: GatewayCluster) -> Iterator[Target]:
    """Yields a target that is checked before and after the test: it must work, release all
    descriptors and keep its memory within limits.
    """
    found = Target(cluster)
    found.check_well()
    descriptors, memory = found.descriptor_count(), found.memory()
    yield found
    found.check_well()
    found.check_unburdened(descriptors)
    grown = [(after - before) / MIB for before, after in zip(memory, found.memory(), strict=True)]
    assert max(grown) * MIB < GROWTH_BYTES_MAX, grown


def every_method() -> list[str]:
    return [
        f"/{service}/{method.name}"
        for service in sorted({service for service, _ in PATHS})
        for method in pool.FindServiceByName(service).methods
    ]


def test_every_method_refuses_a_request_that_cannot_be_decoded(target: Target) -> None:
    with target.channel() as channel:
        for path in every_method():
            name, text = fault_of(channel, path, b"\xff\xff\xff")
            assert name == "INTERNAL", path
            assert "unmarshal" in text, path


def rubbish() -> Iterator[bytes]:
    rng = random.Random(SEED)
    yield from (b"\0", b"\x16\x03\x01\x02\x00\x01\x00", b"GET", b"POST /v3/kv/range HTTP/1.1\r\n")
    yield from (b"A" * 200_000, b"GET / HTTP/9.9\r\n\r\n", b"POST / HTTP/1.1\r\nHost: \0\r\n\r\n")
    length = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: "
    yield from (length + b"-1\r\n\r\n", length + b"9" * 40 + b"\r\n\r\n", length + b"5\r\n\r\n{")
    chunked = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    yield from (chunked + b"zz\r\n", chunked + b"f" * 30 + b"\r\n", chunked + b"5\r\nab")
    yield from (h2.PREFACE[:10], h2.PREFACE[:20], h2.PREFACE, h2.PREFACE + b"\r\n" * 100)
    yield h2.PREFACE[:18] + b"XX\r\n\r\n"
    yield h2.PREFACE + h2.frame(h2.SETTINGS, payload=b"12345")
    yield h2.PREFACE + struct.pack(">I", (1 << 24) - 1)[1:] + bytes(6)
    yield h2.GREETING + h2.frame(h2.HEADERS, h2.END_HEADERS, 1, b"\xff" * 50)
    yield h2.GREETING + h2.frame(h2.DATA, 0, 5, b"x" * 100)
    yield h2.GREETING + h2.frame(h2.CONTINUATION, h2.END_HEADERS, 1, b"")
    yield h2.GREETING + h2.frame(h2.WINDOW_UPDATE, 0, 0, struct.pack(">I", 0))
    yield h2.GREETING + h2.frame(h2.WINDOW_UPDATE, 0, 0, struct.pack(">I", (1 << 31) - 1)) * 3
    for _ in range(60):
        yield rng.randbytes(rng.randrange(1, 2000))
        yield h2.GREETING + rng.randbytes(rng.randrange(1, 2000))


def test_connections_with_invalid_data_do_not_disturb_other_clients(target: Target) -> None:
    with ExitStack() as stack:
        for data in rubbish():
            connection = stack.enter_context(closing(target.connect()))
            h2.send_as_long_as_it_takes(connection, data)
        target.check_well()  # while all these connections are open


def flood(target: Target, data: bytes, count: int) -> None:
    """Sends the data `count` times without reading, or until the gateway stops accepting data."""
    with closing(target.connect(h2.GREETING, timeout_s=2.0)) as connection:
        for _ in range(count):
            if not h2.send_as_long_as_it_takes(connection, data):
                break
        target.check_well()


def test_a_flood_of_http2_pings_and_settings_does_not_disturb_other_clients(target: Target) -> None:
    flood(target, h2.PING_FRAME * 5000, 40)
    flood(target, h2.SETTINGS_FRAME * 5000, 40)


def test_a_flood_of_immediately_reset_calls_does_not_disturb_other_clients(target: Target) -> None:
    data = b"".join(
        h2.call(stream, PUT.encode()) + h2.reset(stream) for stream in range(1, 20_001, 2)
    )
    flood(target, data, 1)


def test_a_thousand_idle_connections_do_not_disturb_other_clients(target: Target) -> None:
    system.allow_descriptors(2048)  # a shell usually allows only 1024
    with ExitStack() as stack:
        for number in range(1000):
            first = (b"", h2.GREETING, b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")[number % 3]
            stack.enter_context(closing(target.connect(first)))
        target.check_well()


def test_a_thousand_watches_on_one_stream_each_receive_an_event(target: Target) -> None:
    async def watch() -> None:
        async with grpc.aio.insecure_channel(target.host, OWN_CONNECTION) as channel:
            stream = channel.stream_stream(WATCH, None, rpc.WatchResponse.FromString)()
            for _ in range(1000):
                create = rpc.WatchCreateRequest(key=b"many")
                await stream.write(rpc.WatchRequest(create_request=create).SerializeToString())
            created = [await stream.read() for _ in range(1000)]
            assert {one.watch_id for one in created} == set(range(1000))
            data = rpc.PutRequest(key=b"many", value=b"1").SerializeToString()
            await channel.unary_unary(PUT)(data, timeout=STATUS_TIMEOUT_S)
            reported = [await stream.read() for _ in range(1000)]
            assert {one.watch_id for one in reported} == set(range(1000))
            assert {len(one.events) for one in reported} == {1}

    asyncio.run(asyncio.wait_for(watch(), 60))


def test_100_mb_of_unread_watch_events_use_limited_memory_and_are_not_lost(target: Target) -> None:
    before = target.memory()[0]
    create = {"create_request": {"key": "c2xvdw=="}}
    body = json.dumps(create).encode()
    with ExitStack() as stack:
        channel = stack.enter_context(target.channel())
        request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"slow"))
        opened = iter((request.SerializeToString(),))
        slow = channel.stream_stream(WATCH, None, rpc.WatchResponse.FromString)(opened)
        assert next(slow).created
        over_http = stack.enter_context(closing(target.connect()))
        over_http.sendall(
            b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s"
            % (len(body), body)
        )
        assert b"created" in h2.read_until(over_http, b"created")
        writer = stack.enter_context(target.channel())
        put = writer.unary_unary(PUT)
        data = rpc.PutRequest(key=b"slow", value=bytes(MIB)).SerializeToString()
        for _ in range(100):
            put(data, timeout=STATUS_TIMEOUT_S)
        target.check_well()
        assert target.memory()[0] - before < 100 * MIB  # less than one copy of the events
        count = 0
        while count < 100:  # the client reads now, and no event is lost
            response = next(slow)
            assert not response.canceled
            count += len(response.events)
        slow.cancel()


def test_slow_and_incomplete_request_bodies_do_not_disturb_other_clients(target: Target) -> None:
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 60\r\n\r\n"
    with ExitStack() as stack:
        slow = [stack.enter_context(closing(target.connect(head))) for _ in range(200)]
        for byte in b'{"key": "YQ==",':
            for connection in slow:
                connection.sendall(bytes((byte,)))
        target.check_well()


def test_the_gateway_does_not_read_requests_that_are_pipelined_after_an_open_watch(
    target: Target,
) -> None:
    body = b'{"create_request": {"key": "YQ=="}}'
    length = b"Content-Length: %d\r\n\r\n" % len(body)
    more = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n" * 2000
    with closing(target.connect(timeout_s=1.0)) as connection:
        connection.sendall(b"POST /v3/watch HTTP/1.1\r\nHost: x\r\n" + length + body)
        assert any(not h2.send_as_long_as_it_takes(connection, more) for _ in range(500))
        target.check_well()


def test_a_thousand_concurrent_puts_on_one_connection_succeed(target: Target) -> None:
    async def calls() -> None:
        async with grpc.aio.insecure_channel(target.host, OWN_CONNECTION) as channel:
            put = channel.unary_unary(PUT)
            requests = [rpc.PutRequest(key=b"c%d" % n, value=b"1") for n in range(1000)]
            await asyncio.gather(
                *(put(one.SerializeToString(), timeout=STATUS_TIMEOUT_S) for one in requests)
            )
            count = rpc.RangeRequest(key=b"c", range_end=b"d", count_only=True)
            data = await channel.unary_unary(RANGE)(count.SerializeToString())
            assert rpc.RangeResponse.FromString(data).count == 1000

    asyncio.run(calls())
