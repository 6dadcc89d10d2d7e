"""A gateway never goes back behind its own replies, although its node may be behind the leader."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from metastore.client.tests.aio_running import eventually
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd import node_connection, own_node
from metastore.etcd.calls import ApiError
from metastore.etcd.node_client import NodeClient
from metastore.etcd.tests.scripted_client import CALLER, PUT, READ, node_client_for
from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.operations import Compact
from metastore.transport.tests.protocol.statuses import status_with

LEADER, OWN = 1, 2


@pytest.fixture
def node_client(cluster: FakeCluster) -> Any:
    return node_client_for(cluster, OWN)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeCluster]:
    """A cluster whose follower has not applied the last entry."""
    monkeypatch.setattr(own_node, "LEADER_WAIT_S", 60.0)
    with closing(FakeCluster(2, LEADER)) as made:
        made[LEADER].index, made[OWN].index = 10, 9
        yield made


async def readers(node_client: NodeClient, cluster: FakeCluster) -> list[int]:
    """Sends a serializable read. Returns the nodes that have received it."""
    for node in cluster.nodes:
        node.requests.clear()
    await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL)
    return [node.node_id for node in cluster.nodes if node.requests]


@pytest.mark.parametrize("earlier", [PUT, READ], ids=["write", "read"])
async def test_the_leader_repeats_a_serializable_read_until_the_own_node_has_caught_up(
    node_client: NodeClient, cluster: FakeCluster, earlier: Any
) -> None:
    assert await readers(node_client, cluster) == [OWN]
    await node_client.execute(CALLER, earlier)
    assert await readers(node_client, cluster) == [LEADER, OWN]
    cluster[OWN].index = 10
    assert await readers(node_client, cluster) == [OWN]


async def test_the_leader_decides_about_permissions_while_the_own_node_is_behind(
    node_client: NodeClient, cluster: FakeCluster
) -> None:
    await node_client.execute(CALLER, PUT)
    cluster[LEADER].script.append(ErrorCode.PERMISSION_DENIED)
    with pytest.raises(ApiError, match="permission denied"):
        await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL)


async def test_without_a_leader_the_own_node_serves_even_a_client_that_gives_up_early(
    node_client: NodeClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(own_node, "LEADER_WAIT_S", 0.2)
    await node_client.execute(CALLER, PUT)
    cluster[LEADER].default_act = "ignore"
    impatient = asyncio.ensure_future(node_client.execute(CALLER, READ, level=ReadLevel.LOCAL))
    await eventually(lambda: impatient.done() or len(cluster[LEADER].requests) > 1)
    impatient.cancel()
    await eventually(lambda: node_client._marks.index < 10)
    assert await readers(node_client, cluster) == [OWN]


async def test_a_read_about_the_own_node_stays_there(
    node_client: NodeClient, cluster: FakeCluster
) -> None:
    await node_client.execute(CALLER, PUT)
    await node_client.execute_on_own_node(READ)
    assert [len(node.requests) for node in cluster.nodes] == [1, 1]


@pytest.mark.parametrize(("leader_id", "applied"), [(LEADER, 10), (0, 8)])
async def test_a_status_waits_for_the_own_node_if_there_is_a_leader(
    node_client: NodeClient,
    cluster: FakeCluster,
    leader_id: int,
    applied: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(node_connection, "CATCH_UP_S", 60.0)
    indexes = iter(range(8, 12))

    async def status(timeout_s: float | None) -> DetailedStatus:
        return status_with(applied=next(indexes), leader_id=leader_id, store={"revision": 2})

    await node_client.execute(CALLER, PUT)
    monkeypatch.setattr(node_client, "status", status)
    assert (await node_client.current_status()).applied == applied


async def test_the_gateway_remembers_its_compactions(
    node_client: NodeClient, cluster: FakeCluster
) -> None:
    cluster.answers[Compact] = (0, 20)
    await node_client.execute(CALLER, Compact(15, False))
    cluster.answers[Compact] = (11, "a future revision")
    with pytest.raises(ApiError):
        await node_client.execute(CALLER, Compact(99, False))
    assert node_client.compact_revision == 15
