"""Elections: the leader, the notified clients, and what a candidate leaves behind."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.protocol.messages import election
from metastore.etcd.services.concurrency import ElectionService
from metastore.etcd.tests.services.line_link import CALLER, LineLink, cancelled, eventually, play
from metastore.transport.protocol import schema


def standing(service: ElectionService, lease: int, value: bytes = b"v") -> "asyncio.Future[Any]":
    request = election.CampaignRequest(name=b"e", lease=lease, value=value)
    return asyncio.ensure_future(service.campaign(request, CALLER))


async def leading(service: ElectionService) -> bytes:
    found = await service.leader(election.LeaderRequest(name=b"e"), CALLER)
    return bytes(found.kv.value)


def test_candidates_lead_one_after_the_other() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7), link.lease(8)
        first = await standing(service, 7, b"first")
        second = standing(service, 8, b"second")
        await eventually(lambda: len(link.watches) == 2)
        assert await leading(service) == b"first"
        await service.resign(election.ResignRequest(leader=first.leader), CALLER)
        won = await second
        assert (won.leader.key, won.leader.lease, won.leader.name) == (b"e/8", 8, b"e")
        assert await leading(service) == b"second"

    play(ElectionService, body)


def test_an_election_ignores_the_candidates_of_an_election_with_a_longer_name() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7), link.lease(8)
        link.apply(schema.put(b"e/eu/7", b"the leader of e/eu", lease=7))
        with pytest.raises(ApiError, match="election: no leader"):
            await leading(service)
        spectator = Spectator(service)
        await eventually(lambda: len(link.watches) == 1)
        link.apply(schema.put(b"e/eu/8", b"a candidate of e/eu", lease=8))
        await standing(service, 8, b"first")
        assert await leading(service) == b"first"
        await eventually(lambda: spectator.values == [b"first"])
        await spectator.close()

    play(ElectionService, body)


def test_a_repeated_campaign_with_another_value_proclaims_that_value() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7)
        first = await standing(service, 7, b"1")
        again = await standing(service, 7, b"2")
        assert again.leader == first.leader
        assert await leading(service) == b"2"

    play(ElectionService, body)


def test_a_cancelled_campaign_removes_its_candidate_from_the_queue() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7), link.lease(8)
        await standing(service, 7)
        waiting = standing(service, 8)
        await eventually(lambda: len(link.watches) == 2)
        await cancelled(waiting)
        await eventually(lambda: link.keys() == [b"e/7"])
        link.slow_txns = asyncio.Event()
        early = standing(service, 8)
        await eventually(lambda: len(link.keys()) == 2)
        await cancelled(early)
        link.slow_txns.set()
        await eventually(lambda: link.keys() == [b"e/7"])

    play(ElectionService, body)


def test_a_candidate_whose_lease_ends_is_not_elected() -> None:
    """In etcd, such a candidate would be reported as leader once the candidates before it have
    gone.
    """

    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7), link.lease(8)
        await standing(service, 7)
        waiting = standing(service, 8)
        await eventually(lambda: len(link.watches) == 2)
        link.revoke(8)
        with pytest.raises(ApiError, match="election: not leader") as caught:
            await waiting
        assert caught.value.code is Status.UNKNOWN

    play(ElectionService, body)


def test_a_leader_that_was_replaced_cannot_proclaim() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7)
        old = (await standing(service, 7)).leader
        link.apply(schema.delete_range(old.key))
        new = (await standing(service, 7, b"new")).leader
        assert new.key == old.key
        request = election.ProclaimRequest(leader=old, value=b"old")
        with pytest.raises(ApiError, match="election: not leader"):
            await service.proclaim(request, CALLER)
        await service.resign(election.ResignRequest(leader=old), CALLER)  # has no effect
        assert await leading(service) == b"new"

    play(ElectionService, body)


class Spectator:
    def __init__(self, service: ElectionService) -> None:
        self.seen: list[tuple[bytes, int]] = []
        self._responses = service.observe(election.LeaderRequest(name=b"e"), CALLER)
        self._task = asyncio.ensure_future(self._look())

    async def _look(self) -> None:
        async for response in self._responses:
            self.seen.append((response.kv.value, response.header.revision))

    @property
    def values(self) -> list[bytes]:
        return [value for value, _ in self.seen]

    async def close(self) -> None:
        await cancelled(self._task)


def test_an_observer_receives_every_leader_and_every_proclaimed_value() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7), link.lease(8)
        spectator = Spectator(service)
        await eventually(lambda: len(link.watches) == 1)
        leader = (await standing(service, 7, b"1")).leader
        await eventually(lambda: spectator.values == [b"1"])
        await service.proclaim(election.ProclaimRequest(leader=leader, value=b"2"), CALLER)
        await eventually(lambda: spectator.values == [b"1", b"2"])
        waiting = standing(service, 8, b"3")
        await service.resign(election.ResignRequest(leader=leader), CALLER)
        await waiting
        await eventually(lambda: spectator.values == [b"1", b"2", b"3"])
        link.revoke(8)
        await standing(service, 7, b"4")
        await eventually(lambda: spectator.values[3:] == [b"4"])
        revisions = [revision for _, revision in spectator.seen]
        assert revisions == sorted(revisions)
        await spectator.close()

    play(ElectionService, body)


def test_an_observer_continues_after_a_compaction() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        link.lease(7)
        await standing(service, 7, b"1")
        spectator = Spectator(service)
        await eventually(lambda: len(link.watches) == 1)
        link.watches[0].fail(WatchCompacted(9))
        await eventually(lambda: spectator.values == [b"1", b"1"])
        await spectator.close()

    play(ElectionService, body)


def test_an_observer_receives_the_error_that_ended_its_watch() -> None:
    async def body(link: LineLink, service: ElectionService) -> None:
        responses = service.observe(election.LeaderRequest(name=b"e"), CALLER)
        first = asyncio.ensure_future(anext(responses))  # type: ignore[arg-type]
        await eventually(lambda: len(link.watches) == 1)
        link.watches[0].fail(ApiError(Status.UNAVAILABLE, "etcdserver: server stopped"))
        with pytest.raises(ApiError, match="server stopped"):
            await first

    play(ElectionService, body)


def test_a_proclaim_or_resign_without_a_leader_key_is_refused() -> None:
    async def body(_link: LineLink, service: ElectionService) -> None:
        for leader, text in ((None, '"leader" field must'), (election.LeaderKey(), "key is not")):
            for call in (
                service.proclaim(election.ProclaimRequest(leader=leader), CALLER),
                service.resign(election.ResignRequest(leader=leader), CALLER),
            ):
                with pytest.raises(ApiError, match=text) as caught:
                    await call
                assert caught.value.code is Status.UNKNOWN
        with pytest.raises(ApiError, match="election: no leader"):
            await leading(service)

    play(ElectionService, body)
