"""Paths, methods, headers and connections of calls over HTTP."""

import asyncio

import pytest

from metastore.etcd.protocol.messages import pool
from metastore.etcd.tests.web.web_serving import LIMIT_S, Served
from metastore.etcd.web.paths import PATHS

RANGE, PUT = "/v3/kv/range", "/v3/kv/put"
KEY = '{"key":"YQ=="}'


@pytest.mark.parametrize(
    ("headers", "token"),
    [
        ({"Authorization": "plain"}, "plain"),
        ({"Authorization": "Bearer plain"}, "plain"),
        ({"Grpc_Metadata_Token": "plain"}, "plain"),
        ({"Grpc_Metadata_Authorization": "plain"}, "plain"),
        ({"Authorization": "other", "Grpc_Metadata_Token": "plain"}, "plain"),
        ({"Token": "plain"}, ""),
        ({}, ""),
    ],
)
async def test_the_token_is_the_value_of_its_header_without_the_bearer_prefix(
    one: Served, headers: dict[str, str], token: str
) -> None:
    await one.ask(RANGE, KEY, **headers)
    (caller,) = one.fakes.callers
    assert (caller.token, caller.certificate_name) == (token, "")


@pytest.mark.parametrize(
    ("path", "location"),
    [
        ("//v3/kv/range?a=b", "/v3/kv/range?a=b"),
        ("/v3//kv/./x/../range", "/v3/kv/range"),
        ("//health//", "/health/"),
        ("///other.example", "/other.example"),
    ],
)
async def test_a_path_with_repeated_slashes_is_redirected(
    one: Served, path: str, location: str
) -> None:
    answer = await one.ask(path, KEY)
    assert (answer.status, answer.headers["Location"]) == (301, location)


def test_every_method_except_range_stream_has_an_http_path() -> None:
    services = [pool.FindServiceByName(name) for name, _ in PATHS]
    table = {(one.full_name, method.name) for one in services for method in one.methods}
    assert table - set(PATHS) == {("etcdserverpb.KV", "RangeStream")}
    assert set(PATHS) <= table


async def test_all_responses_have_the_cors_headers_of_etcd(one: Served) -> None:
    asked = await one.ask(RANGE, b"", "OPTIONS")
    assert (asked.status, asked.body) == (200, b"")
    for answer in (asked, await one.ask(RANGE, KEY), await one.get("/nothing")):
        assert answer.headers["Access-Control-Allow-Origin"] == "*"
        assert "authorization" in answer.headers["Access-Control-Allow-Headers"]
        assert "aiohttp" not in answer.headers["Server"]


async def test_a_request_with_expect_100_continue_receives_100_continue(one: Served) -> None:
    client = await one.connect()
    head = "POST {} HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n"
    client.send(head.format(RANGE, len(KEY)).encode())
    async with asyncio.timeout(LIMIT_S):
        assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(KEY.encode())
    assert (await client.answer()).status == 200


async def test_a_connection_can_be_reused_after_a_refused_request(one: Served) -> None:
    client = await one.connect()
    for text, status in ((KEY, 200), ("trash", 400), (KEY, 200)):
        client.request(RANGE, text)
        assert (await client.answer()).status == status
    client.request("/version", b"", "GET")
    client.request(RANGE, KEY)
    assert [(await client.answer()).status for _ in range(2)] == [200, 200]


async def test_a_token_of_50000_bytes_is_accepted(one: Served) -> None:
    await one.ask(RANGE, KEY, Authorization="t" * 50_000)
    assert len(one.fakes.callers[0].token) == 50_000


@pytest.mark.parametrize("path", [RANGE, "/v3/watch"])
async def test_a_call_ends_when_the_time_in_its_grpc_timeout_header_is_over(
    one: Served, path: str
) -> None:
    answer = await one.ask(path, '{"key":"d2FpdA=="}', Grpc_Timeout="1m")
    assert b'"context deadline exceeded"' in answer.body
    if path == RANGE:
        assert (answer.status, answer.value["code"]) == (504, 4)
    # On a busy machine, the time can end before the service begins to wait.
    if one.fakes.is_waiting.is_set() if path == RANGE else one.fakes.callers:
        await one.fakes.is_ended.wait()


@pytest.mark.parametrize("text", ["5", "m", "5x", "-1S", "123456789S", "1.5S", "\u0665S"])
async def test_a_malformed_grpc_timeout_header_is_refused(one: Served, text: str) -> None:
    answer = await one.ask(RANGE, KEY, Grpc_Timeout=text)
    assert (answer.status, answer.value["code"]) == (400, 3)
    assert one.fakes.seen == []


async def test_a_grpc_timeout_of_zero_means_no_limit(one: Served) -> None:
    for text in ("0S", "2H"):
        assert (await one.ask(RANGE, KEY, Grpc_Timeout=text)).status == 200


async def test_an_invalid_http_request_logs_no_warning(
    one: Served, caplog: pytest.LogCaptureFixture
) -> None:
    client = await one.connect()
    client.send(b"POST / HTTP/9.9 trash\r\n\r\n")
    assert (await client.answer()).status == 400
    assert [one for one in caplog.records if one.levelname in ("WARNING", "ERROR")] == []
