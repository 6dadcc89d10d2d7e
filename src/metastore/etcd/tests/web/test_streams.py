"""Streams over HTTP: immediate responses, open request bodies, and invalid requests."""

import asyncio

import aiohttp
import pytest

from metastore.etcd.grpc.limits import MESSAGE_BYTES_MAX
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.web.web_serving import Served
from metastore.etcd.web.limits import BODY_BYTES_MAX

WATCH, KEEP_ALIVE, SNAPSHOT = "/v3/watch", "/v3/lease/keepalive", "/v3/maintenance/snapshot"
CREATE = '{"create_request":{"key":"YQ=="}}'
CREATED = {"created": True}


async def test_each_response_is_sent_immediately_while_the_request_body_stays_open(
    one: Served,
) -> None:
    client = await one.connect()
    client.begin(WATCH)
    client.piece(CREATE[:10])
    client.piece(CREATE[10:])
    status, headers = await client.head()
    assert (status, headers["Content-Type"]) == (200, "application/json")
    assert headers["Access-Control-Allow-Origin"] == "*"
    assert await client.chunk() == {"result": {"watch_id": "1", **CREATED}}
    client.piece(CREATE + "\n" + CREATE)
    for number in ("2", "3"):
        assert await client.chunk() == {"result": {"watch_id": number, **CREATED}}
    create = rpc.WatchCreateRequest(key=b"a")
    assert one.fakes.seen == [rpc.WatchRequest(create_request=create)] * 3


async def test_streams_of_requests_are_served_over_a_web_socket_until_it_is_closed(
    one: Served,
) -> None:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{one.port}") as session:
        async with session.ws_connect(WATCH, headers={"Authorization": "t"}) as socket:
            for number in ("1", "2"):
                await socket.send_str(CREATE)
                assert await socket.receive_json() == {"result": {"watch_id": number, **CREATED}}
        while len(one.app._running._calls):
            await asyncio.sleep(0.005)
        assert [caller.token for caller in one.fakes.callers] == ["t"]
        async with session.ws_connect(KEEP_ALIVE) as socket:
            await socket.send_str("nonsense")
            assert (await socket.receive_json())["code"] == 2
            assert (await socket.receive()).type is aiohttp.WSMsgType.CLOSE
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await session.ws_connect(WATCH, origin="http://other.example")


async def test_a_request_with_invalid_utf_8_across_two_pieces_is_accepted(one: Served) -> None:
    client = await one.connect()
    client.begin(KEEP_ALIVE)
    for piece in (b'{"ID":"7","x":"\xc3', b'\xa4\xff"}'):
        client.piece(piece)
    await client.head()
    assert (await client.chunk())["result"]["ID"] == "7"


async def test_a_stream_with_a_request_above_the_size_limit_is_refused(one: Served) -> None:
    value = "A" * (MESSAGE_BYTES_MAX // 3 * 4 + 8)
    large = f'{{"create_request":{{"key":"{value}"}}}}'
    answer = await one.ask(WATCH, large)
    assert (answer.status, answer.value["code"]) == (429, 8)
    assert one.fakes.seen == []


async def test_an_endless_request_in_a_stream_is_refused_at_the_size_limit(one: Served) -> None:
    client = await one.connect()
    client.begin(KEEP_ALIVE)
    client.piece('{"ID":"7"}{"x":"')
    await client.head()
    await client.chunk()
    for _ in range(5):
        client.piece("x" * (BODY_BYTES_MAX // 4))
    assert (await client.chunk())["error"]["grpc_code"] == 8


async def test_a_body_may_be_longer_than_the_limit_of_one_message(one: Served) -> None:
    client = await one.connect()
    client.begin(KEEP_ALIVE)
    room = " " * (BODY_BYTES_MAX // 2)
    for number in range(4):
        client.piece(room + '{"ID":"7"}')
        if not number:
            await client.head()
        assert (await client.chunk())["result"]["ID"] == "7"


async def test_an_unfinished_message_is_refused_after_a_time_but_an_idle_stream_stays_open(
    one: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.etcd.web.limits.MESSAGE_S", 0.02)
    idle = await one.connect()
    idle.begin(WATCH)
    idle.piece(CREATE + "\n")
    await idle.head()
    await idle.chunk()
    for path in ("/v3/kv/put", WATCH):
        slow = await one.connect()
        slow.begin(path)
        slow.piece("{")
        assert b"did not arrive completely" in (await slow.answer()).body
        await slow.close()
    idle.piece(CREATE)
    assert await idle.chunk() == {"result": {"watch_id": "2", **CREATED}}
