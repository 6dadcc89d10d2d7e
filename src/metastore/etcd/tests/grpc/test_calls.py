"""Responses, status codes and error texts that a client receives on a real connection."""

import asyncio
import logging
from typing import Any

import grpc
import pytest

from metastore.etcd.limits import message_bytes_max
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.grpc.grpc_serving import (
    LIMIT_S,
    PEER,
    PUT,
    RANGE,
    STREAM,
    WATCHING,
    served,
    status_of,
    status_of_stream,
)


def put(key: bytes, value: bytes = b"") -> bytes:
    return bytes(rpc.PutRequest(key=key, value=value).SerializeToString())


def statuses_of(path: str, *requests: bytes) -> list[tuple[str, str]]:
    async def ask() -> list[tuple[str, str]]:
        async with served() as (_, _, channel):
            call = channel.unary_unary(path)
            return [await status_of(call(data, timeout=LIMIT_S)) for data in requests]

    return asyncio.run(ask())


def test_a_bug_in_a_service_fails_only_its_own_call_and_logs_one_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with caplog.at_level(logging.ERROR, logger="metastore.etcd.grpc"):
        found = statuses_of(PUT, put(b"defect"), put(b"no reply"), put(b"k"))
    assert [code for code, _ in found] == ["INTERNAL", "INTERNAL", "OK"]
    ours = [record for record in caplog.records if record.name == "metastore.etcd.grpc"]
    assert [record.__dict__["method"] for record in ours] == [PUT, PUT]


async def test_a_call_that_needs_no_task_ends_like_the_others() -> None:
    async with served() as (echo, server, channel):
        call = channel.unary_unary(RANGE, response_deserializer=rpc.RangeResponse.FromString)

        async def outcome_of(key: bytes) -> Any:
            request = rpc.RangeRequest(key=key).SerializeToString()
            return (await status_of(call(request, timeout=LIMIT_S)))[0]

        assert await outcome_of(b"start") == "OK"
        assert await outcome_of(b"start and fail") == "NOT_FOUND"
        assert await outcome_of(b"start defect") == "INTERNAL"
        late = asyncio.ensure_future(outcome_of(b"start late"))
        await echo.begun.wait()
        assert len(server._running._calls) == 1
        assert not echo.unanswered[0].has_ended()
        echo.unanswered[0].answer(rpc.RangeResponse())
        assert await late == "OK"
        echo.unanswered[0].answer(rpc.RangeResponse())  # has no effect after the end
        assert (len(server._running._calls), echo.unanswered[0].has_ended()) == (0, True)


async def test_an_unexpected_exception_ends_a_response_stream_with_status_internal() -> None:
    async with served() as (_, _, channel):
        request = rpc.RangeRequest(key=b"defect", limit=2).SerializeToString()
        call = channel.unary_stream(STREAM)(request, timeout=LIMIT_S)
        assert await call.read() is not None
        assert await call.read() is not None
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.read()
        assert caught.value.code() is grpc.StatusCode.INTERNAL


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Nope", "unknown method Nope for service etcdserverpb.KV"),
        ("/no.Service/Nope", "unknown service no.Service"),
        ("/a/b/c", "unknown service a/b"),
        ("/plain", 'malformed method name: "/plain"'),
    ],
)
def test_an_unknown_method_returns_unimplemented_with_the_etcd_message(
    path: str, text: str
) -> None:
    assert statuses_of(path, b"anything") == [("UNIMPLEMENTED", text)]


def test_a_call_without_a_request_message_fails_with_eof() -> None:
    async def ask(path: str) -> tuple[str, str]:
        async with served() as (_, _, channel):
            return await status_of_stream(channel, path)

    assert asyncio.run(ask(PUT)) == ("UNKNOWN", "EOF")
    assert asyncio.run(ask(STREAM)) == ("UNKNOWN", "EOF")


@pytest.mark.parametrize("size", [message_bytes_max() + 1, 10 << 20])
def test_a_too_large_request_is_refused_with_the_etcd_message(size: int) -> None:
    text = f"grpc: received message larger than max ({size} vs. 2097152)"
    assert statuses_of(PUT, bytes(size), put(b"k")) == [("RESOURCE_EXHAUSTED", text), ("OK", "")]


def test_a_request_of_the_maximum_size_is_accepted() -> None:
    overhead = len(put(b"k", bytes(1 << 20))) - (1 << 20)
    data = put(b"k", bytes(message_bytes_max() - overhead))
    assert len(data) == message_bytes_max()
    assert statuses_of(PUT, data) == [("OK", "")]


async def test_a_call_with_a_response_stream_accepts_a_request_larger_than_the_window() -> None:
    async with served() as (_, _, channel):
        request = rpc.RangeRequest(key=bytes(1 << 20), limit=2).SerializeToString()
        call = channel.unary_stream(STREAM)(request, timeout=LIMIT_S)
        assert len([response async for response in call]) == 2


async def test_a_response_can_be_larger_than_the_request_size_limit() -> None:
    async with served() as (_, _, channel):
        request = rpc.RangeRequest(key=b"k", limit=20 << 20).SerializeToString()
        assert len(await channel.unary_unary(RANGE)(request, timeout=LIMIT_S)) > 20 << 20


def test_an_undecodable_request_returns_internal() -> None:
    found = statuses_of(RANGE, b"\x0a\x05ab", b"\x00\x00", b"")
    text = "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data"
    assert found == [("INTERNAL", text), ("INTERNAL", text), ("OK", "")]


def test_an_undecodable_message_in_a_request_stream_ends_the_call() -> None:
    async def ask() -> tuple[str, str]:
        async with served() as (_, _, channel):
            good = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(watch_id=7))
            return await status_of_stream(
                channel, WATCHING, good.SerializeToString(), b"\x0a\x05ab"
            )

    status, text = asyncio.run(ask())
    assert status == "INTERNAL"
    assert text.startswith("grpc: failed to unmarshal the received message ")


async def test_a_service_receives_the_token_address_and_certificate_name_of_its_caller() -> None:
    async with served() as (echo, _, channel):
        call = channel.unary_unary(PUT)
        for metadata in (
            (),
            (("token", "one"), ("authorization", "two"), ("hasleader", "true")),
            (("authorization", "two"), ("client-api-version", "3.5.1")),
            (("hasleader", "false"),),
        ):
            await call(put(b"k"), timeout=LIMIT_S, metadata=metadata)
        found = [(caller.token, caller.requires_leader) for caller in echo.callers]
        assert found == [("", False), ("one", True), ("two", False), ("", False)]
        assert {(c.address, c.certificate_name) for c in echo.callers} == {
            (PEER.address, PEER.certificate_name)
        }


@pytest.mark.parametrize(("sent", "token"), [("Bearer one", "one"), ("Bearer ", "Bearer ")])
async def test_the_bearer_prefix_is_removed_only_before_a_token(sent: str, token: str) -> None:
    async with served() as (echo, _, channel):
        await channel.unary_unary(PUT)(put(b"k"), timeout=LIMIT_S, metadata=(("token", sent),))
        assert echo.callers[0].token == token


async def test_a_token_of_30000_bytes_is_accepted() -> None:
    async with served() as (echo, _, channel):
        token = "t" * 30_000
        await channel.unary_unary(PUT)(put(b"k"), timeout=LIMIT_S, metadata=(("token", token),))
        assert echo.callers[0].token == token


async def test_a_call_above_the_limit_of_running_calls_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metastore.etcd.grpc.running.CALLS_MAX", 1)
    async with served() as (echo, _, channel):
        call = channel.unary_unary(PUT)
        first = call(put(b"wait"), timeout=LIMIT_S)
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        found = await status_of(call(put(b"k"), timeout=LIMIT_S))
        assert found == ("RESOURCE_EXHAUSTED", "etcdserver: too many requests")
        first.cancel()


async def test_only_large_requests_are_refused_when_the_memory_for_requests_is_used_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("metastore.etcd.limits.REQUEST_BYTES_MAX", 10_000)
    async with served() as (echo, _, channel):
        call = channel.unary_unary(PUT)
        first = call(put(b"wait", bytes(6000)), timeout=LIMIT_S)
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        found = await status_of(call(put(b"k", bytes(5000)), timeout=LIMIT_S))
        assert found == ("RESOURCE_EXHAUSTED", "etcdserver: too many requests")
        assert await status_of(call(put(b"k", bytes(4000)), timeout=LIMIT_S)) == ("OK", "")
        first.cancel()
        await asyncio.wait_for(echo.finished.wait(), LIMIT_S)
        for _ in range(3):  # the memory of finished requests is free again
            found = await status_of(call(put(b"k", bytes(5000)), timeout=LIMIT_S))
            assert found == ("OK", "")


WAIT = rpc.PutRequest(key=b"wait").SerializeToString()
QUICK = rpc.PutRequest(key=b"k").SerializeToString()
STOPPED = ("UNAVAILABLE", "etcdserver: server stopped")
NO_LEADER = ("UNAVAILABLE", "etcdserver: no leader")


async def test_a_cancelled_call_cancels_its_service_method() -> None:
    async with served() as (echo, server, channel):
        call = channel.unary_unary(PUT)(WAIT, timeout=LIMIT_S)
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        assert len(server._running._calls) == 1
        call.cancel()
        await asyncio.wait_for(echo.finished.wait(), LIMIT_S)
        assert echo.ended == ["put"]


async def test_a_stream_cancelled_by_its_client_ends_its_service_method() -> None:
    async with served() as (echo, _, channel):
        call = channel.stream_stream(WATCHING)()
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        call.cancel()
        await asyncio.wait_for(echo.finished.wait(), LIMIT_S)
        assert echo.ended == ["watch"]


async def test_a_server_stop_ends_streams_immediately_with_status_unavailable() -> None:
    async with served() as (echo, server, channel):
        call = channel.stream_stream(WATCHING)()
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        await asyncio.wait_for(server.stop(LIMIT_S), LIMIT_S / 2)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.read()
        assert (caught.value.code().name, caught.value.details()) == STOPPED
        assert echo.ended == ["watch"]


async def test_a_server_stop_ends_unary_calls_after_the_grace_period() -> None:
    async with served() as (echo, server, channel):
        call = channel.unary_unary(PUT)(WAIT, timeout=LIMIT_S)
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        stopping = asyncio.ensure_future(server.stop(0.1))
        assert await status_of(call) == STOPPED
        await asyncio.wait_for(stopping, LIMIT_S)
        assert len(server._running._calls) == 0


async def test_a_call_that_requires_a_leader_fails_while_there_is_none() -> None:
    async with served() as (echo, server, channel):
        asked = (("hasleader", "true"),)
        request = rpc.RangeRequest(key=b"wait").SerializeToString()
        stream = channel.unary_stream(STREAM)(request, metadata=asked)
        reading = asyncio.ensure_future(status_of(stream.read()))
        await asyncio.wait_for(echo.begun.wait(), LIMIT_S)
        server.set_leader(False)
        assert await reading == NO_LEADER
        put = channel.unary_unary(PUT)
        assert await status_of(put(QUICK, timeout=LIMIT_S, metadata=asked)) == NO_LEADER
        assert await status_of(put(QUICK, timeout=LIMIT_S)) == ("OK", "")
        server.set_leader(True)
        assert await status_of(put(QUICK, timeout=LIMIT_S, metadata=asked)) == ("OK", "")


async def test_only_the_messages_of_a_stream_have_a_limited_expansion() -> None:
    options = {"compression": grpc.Compression.Gzip, "timeout": LIMIT_S}
    async with served() as (_, _, channel):
        call = channel.unary_unary(PUT)(put(b"k", bytes(100_000)), **options)
        assert await status_of(call) == ("OK", "")
        for size, code in ((500, "OK"), (100_000, "RESOURCE_EXHAUSTED")):
            request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=bytes(size)))
            stream = channel.stream_stream(WATCHING)(iter([request.SerializeToString()]), **options)
            assert (await status_of(stream.read()))[0] == code
