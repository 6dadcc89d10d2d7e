"""How calls end when the client disconnects, the leader is lost, or the server stops."""

import asyncio

import grpc
import pytest

from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.grpc.grpc_serving import LIMIT_S, PUT, STREAM, WATCHING, served, status_of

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
