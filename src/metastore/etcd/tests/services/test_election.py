"""Elections: the leader, the notified clients, and what a candidate leaves behind."""

import asyncio
from typing import Any

import pytest

from metastore.client.tests.aio_running import eventually
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.protocol.messages import election
from metastore.etcd.services.concurrency import ElectionService
from metastore.etcd.services.lock_waiters import Waiters
from metastore.etcd.tests.services.engine_client import CALLER, EngineNodeClient, cancelled
from metastore.transport.protocol import schema


@pytest.fixture
def service(node_client: EngineNodeClient) -> ElectionService:
    return ElectionService(node_client, Waiters(node_client))


def standing(service: ElectionService, lease: int, value: bytes = b"v") -> asyncio.Future[Any]:
    request = election.CampaignRequest(name=b"e", lease=lease, value=value)
    return asyncio.ensure_future(service.campaign(request, CALLER))


async def leading(service: ElectionService) -> bytes:
    found = await service.leader(election.LeaderRequest(name=b"e"), CALLER)
    return bytes(found.kv.value)


async def test_an_election_ignores_the_candidates_of_an_election_with_a_longer_name(
    node_client: EngineNodeClient, service: ElectionService
) -> None:
    node_client.lease(7), node_client.lease(8)
    node_client.apply(schema.put(b"e/eu/7", b"the leader of e/eu", lease=7))
    with pytest.raises(ApiError, match="election: no leader"):
        await leading(service)
    spectator = Spectator(service)
    await eventually(lambda: len(node_client.watches) == 1)
    node_client.apply(schema.put(b"e/eu/8", b"a candidate of e/eu", lease=8))
    await standing(service, 8, b"first")
    assert await leading(service) == b"first"
    await eventually(lambda: spectator.values == [b"first"])
    await spectator.close()


async def test_a_candidate_whose_lease_ends_is_not_elected(
    node_client: EngineNodeClient, service: ElectionService
) -> None:
    """In etcd, such a candidate would be reported as leader once the candidates before it have
    gone.
    """
    node_client.lease(7), node_client.lease(8)
    await standing(service, 7)
    waiting = standing(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.revoke(8)
    with pytest.raises(ApiError, match="election: not leader") as caught:
        await waiting
    assert caught.value.code is Status.UNKNOWN


async def test_a_proclamation_never_changes_the_lease_of_the_leader(
    node_client: EngineNodeClient, service: ElectionService
) -> None:
    node_client.lease(7), node_client.lease(8)
    leader = (await standing(service, 7)).leader
    node_client.apply(schema.put(b"e/8", b"the next candidate", lease=8))

    async def proclaim(lease: int, value: bytes) -> None:
        leader.lease = lease
        await service.proclaim(election.ProclaimRequest(leader=leader, value=value), CALLER)

    await proclaim(0, b"no lease")
    assert await leading(service) == b"no lease"
    with pytest.raises(ApiError, match="election: not leader"):
        await proclaim(8, b"another lease")
    assert await leading(service) == b"no lease"
    node_client.apply(schema.put(leader.key, b"detached from its lease"))
    for lease in (0, 7):
        with pytest.raises(ApiError, match="election: not leader"):
            await proclaim(lease, b"too late")
    assert await leading(service) == b"the next candidate"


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


async def test_an_observer_continues_after_a_compaction(
    node_client: EngineNodeClient, service: ElectionService
) -> None:
    node_client.lease(7)
    await standing(service, 7, b"1")
    spectator = Spectator(service)
    await eventually(lambda: len(node_client.watches) == 1)
    node_client.watches[0].fail(WatchCompacted(9))
    await eventually(lambda: spectator.values == [b"1", b"1"])
    await spectator.close()


async def test_an_observer_receives_the_error_that_ended_its_watch(
    node_client: EngineNodeClient, service: ElectionService
) -> None:
    responses = service.observe(election.LeaderRequest(name=b"e"), CALLER)
    first = asyncio.ensure_future(anext(responses))  # type: ignore[arg-type]
    await eventually(lambda: len(node_client.watches) == 1)
    node_client.watches[0].fail(ApiError(Status.UNAVAILABLE, "etcdserver: server stopped"))
    with pytest.raises(ApiError, match="server stopped"):
        await first
