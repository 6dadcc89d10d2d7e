"""Unary calls over HTTP: messages, errors, limits, and cancellation."""

import asyncio
from typing import Any

import pytest
from aiohttp.web_protocol import RequestPayloadError

from metastore.etcd.failures import STOPPED
from metastore.etcd.grpc.call import FAILED
from metastore.etcd.limits import BODY_FACTOR, message_bytes_max
from metastore.etcd.metrics import Metrics
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.web.web_serving import LIMIT_S, Fakes, Served
from metastore.etcd.web.incoming import BadRequest, Incoming

RANGE, PUT = "/v3/kv/range", "/v3/kv/put"
KEY = '{"key":"YQ=="}'


@pytest.mark.parametrize("kind", [RuntimeError, TimeoutError, ConnectionError])
async def test_an_unexpected_exception_fails_only_its_own_call_and_returns_no_details(
    one: Served, kind: type[Exception]
) -> None:
    one.fakes.fault = kind("a secret of the machine")
    answer = await one.ask(RANGE, KEY)
    expected = {"error": FAILED, "message": FAILED, "code": 13}
    assert (answer.status, answer.value) == (500, expected)
    one.fakes.fault = None
    assert (await one.ask(RANGE, KEY)).status == 200


async def test_a_body_above_the_size_limit_is_refused_with_and_without_a_content_length(
    one: Served,
) -> None:
    announced = await one.connect()
    announced.send(
        b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        % (PUT.encode(), BODY_FACTOR * message_bytes_max() + 1)
    )
    assert (await announced.answer()).status == 429
    in_pieces = await one.connect()
    in_pieces.begin(PUT)
    for _ in range(5):
        in_pieces.piece(b" " * (BODY_FACTOR * message_bytes_max() // 4))
    assert (await in_pieces.answer()).value["code"] == 8
    assert one.fakes.seen == []


async def test_a_chunked_body_is_accepted_and_its_content_encoding_is_ignored(one: Served) -> None:
    client = await one.connect()
    client.begin(RANGE, Content_Encoding="gzip")
    for byte in b'{"key":"YQ==","x":"\xff"}':  # invalid UTF-8 is accepted, too
        client.piece(bytes([byte]))
    client.piece("")
    assert (await client.answer()).status == 200
    assert one.fakes.seen == [rpc.RangeRequest(key=b"a")]


async def test_only_large_bodies_are_refused_when_the_memory_for_bodies_is_used_up(
    one: Served,
) -> None:
    one.app._running._bytes_free = 100_000

    def sized(size: int) -> str:
        return '{"x":"' + "x" * size + '"}'

    waiting = await one.connect()
    waiting.begin(RANGE)
    waiting.piece(sized(50_000)[:-1])
    while not len(one.app._running._calls):
        await asyncio.sleep(0)
    waiting.piece(',"key":"d2FpdA=="}')
    waiting.piece("")
    await one.fakes.is_waiting.wait()
    for path in (RANGE, "/v3/lease/keepalive"):
        client = await one.connect()
        client.begin(path)
        client.piece(sized(60_000)[:-1])
        answer = await client.answer()
        assert (answer.status, b"etcdserver: too many requests" in answer.body) == (429, True)
        assert (await one.ask(path, sized(4000))).status == 200
    one.fakes.go_on.set()
    assert (await waiting.answer()).status == 200
    for _ in range(3):  # the memory of finished requests is free again
        assert (await one.ask(RANGE, sized(60_000))).status == 200


@pytest.mark.parametrize("is_stream", [False, True])
async def test_a_body_with_a_broken_chunk_is_refused(is_stream: bool) -> None:
    """aiohttp raises this error for such a body, at least with its slower parser."""

    class Broken:
        content_length = None

        @property
        def content(self) -> Any:
            return self

        def is_eof(self) -> bool:
            return False

        async def readany(self) -> bytes:
            raise RequestPayloadError("not a chunk")

    method = Fakes().methods()[0]
    incoming = Incoming(method, Broken(), Metrics(), print, 100)  # type: ignore[arg-type]
    with pytest.raises(BadRequest, match="not a chunk"):
        await (incoming.messages() if is_stream else incoming.message())


async def test_a_stopping_server_finishes_running_calls_and_refuses_new_ones(one: Served) -> None:
    client, other = await one.connect(), await one.connect()
    client.request(RANGE, '{"key":"d2FpdA=="}')
    other.request(RANGE, KEY)
    assert (await other.answer()).status == 200
    await one.fakes.is_waiting.wait()
    stopping = asyncio.ensure_future(one.app.stop())
    other.request(RANGE, KEY)
    refused = await other.answer()
    assert (refused.status, refused.value["message"]) == (503, STOPPED)
    one.fakes.go_on.set()
    assert (await client.answer()).status == 200
    await stopping
    async with asyncio.timeout(LIMIT_S):
        assert await other.reader.read() == b""


async def test_a_call_that_exceeds_the_stop_timeout_fails_with_server_stopped(
    one: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.etcd.limits.STOP_S", 0.01)
    client = await one.connect()
    client.request(RANGE, '{"key":"d2FpdA=="}')
    await one.fakes.is_waiting.wait()
    await one.app.stop()
    answer = await client.answer()
    assert (answer.status, answer.value["message"]) == (503, STOPPED)
