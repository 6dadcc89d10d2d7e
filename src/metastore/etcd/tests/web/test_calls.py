"""Unary calls over HTTP: messages, errors, limits, and cancellation."""

import asyncio
from typing import Any

import pytest
from aiohttp.web_protocol import RequestPayloadError

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc.call import FAILED
from metastore.etcd.grpc.limits import MESSAGE_BYTES_MAX
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import STOPPED
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.etcd.tests.web.web_serving import LIMIT_S, Fakes, Served, served
from metastore.etcd.web.incoming import BadRequest, Incoming
from metastore.etcd.web.limits import BODY_BYTES_MAX

RANGE, PUT = "/v3/kv/range", "/v3/kv/put"
KEY = '{"key":"YQ=="}'


def run(body: Any, **options: Any) -> None:
    async def main() -> None:
        async with served(**options) as one:
            await body(one)

    asyncio.run(main())


def test_a_call_is_answered_in_json_on_both_path_prefixes_for_any_content_type() -> None:
    async def body(one: Served) -> None:
        header = rpc.ResponseHeader(revision=5)
        found = mvcc.KeyValue(key=b"a", value=b"\xff")
        one.fakes.reply = rpc.RangeResponse(header=header, kvs=[found], count=1)
        for path in (RANGE, "/v3beta/kv/range"):
            answer = await one.ask(path, KEY, Content_Type="application/x-www-form-urlencoded")
            assert (answer.status, answer.headers["Content-Type"]) == (200, "application/json")
            assert answer.value == {
                "header": {"revision": "5"},
                "kvs": [{"key": "YQ==", "value": "/w=="}],
                "count": "1",
            }
        assert one.fakes.seen == [rpc.RangeRequest(key=b"a")] * 2

    run(body)


@pytest.mark.parametrize("text", ["", "  ", "null", "{}", "{} trash"])
def test_an_empty_body_is_an_empty_message(text: str) -> None:
    async def body(one: Served) -> None:
        assert (await one.ask(RANGE, text)).body == b"{}"
        assert one.fakes.seen == [rpc.RangeRequest()]

    run(body)


@pytest.mark.parametrize("text", ["{", "[]", "trash", '{"key":"YQ"}', '{"sort_order":"X"}'])
def test_an_invalid_body_is_refused_and_does_not_reach_the_service(text: str) -> None:
    async def body(one: Served) -> None:
        answer = await one.ask(RANGE, text)
        assert answer.status == 400
        value = answer.value
        assert set(value) == {"error", "code", "message"}
        assert (value["code"], value["error"]) == (3, value["message"])
        assert one.fakes.seen == []

    run(body)


# The HTTP status of each gRPC status, as in grpc-gateway.
STATUSES = {
    **{Status.INVALID_ARGUMENT: 400, Status.FAILED_PRECONDITION: 400, Status.OUT_OF_RANGE: 400},
    **{Status.UNAUTHENTICATED: 401, Status.PERMISSION_DENIED: 403, Status.NOT_FOUND: 404},
    **{Status.CANCELLED: 408, Status.ALREADY_EXISTS: 409, Status.ABORTED: 409},
    **{Status.RESOURCE_EXHAUSTED: 429, Status.UNKNOWN: 500, Status.INTERNAL: 500},
    **{Status.DATA_LOSS: 500, Status.UNIMPLEMENTED: 501, Status.UNAVAILABLE: 503},
    **{Status.DEADLINE_EXCEEDED: 504},
}


def test_an_error_has_the_http_status_of_its_code() -> None:
    async def body(one: Served) -> None:
        assert {*STATUSES, Status.OK} == set(Status)
        for code, status in STATUSES.items():
            one.fakes.fault = ApiError(code, "etcdserver: a text")
            answer = await one.ask(RANGE, KEY)
            text = "etcdserver: a text"
            assert answer.value == {"error": text, "message": text, "code": int(code)}
            assert answer.status == status

    run(body)


@pytest.mark.parametrize("kind", [RuntimeError, TimeoutError, ConnectionError])
def test_an_unexpected_exception_fails_only_its_own_call_and_returns_no_details(
    kind: type[Exception],
) -> None:
    async def body(one: Served) -> None:
        one.fakes.fault = kind("a secret of the machine")
        answer = await one.ask(RANGE, KEY)
        expected = {"error": FAILED, "message": FAILED, "code": 13}
        assert (answer.status, answer.value) == (500, expected)
        one.fakes.fault = None
        assert (await one.ask(RANGE, KEY)).status == 200

    run(body)


def test_a_message_above_the_grpc_size_limit_is_refused() -> None:
    async def body(one: Served) -> None:
        fits = "A" * (MESSAGE_BYTES_MAX // 3 * 4 - 40)
        assert (await one.ask(PUT, f'{{"key":"YQ==","value":"{fits}"}}')).status == 200
        answer = await one.ask(PUT, f'{{"key":"YQ==","value":"{fits + "A" * 100}"}}')
        size = 3 * (len(fits) + 100) // 4 + 8
        text = f"grpc: received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
        assert (answer.status, answer.value) == (429, {"error": text, "message": text, "code": 8})
        assert len(one.fakes.seen) == 1

    run(body)


def test_a_body_above_the_size_limit_is_refused_with_and_without_a_content_length() -> None:
    async def body(one: Served) -> None:
        announced = await one.connect()
        announced.send(
            b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
            % (PUT.encode(), BODY_BYTES_MAX + 1)
        )
        assert (await announced.answer()).status == 429
        in_pieces = await one.connect()
        in_pieces.begin(PUT)
        for _ in range(5):
            in_pieces.piece(b" " * (BODY_BYTES_MAX // 4))
        assert (await in_pieces.answer()).value["code"] == 8
        assert one.fakes.seen == []

    run(body)


def test_a_chunked_body_is_accepted_and_its_content_encoding_is_ignored() -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        client.begin(RANGE, Content_Encoding="gzip")
        for letter in KEY:
            client.piece(letter)
        client.piece("")
        assert (await client.answer()).status == 200
        assert one.fakes.seen == [rpc.RangeRequest(key=b"a")]

    run(body)


def test_only_large_bodies_are_refused_when_the_memory_for_bodies_is_used_up() -> None:
    async def body(one: Served) -> None:
        def sized(size: int) -> str:
            return '{"x":"' + "x" * size + '"}'

        waiting = await one.connect()
        waiting.begin(RANGE)
        waiting.piece(sized(50_000)[:-1])
        while not one.app.running_count:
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

    run(body, bodies_bytes_max=100_000)


@pytest.mark.parametrize("is_stream", [False, True])
def test_a_body_with_a_broken_chunk_is_refused(is_stream: bool) -> None:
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

    async def main() -> None:
        method = Fakes().methods()[0]
        incoming = Incoming(method, Broken(), Metrics(), print)  # type: ignore[arg-type]
        with pytest.raises(BadRequest, match="not a chunk"):
            await (incoming.messages() if is_stream else incoming.message())

    asyncio.run(main())


def test_a_disconnect_cancels_the_call_of_the_client() -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        client.request(RANGE, '{"key":"d2FpdA=="}')
        await one.fakes.is_waiting.wait()
        assert one.app.running_count == 1
        await client.close()
        await one.fakes.is_ended.wait()
        while one.app.running_count:
            await asyncio.sleep(0)

    run(body)


def test_a_stopping_server_finishes_running_calls_and_refuses_new_ones() -> None:
    async def body(one: Served) -> None:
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

    run(body)


def test_a_call_that_exceeds_the_stop_timeout_fails_with_server_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metastore.etcd.web.limits.STOP_S", 0.01)

    async def body(one: Served) -> None:
        client = await one.connect()
        client.request(RANGE, '{"key":"d2FpdA=="}')
        await one.fakes.is_waiting.wait()
        await one.app.stop()
        answer = await client.answer()
        assert (answer.status, answer.value["message"]) == (503, STOPPED)

    run(body)
