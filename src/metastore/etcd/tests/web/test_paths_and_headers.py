"""Paths, methods, headers and connections of calls over HTTP."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.calls import methods
from metastore.etcd.protocol.messages import SERVICES
from metastore.etcd.tests.web.web_serving import LIMIT_S, Served, served
from metastore.etcd.web.paths import PATHS

RANGE, PUT = "/v3/kv/range", "/v3/kv/put"
KEY = '{"key":"YQ=="}'


def run(body: Any) -> None:
    async def main() -> None:
        async with served() as one:
            await body(one)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("headers", "token"),
    [
        ({"Authorization": "plain"}, "plain"),
        ({"Authorization": "Bearer plain"}, "Bearer plain"),
        ({"Grpc_Metadata_Token": "plain"}, "plain"),
        ({"Grpc_Metadata_Authorization": "plain"}, "plain"),
        ({"Authorization": "other", "Grpc_Metadata_Token": "plain"}, "plain"),
        ({"Token": "plain"}, ""),
        ({}, ""),
    ],
)
def test_the_token_is_the_unchanged_value_of_its_header(
    headers: dict[str, str], token: str
) -> None:
    async def body(one: Served) -> None:
        await one.ask(RANGE, KEY, **headers)
        (caller,) = one.fakes.callers
        assert (caller.token, caller.certificate_name) == (token, "")
        assert caller.address.startswith("127.0.0.1")

    run(body)


@pytest.mark.parametrize(
    ("path", "location"),
    [
        ("//v3/kv/range?a=b", "/v3/kv/range?a=b"),
        ("/v3//kv/./x/../range", "/v3/kv/range"),
        ("//health//", "/health/"),
        ("///other.example", "/other.example"),
    ],
)
def test_a_path_with_repeated_slashes_is_redirected(path: str, location: str) -> None:
    async def body(one: Served) -> None:
        answer = await one.ask(path, KEY)
        assert (answer.status, answer.headers["Location"]) == (301, location)

    run(body)


@pytest.mark.parametrize("verb", ["GET", "PUT", "DELETE", "HEAD"])
def test_a_call_with_another_http_method_than_post_is_refused(verb: str) -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        client.request(RANGE, KEY, verb)
        status, headers = await client.head()
        assert (status, headers["Content-Type"]) == (405, "text/plain; charset=utf-8")
        assert one.fakes.seen == []

    run(body)


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/", b"404 page not found\n"),
        ("/no/such/path", b"404 page not found\n"),
        ("/v3alpha/kv/range", b"404 page not found\n"),
        ("/v3/kv/nothing", b"Not Found\n"),
        ("/v3/kv/range/", b"Not Found\n"),
        ("/v3beta/kv", b"Not Found\n"),
    ],
)
def test_an_unknown_path_returns_404_in_plain_text(path: str, text: bytes) -> None:
    async def body(one: Served) -> None:
        for verb in ("GET", "POST"):
            answer = await one.ask(path, KEY, verb)
            kind = answer.headers["Content-Type"]
            assert (answer.status, kind) == (404, "text/plain; charset=utf-8")
            assert answer.body == text

    run(body)


def test_every_method_except_range_stream_has_an_http_path() -> None:
    class Anything:
        def __getattr__(self, name: str) -> Any:
            return None

    table = {(one.service, one.name) for one in methods((name, Anything()) for name in SERVICES)}
    assert table - set(PATHS) == {("etcdserverpb.KV", "RangeStream")}
    assert set(PATHS) <= table


def test_all_responses_have_the_cors_headers_of_etcd() -> None:
    async def body(one: Served) -> None:
        asked = await one.ask(RANGE, b"", "OPTIONS")
        assert (asked.status, asked.body) == (200, b"")
        for answer in (asked, await one.ask(RANGE, KEY), await one.get("/nothing")):
            assert answer.headers["Access-Control-Allow-Origin"] == "*"
            assert "authorization" in answer.headers["Access-Control-Allow-Headers"]
            assert "aiohttp" not in answer.headers["Server"]

    run(body)


def test_a_request_with_expect_100_continue_receives_100_continue() -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        head = "POST {} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n"
        client.send(head.format(RANGE, len(KEY)).encode())
        async with asyncio.timeout(LIMIT_S):
            assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        client.send(KEY.encode())
        assert (await client.answer()).status == 200

    run(body)


def test_a_connection_can_be_reused_after_a_refused_request() -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        for text, status in ((KEY, 200), ("trash", 400), (KEY, 200)):
            client.request(RANGE, text)
            assert (await client.answer()).status == status
        client.request("/version", b"", "GET")
        client.request(RANGE, KEY)
        assert [(await client.answer()).status for _ in range(2)] == [200, 200]

    run(body)


def test_an_http_1_0_request_is_answered_and_its_connection_is_closed() -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        client.send(f"POST {RANGE} HTTP/1.0\r\nContent-Length: 14\r\n\r\n{KEY}".encode())
        async with asyncio.timeout(LIMIT_S):
            assert (await client.reader.read()).startswith(b"HTTP/1.0 200 OK\r\n")

    run(body)


def test_a_token_of_50000_bytes_is_accepted() -> None:
    async def body(one: Served) -> None:
        await one.ask(RANGE, KEY, Authorization="t" * 50_000)
        assert len(one.fakes.callers[0].token) == 50_000

    run(body)


@pytest.mark.parametrize("path", [RANGE, "/v3/watch"])
def test_a_call_ends_when_the_time_in_its_grpc_timeout_header_is_over(path: str) -> None:
    async def body(one: Served) -> None:
        answer = await one.ask(path, '{"key":"d2FpdA=="}', Grpc_Timeout="1m")
        assert b'"context deadline exceeded"' in answer.body
        if path == RANGE:
            assert (answer.status, answer.value["code"]) == (504, 4)
        # On a busy machine, the time can end before the service begins to wait.
        if one.fakes.is_waiting.is_set() if path == RANGE else one.fakes.callers:
            await one.fakes.is_ended.wait()

    run(body)


@pytest.mark.parametrize("text", ["5", "m", "5x", "-1S", "123456789S", "1.5S", "\u0665S"])
def test_a_malformed_grpc_timeout_header_is_refused(text: str) -> None:
    async def body(one: Served) -> None:
        answer = await one.ask(RANGE, KEY, Grpc_Timeout=text)
        assert (answer.status, answer.value["code"]) == (400, 3)
        assert one.fakes.seen == []

    run(body)


def test_a_grpc_timeout_of_zero_means_no_limit() -> None:
    async def body(one: Served) -> None:
        for text in ("0S", "2H"):
            assert (await one.ask(RANGE, KEY, Grpc_Timeout=text)).status == 200

    run(body)


def test_an_invalid_http_request_logs_no_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def body(one: Served) -> None:
        client = await one.connect()
        client.send(b"POST / HTTP/9.9 trash\r\n\r\n")
        assert (await client.answer()).status == 400

    run(body)
    assert [one for one in caplog.records if one.levelname in ("WARNING", "ERROR")] == []
