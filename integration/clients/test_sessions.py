"""A write whose reply is lost is applied only once, however often the client repeats it.

Clients reach the nodes through proxies that can lose the nodes' replies, and nothing else.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.proxies import proxies
from integration.support.replicas import wait_for_same_hash, write_past_the_log
from metastore import Client, aio, ops, version
from metastore.client.results import KeyValue
from metastore.testing.proxies import Proxy
from metastore.testing.waiting import eventually


@contextmanager
def linked(
    make_cluster: Callable[..., NodeProcesses], *options: str
) -> Iterator[tuple[NodeProcesses, dict[int, Proxy]]]:
    """Yields a running cluster, and the proxy through which clients reach each node."""
    cluster = make_cluster(3, options)
    targets = {(0, node_id): cluster.ports[node_id]["client"] for node_id in cluster.node_ids}
    with proxies(targets) as made:
        by_node = {node_id: proxy for (_, node_id), proxy in made.items()}
        cluster.client_port_shown = {node_id: proxy.port for node_id, proxy in by_node.items()}
        cluster.start()
        cluster.leader()
        yield cluster, by_node
        cluster.stop()


def counter(client: Client) -> KeyValue:
    """Returns the counter. Its `version` is the number of applied puts."""
    found = client.get("counter")
    assert found is not None
    return found


def increment(client: Client, before: int) -> bool:
    """Increments a register if it contains `before`, and returns whether it did. If the request
    were applied twice, the result would be False.
    """
    put = ops.put("register", str(before + 1))
    done = client.txn(version("register") == before, [put, ops.put("counter", str(before + 1))])
    return done.succeeded


def write_with_lost_replies(
    cluster: NodeProcesses, leader: int, proxy: Proxy, write: Callable[[], object]
) -> threading.Thread:
    """Starts a write. Returns when it was applied and its reply was lost."""
    before = cluster.status(leader)["applied"]
    proxy.lose_replies()
    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    eventually(
        "the write was carried out and its answer lost",
        lambda: proxy.lost_bytes and cluster.status(leader).get("applied", 0) > before,
    )
    return writer


@pytest.mark.long
@BOTH_ENGINES
def test_a_write_whose_reply_is_lost_is_repeated_at_the_next_leader_and_applied_once(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    with (
        linked(make_cluster) as (cluster, by_node),
        cluster.client(timeout_s=60) as client,
    ):
        assert increment(client, 0)
        leader = cluster.leader()
        done: list[bool] = []
        writer = write_with_lost_replies(
            cluster, leader, by_node[leader], lambda: done.append(increment(client, 1))
        )
        cluster.kill(leader)
        cluster.leader(among=cluster.others(leader))
        writer.join(60)
        assert done == [True], "the retry must return the result of the original write"
        assert counter(client).version == 2
        by_node[leader].heal()
        cluster.start(leader)
        wait_for_same_hash(cluster, counter(client).mod_revision)


@pytest.mark.long
@BOTH_ENGINES
def test_a_session_survives_an_installed_snapshot_and_a_restart_of_all_nodes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    options = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")
    with (
        linked(make_cluster, *options) as (cluster, by_node),
        cluster.client(timeout_s=300) as client,
        Client(cluster.endpoints) as other,
    ):
        client.put("counter", "0")
        leader = cluster.leader()
        behind, third = cluster.others(leader)
        cluster.kill(behind)
        for follower in (behind, third):  # it would forward the retry
            by_node[follower].cut()
        proxy = by_node[leader]
        revisions: list[int] = []
        writer = write_with_lost_replies(
            cluster, leader, proxy, lambda: revisions.append(client.put("counter", "1").revision)
        )
        proxy.cut()  # the client must not reach the leader again yet
        applied = cluster.status(leader)["applied"]
        direct = Client(cluster.endpoint(leader), is_pinned=True)
        with direct:
            write_past_the_log(cluster, direct, applied, [leader, third])
        cluster.start(behind)
        eventually(
            "a snapshot was installed",
            lambda: "snapshot received" in cluster.logs(behind, of_this_start=True),
        )
        # The next leader has the session from a snapshot, either its own or an installed one.
        cluster.kill(*cluster.node_ids)
        cluster.start()
        cluster.leader()
        assert writer.is_alive(), "the write ended before the restart"
        for each in by_node.values():
            each.heal()
        writer.join(60)
        found = counter(other)
        assert revisions == [found.mod_revision], "the retry must return the original result"
        assert (found.value, found.version) == (b"1", 2)
        wait_for_same_hash(cluster, found.mod_revision)


def test_blocking_and_asyncio_clients_work_if_only_one_follower_is_reachable(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    with linked(make_cluster) as (cluster, by_node):
        leader = cluster.leader()
        follower, third = cluster.others(leader)
        by_node[leader].cut()
        by_node[third].cut()
        endpoint = cluster.shown(follower)
        with Client(endpoint, timeout_s=20) as client:
            for _ in range(3):
                client.put("counter", "1")
            assert counter(client).version == 3
            with client.lock("nightly"):
                pass
            assert len(client.admin.members()) == 3

        async def put_and_watch() -> int:
            async with aio.Client(endpoint, timeout_s=20) as other, other.watch("counter") as watch:
                await other.put("counter", "2")
                event = await watch.get(timeout_s=20)
                assert event is not None
                return event.item.version

        assert asyncio.run(put_and_watch()) == 4
        assert cluster.leader() == leader
