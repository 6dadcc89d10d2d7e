"""The Lease service with the real state machine, and the combination of many keep-alives."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from metastore.etcd import shared_requests
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services import lease as lease_module
from metastore.etcd.services.lease import CHOSEN_MIN, LeaseService
from metastore.etcd.tests.services.engine_link import CALLER, EngineLink, header, play
from metastore.transport.protocol import schema
from metastore.transport.protocol.schema import Op


async def requests_of(*leases: int) -> AsyncIterator[Any]:
    for lease in leases:
        yield rpc.LeaseKeepAliveRequest(ID=lease)


async def eventually(condition: Callable[[], bool]) -> None:
    while not condition():
        await asyncio.sleep(0)


def test_a_lease_is_granted_under_the_id_that_was_given() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        reply = await service.lease_grant(rpc.LeaseGrantRequest(ID=7, TTL=60), CALLER)
        assert reply == rpc.LeaseGrantResponse(header=header(1), ID=7, TTL=60)
        with pytest.raises(ApiError) as caught:
            await service.lease_grant(rpc.LeaseGrantRequest(ID=7, TTL=60), CALLER)
        assert caught.value.message == schema.LEASE_EXISTS

    play(LeaseService, body)


@pytest.mark.parametrize("ttl_s", [-3, 0, 1])
def test_a_ttl_below_the_minimum_is_increased_to_two_seconds(ttl_s: int) -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        reply = await service.lease_grant(rpc.LeaseGrantRequest(ID=7, TTL=ttl_s), CALLER)
        assert reply.TTL == 2

    play(LeaseService, body)


def test_generated_lease_ids_are_large_and_unique() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        replies = [
            await service.lease_grant(rpc.LeaseGrantRequest(TTL=60), CALLER) for _ in range(50)
        ]
        ids = {reply.ID for reply in replies}
        assert len(ids) == 50
        assert min(ids) >= CHOSEN_MIN

    play(LeaseService, body)


def test_another_id_is_chosen_when_the_first_is_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = iter((5, 5, 6))
    monkeypatch.setattr(lease_module.secrets, "randbelow", lambda _: next(drawn))

    async def body(link: EngineLink, service: LeaseService) -> None:
        for number in (5, 6):
            reply = await service.lease_grant(rpc.LeaseGrantRequest(TTL=60), CALLER)
            assert CHOSEN_MIN + number == reply.ID

    play(LeaseService, body)


def test_a_grant_with_a_generated_id_returns_the_error_for_a_too_large_ttl() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        with pytest.raises(ApiError) as caught:
            await service.lease_grant(rpc.LeaseGrantRequest(TTL=9_000_000_001), CALLER)
        assert caught.value.message == schema.LEASE_TTL_TOO_LARGE

    play(LeaseService, body)


def test_time_to_live_returns_the_ttl_and_keys_of_a_lease_and_minus_one_if_it_is_unknown() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        link.apply((Op.LEASE_GRANT, 7, 60))
        link.apply(schema.put(b"k", b"", lease=7))
        request = rpc.LeaseTimeToLiveRequest(ID=7, keys=True)
        assert await service.lease_time_to_live(request, CALLER) == rpc.LeaseTimeToLiveResponse(
            header=header(2), ID=7, TTL=60, grantedTTL=60, keys=[b"k"]
        )
        unknown = rpc.LeaseTimeToLiveRequest(ID=8)
        assert await service.lease_time_to_live(unknown, CALLER) == rpc.LeaseTimeToLiveResponse(
            header=header(2), ID=8, TTL=-1
        )

    play(LeaseService, body)


def test_leases_are_listed_and_revoked() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        for lease in (7, 8):
            link.apply((Op.LEASE_GRANT, lease, 60))
        assert await service.lease_revoke(
            rpc.LeaseRevokeRequest(ID=7), CALLER
        ) == rpc.LeaseRevokeResponse(header=header(1))
        assert await service.lease_leases(
            rpc.LeaseLeasesRequest(), CALLER
        ) == rpc.LeaseLeasesResponse(header=header(1), leases=[rpc.LeaseStatus(ID=8)])
        with pytest.raises(ApiError) as caught:
            await service.lease_revoke(rpc.LeaseRevokeRequest(ID=7), CALLER)
        assert caught.value.code is Status.NOT_FOUND

    play(LeaseService, body)


def test_every_keep_alive_is_answered_once_and_in_order() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        link.apply((Op.LEASE_GRANT, 7, 60))
        link.apply((Op.LEASE_GRANT, 8, 30))
        replies = service.lease_keep_alive(requests_of(7, 99, 8, 7, 0), CALLER)
        assert [(reply.ID, reply.TTL) async for reply in replies] == [
            (7, 60),
            (99, 0),
            (8, 30),
            (7, 60),
            (0, 0),
        ]

    play(LeaseService, body)


def test_a_keep_alive_is_answered_while_the_stream_stays_open() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        link.apply((Op.LEASE_GRANT, 7, 60))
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

    play(LeaseService, body)


def test_keep_alives_of_one_stream_are_combined_into_few_requests() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        for lease in range(1, 1001):
            link.apply((Op.LEASE_GRANT, lease, 60))
        replies = service.lease_keep_alive(requests_of(*range(1, 1001)), CALLER)
        assert [reply.ID async for reply in replies] == list(range(1, 1001))
        assert link.requests_count < 20

    play(LeaseService, body)


def test_keep_alives_of_many_streams_are_combined_into_few_requests() -> None:
    async def one(service: LeaseService, lease: int) -> int:
        async for reply in service.lease_keep_alive(requests_of(lease), CALLER):
            return int(reply.TTL)
        return -1

    async def body(link: EngineLink, service: LeaseService) -> None:
        link.apply((Op.LEASE_GRANT, 7, 60))
        assert set(await asyncio.gather(*[one(service, 7) for _ in range(500)])) == {60}
        assert link.requests_count < 20

    play(LeaseService, body)


def test_a_keep_alive_that_fails_ends_its_stream() -> None:
    async def body(link: EngineLink, service: LeaseService) -> None:
        link.failure = ApiError(Status.UNAVAILABLE, "etcdserver: request timed out")
        with pytest.raises(ApiError) as caught:
            async for _ in service.lease_keep_alive(requests_of(7, 8), CALLER):
                pass
        assert caught.value is link.failure
        link.failure = None
        replies = service.lease_keep_alive(requests_of(7), CALLER)
        assert [reply.TTL async for reply in replies] == [0]

    play(LeaseService, body)


def test_an_error_in_the_request_stream_is_raised_after_the_pending_replies() -> None:
    async def requests() -> AsyncIterator[Any]:
        yield rpc.LeaseKeepAliveRequest(ID=7)
        raise ApiError(Status.INTERNAL, "that was no message")

    async def body(link: EngineLink, service: LeaseService) -> None:
        replies = service.lease_keep_alive(requests(), CALLER)
        assert (await anext(replies)).ID == 7
        with pytest.raises(ApiError) as caught:
            await anext(replies)
        assert caught.value.code is Status.INTERNAL

    play(LeaseService, body)


def test_a_stream_reads_only_a_limited_number_of_unanswered_keep_alives(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lease_module, "UNANSWERED_MAX", 5)
    read_count = 0

    async def requests() -> AsyncIterator[Any]:
        nonlocal read_count
        while read_count < 1000:
            read_count += 1
            yield rpc.LeaseKeepAliveRequest(ID=read_count)

    async def body(link: EngineLink, service: LeaseService) -> None:
        link.together_gate = asyncio.Event()
        replies = service.lease_keep_alive(requests(), CALLER)
        first = asyncio.ensure_future(anext(replies))
        for _ in range(100):
            await asyncio.sleep(0)
        assert read_count <= 6
        link.together_gate.set()
        assert (await first).ID == 1
        assert [reply.ID async for reply in replies] == list(range(2, 1001))

    play(LeaseService, body)


def test_waiting_keep_alives_of_a_closed_stream_are_not_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lease_module, "RENEWALS_TOGETHER_MAX", 1)

    async def body(link: EngineLink, service: LeaseService) -> None:
        link.together_gate = asyncio.Event()
        replies = service.lease_keep_alive(requests_of(1, 2, 3, 4, 5), CALLER)
        first = asyncio.ensure_future(anext(replies))
        await eventually(lambda: link.requests_count == shared_requests.REQUESTS_MAX)
        first.cancel()
        await asyncio.wait([first])
        link.together_gate.set()
        last = service.lease_keep_alive(requests_of(9), CALLER)
        assert [reply.ID async for reply in last] == [9]
        assert [operation[1] for _, operation, _ in link.asked] == [1, 2, 9]

    play(LeaseService, body)
