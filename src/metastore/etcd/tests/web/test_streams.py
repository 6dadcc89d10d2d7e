"""Streams over HTTP: immediate responses, open request bodies, limits, and their ends."""

import asyncio

import aiohttp
import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import STOPPED
from metastore.etcd.limits import BODY_FACTOR, message_bytes_max
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.web.web_serving import LIMIT_S, Served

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
    value = "A" * (message_bytes_max() // 3 * 4 + 8)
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
        client.piece("x" * (BODY_FACTOR * message_bytes_max() // 4))
    assert (await client.chunk())["error"]["grpc_code"] == 8


async def test_a_body_may_be_longer_than_the_limit_of_one_message(one: Served) -> None:
    client = await one.connect()
    client.begin(KEEP_ALIVE)
    room = " " * (BODY_FACTOR * message_bytes_max() // 2)
    for number in range(4):
        client.piece(room + '{"ID":"7"}')
        if not number:
            await client.head()
        assert (await client.chunk())["result"]["ID"] == "7"


async def test_an_unfinished_message_is_refused_after_a_time_but_an_idle_stream_stays_open(
    one: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.etcd.limits.MESSAGE_S", 0.02)
    idle = await one.connect()
    idle.begin(WATCH)
    idle.piece(CREATE + "\n")
    await idle.head()
    await idle.chunk()
    for path in ("/v3/kv/put", WATCH):
        slow = await one.connect()
        slow.begin(path)
        slow.piece("{")
        assert b"rest of the request" in (await slow.answer()).body
        await slow.close()
    idle.piece(CREATE)
    assert await idle.chunk() == {"result": {"watch_id": "2", **CREATED}}


async def nothing_more(one: Served) -> None:
    while len(one.app._running._calls):
        await asyncio.sleep(0)


async def test_a_watch_ends_with_the_connection_and_not_with_the_request_body(one: Served) -> None:
    client = await one.connect()
    client.request(WATCH, CREATE)
    await client.head()
    await client.chunk()
    await one.fakes.is_waiting.wait()  # its requests have ended
    assert not one.fakes.is_ended.is_set()
    await client.close()
    await one.fakes.is_ended.wait()
    await nothing_more(one)


async def test_a_disconnect_with_an_open_request_body_ends_the_watch(one: Served) -> None:
    client = await one.connect()
    client.begin(WATCH)
    client.piece(CREATE)
    await client.head()
    client.writer.transport.abort()
    await one.fakes.is_ended.wait()
    await nothing_more(one)


async def test_a_disconnect_before_a_response_is_sent_logs_no_warning(
    one: Served, caplog: pytest.LogCaptureFixture
) -> None:
    def leave() -> None:
        (connection,) = one.app._server.connections  # type: ignore[union-attr]
        connection.transport.abort()  # type: ignore[union-attr]

    one.fakes.fault_after = 1
    one.fakes.before_reply = leave
    client = await one.connect()
    client.request(SNAPSHOT)
    async with asyncio.timeout(LIMIT_S):
        assert await client.reader.read() == b""
    await nothing_more(one)
    assert [one for one in caplog.records if one.levelname in ("WARNING", "ERROR")] == []


async def test_an_error_before_the_first_answer_has_its_http_status(one: Served) -> None:
    one.fakes.fault = ApiError(Status.PERMISSION_DENIED, "etcdserver: permission denied")
    for path in (SNAPSHOT, KEEP_ALIVE):
        answer = await one.ask(path, '{"ID":"7"}' if path == KEEP_ALIVE else "")
        assert answer.status == 403
        assert answer.value == {
            "error": {
                "grpc_code": 7,
                "code": 7,
                "http_code": 403,
                "message": "etcdserver: permission denied",
                "http_status": "Forbidden",
            }
        }


async def test_an_error_after_the_first_response_is_sent_as_the_last_line(one: Served) -> None:
    one.fakes.fault = ApiError(Status.UNAVAILABLE, "etcdserver: no leader")
    one.fakes.fault_after = 2
    answer = await one.ask(SNAPSHOT)
    assert answer.status == 200
    assert answer.body.splitlines() == [
        b'{"result":{"blob":"/w=="}}',
        b'{"result":{"remaining_bytes":"1","blob":"/w=="}}',
        b'{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader",'
        b'"http_status":"Service Unavailable","code":14}}',
    ]


async def test_an_unexpected_exception_in_a_stream_is_sent_as_an_error_line_without_details(
    one: Served,
) -> None:
    one.fakes.fault = RuntimeError("a secret of the machine")
    one.fakes.fault_after = 1
    last = (await one.ask(SNAPSHOT)).body.splitlines()[-1]
    assert b'"grpc_code":13' in last
    assert b"secret" not in last


async def test_an_http_1_0_stream_is_not_chunked_and_ends_with_the_connection(one: Served) -> None:
    client = await one.connect()
    client.send(f'POST {KEEP_ALIVE} HTTP/1.0\r\nContent-Length: 10\r\n\r\n{{"ID":"7"}}'.encode())
    async with asyncio.timeout(LIMIT_S):
        head, _, rest = (await client.reader.read()).partition(b"\r\n\r\n")
    assert b"chunked" not in head
    assert rest == b'{"result":{"ID":"7","TTL":"60"}}\n'


async def test_a_server_stop_is_sent_to_open_streams_as_an_error_line(one: Served) -> None:
    client = await one.connect()
    client.begin(WATCH)
    client.piece(CREATE)
    await client.head()
    await client.chunk()
    stopping = asyncio.ensure_future(one.app.stop())
    error = (await client.chunk())["error"]
    assert (error["grpc_code"], error["message"]) == (14, STOPPED)
    client.piece("")
    await stopping
    assert one.fakes.is_ended.is_set()


async def test_a_stream_that_requires_a_leader_ends_when_the_leader_is_lost(one: Served) -> None:
    careful, other = await one.connect(), await one.connect()
    for client, header in ((careful, "true"), (other, "false")):
        client.request(WATCH, CREATE, Grpc_Metadata_Hasleader=header)
        await client.head()
        await client.chunk()
    one.app.set_leader(False)
    assert (await careful.chunk())["error"]["message"] == "etcdserver: no leader"
    refused = await one.ask(WATCH, CREATE, Grpc_Metadata_Hasleader="true")
    assert refused.status == 503
    assert len(one.app._running._calls) == 1
    assert [caller.requires_leader for caller in one.fakes.callers] == [True, False]


async def test_a_client_that_does_not_read_delays_only_its_own_stream(one: Served) -> None:
    one.fakes.fault_after = 1 << 30
    pieces: list[None] = []
    one.fakes.before_reply = lambda: pieces.append(None)
    client = await one.connect()
    client.request(SNAPSHOT)
    await client.head()
    assert (await one.ask("/v3/kv/range", "{}")).status == 200
    assert len(pieces) < 1_000  # the stream shares the loop, although it never has to wait
    assert not one.fakes.is_ended.is_set()
    client.writer.transport.abort()
    await one.fakes.is_ended.wait()  # also if the service was not running when the client left
    await nothing_more(one)
