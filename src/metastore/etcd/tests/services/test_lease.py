"""The Lease service with the real state machine, and the combination of many keep-alives."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from metastore.client.tests.aio_running import eventually
from metastore.etcd import batcher
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import lease as lease_module
from metastore.etcd.services.lease import CHOSEN_MIN, LeaseService
from metastore.etcd.tests.services.engine_client import CALLER, EngineNodeClient, header
from metastore.transport.protocol.operations import LeaseGrant


@pytest.fixture
def service(node_client: EngineNodeClient) -> LeaseService:
    return LeaseService(node_client)


async def requests_of(*leases: int) -> AsyncIterator[Any]:
    for lease in leases:
        yield rpc.LeaseKeepAliveRequest(ID=lease)


async def test_a_grant_without_an_id_gets_a_large_random_id(
    service: LeaseService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_module.secrets, "randbelow", lambda _: 5)
    reply = await service.lease_grant(rpc.LeaseGrantRequest(TTL=60), CALLER)
    assert reply.ID == CHOSEN_MIN + 5


async def test_a_keep_alive_is_answered_while_the_stream_stays_open(
    node_client: EngineNodeClient, service: LeaseService
) -> None:
    node_client.apply(LeaseGrant(7, 60))
    more: asyncio.Queue[int] = asyncio.Queue()
    ended = asyncio.Event()

    async def requests() -> AsyncIterator[Any]:
        try:
            while True:
                yield rpc.LeaseKeepAliveRequest(ID=await more.get())
        finally:
            ended.set()

    replies = service.lease_keep_alive(requests(), CALLER)
    for lease, ttl_s in ((7, 60), (9, 0)):
        more.put_nowait(lease)
        reply = await anext(replies)
        assert (reply.header, reply.ID, reply.TTL) == (header(1), lease, ttl_s)
    await replies.aclose()
    await ended.wait()  # a closed stream reads no more requests


async def test_keep_alives_of_many_streams_are_combined_into_few_requests(
    node_client: EngineNodeClient, service: LeaseService
) -> None:
    async def one(service: LeaseService, lease: int) -> int:
        async for reply in service.lease_keep_alive(requests_of(lease), CALLER):
            return int(reply.TTL)
        return -1

    node_client.apply(LeaseGrant(7, 60))
    assert set(await asyncio.gather(*[one(service, 7) for _ in range(500)])) == {60}
    assert node_client.requests_count < 20


async def test_a_keep_alive_that_fails_ends_its_stream(
    node_client: EngineNodeClient, service: LeaseService
) -> None:
    node_client.failure = ApiError(Status.UNAVAILABLE, "etcdserver: request timed out")
    with pytest.raises(ApiError) as caught:
        async for _ in service.lease_keep_alive(requests_of(7, 8), CALLER):
            pass
    assert caught.value is node_client.failure
    node_client.failure = None
    replies = service.lease_keep_alive(requests_of(7), CALLER)
    assert [reply.TTL async for reply in replies] == [0]


async def test_an_error_in_the_request_stream_is_raised_after_the_pending_replies(
    service: LeaseService,
) -> None:
    async def requests() -> AsyncIterator[Any]:
        yield rpc.LeaseKeepAliveRequest(ID=7)
        raise ApiError(Status.INTERNAL, "that was no message")

    replies = service.lease_keep_alive(requests(), CALLER)
    assert (await anext(replies)).ID == 7
    with pytest.raises(ApiError) as caught:
        await anext(replies)
    assert caught.value.code is Status.INTERNAL


async def test_a_stream_reads_only_a_limited_number_of_unanswered_keep_alives(
    node_client: EngineNodeClient, service: LeaseService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_module, "PENDING_MAX", 5)
    read_count = 0

    async def requests() -> AsyncIterator[Any]:
        nonlocal read_count
        while read_count < 1000:
            read_count += 1
            yield rpc.LeaseKeepAliveRequest(ID=read_count)

    node_client.together_gate = asyncio.Event()
    replies = service.lease_keep_alive(requests(), CALLER)
    first = asyncio.ensure_future(anext(replies))
    for _ in range(100):
        await asyncio.sleep(0)
    assert read_count <= 6
    node_client.together_gate.set()
    assert (await first).ID == 1
    assert [reply.ID async for reply in replies] == list(range(2, 1001))


async def test_waiting_keep_alives_of_a_closed_stream_are_not_sent(
    node_client: EngineNodeClient, service: LeaseService
) -> None:
    node_client.renewals = batcher.Batcher(node_client.execute_batch, node_client.execute, 1)
    node_client.together_gate = asyncio.Event()
    replies = service.lease_keep_alive(requests_of(1, 2, 3, 4, 5), CALLER)
    first = asyncio.ensure_future(anext(replies))
    await eventually(lambda: node_client.requests_count == batcher.REQUESTS_MAX)
    first.cancel()
    await asyncio.wait([first])
    node_client.together_gate.set()
    last = service.lease_keep_alive(requests_of(9), CALLER)
    assert [reply.ID async for reply in last] == [9]
    assert [operation.lease for _, operation, _ in node_client.asked] == [1, 2, 9]
