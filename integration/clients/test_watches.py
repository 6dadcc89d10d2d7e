"""Five hundred watchers on three nodes, while nodes are killed and paused and history is compacted.

Each watcher must receive every matching revision once, in order and complete, or the error that the
revision was compacted. METASTORE_WATCH_WRITES sets the number of written revisions, and
METASTORE_WATCH_SEED their content.
"""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.proxies import proxies
from integration.support.replicas import at_node, details, paused, wait_for_same_hash
from integration.support.workloads.watch_readers import KEYS, KEYS_END, Reader, Written
from metastore import Client, Compacted
from metastore.testing.proxies import Proxy
from metastore.testing.waiting import eventually

WRITES = int(os.environ.get("METASTORE_WATCH_WRITES", "400"))
SEED = int(os.environ.get("METASTORE_WATCH_SEED", "1"))
WATCHERS = 500
CLIENTS_PER_NODE = 2
OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")

pytestmark = pytest.mark.timeout(400 + WRITES // 10)


@contextmanager
def watchers(cluster: NodeProcesses, seed: int) -> Iterator[list[Reader]]:
    """Opens watchers over several connections to each node. A tenth of them read slowly: they start
    only after all writes. A client switches to another node if its own node fails.
    """
    rng = random.Random(seed)
    with ExitStack() as stack:
        clients = []
        for node_id in cluster.node_ids * CLIENTS_PER_NODE:
            order = [node_id, *cluster.others(node_id)]
            endpoints = [cluster.endpoint(each) for each in order]
            clients.append(stack.enter_context(Client(endpoints, timeout_s=20)))
        yield [
            Reader.drawn(clients[number % len(clients)], rng, is_slow=number % 10 == 0)
            for number in range(WATCHERS)
        ]


def write_past_the_log(cluster: NodeProcesses, written: Written, client: Client, of: int) -> None:
    """Writes until the leader's log no longer contains the entries that the isolated node `of`
    needs.
    """
    leader = cluster.leader(among=cluster.others(of))
    last = details(cluster, leader)["log"]["last_index"]

    def is_gone() -> bool:
        written.write(client, 20)
        return bool(details(cluster, leader).get("log", {}).get("first_index", 0) > last)

    eventually("the leader's log no longer holds what that node needs", is_gone)


@contextmanager
def cuttable(
    make_cluster: Callable[..., NodeProcesses],
) -> Iterator[tuple[NodeProcesses, dict[tuple[int, int], Proxy]]]:
    """Yields a running cluster and the links between its nodes."""
    cluster = make_cluster(3, OPTIONS)
    peers = [(near, far) for near in cluster.node_ids for far in cluster.others(near)]
    with proxies({(near, far): cluster.ports[far]["peer"] for near, far in peers}) as network:
        cluster.peer_port_seen_by = {pair: proxy.port for pair, proxy in network.items()}
        cluster.start()
        cluster.leader()
        yield cluster, network
        cluster.stop()


@pytest.mark.long
@BOTH_ENGINES
def test_every_watch_receives_each_revision_once_and_in_order_during_node_failures(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """One node is killed and restarted. Another node, which serves watchers, is isolated until it
    needs a snapshot.
    """
    written = Written(SEED)
    with (
        cuttable(make_cluster) as (cluster, network),
        cluster.client(timeout_s=20) as client,
        watchers(cluster, SEED) as readers,
    ):
        killed, cut_off = cluster.others(cluster.leader())
        quick = [reader for reader in readers if not reader.is_slow]
        written.write(client, WRITES // 4)
        for reader in quick:
            reader.read(written)

        cluster.kill(killed)
        written.write(client, WRITES // 4)
        for reader in quick[:: 1 + len(quick) // 50]:
            reader.read(written)
        cluster.start(killed)
        cluster.leader()

        around = [proxy for pair, proxy in network.items() if cut_off in pair]
        for proxy in around:
            proxy.cut()
        write_past_the_log(cluster, written, client, cut_off)
        for proxy in around:
            proxy.heal()
        eventually(
            "it got a snapshot",
            lambda: "snapshot received" in cluster.logs(cut_off, of_this_start=True),
        )
        written.write(client, WRITES // 4)
        written.touch_everything(client)
        for reader in readers:
            reader.read(written)
            reader.check(written)
        assert not any(reader.compacted for reader in readers)


@pytest.mark.long
def test_only_slow_watches_miss_revisions_and_they_receive_the_compacted_revision(
    cluster: NodeProcesses,
) -> None:
    written = Written(SEED)
    with cluster.client(timeout_s=20) as client, watchers(cluster, SEED) as readers:
        for _ in range(3):
            written.write(client, 40)
            for reader in readers:
                if not reader.is_slow:
                    reader.read(written)
        # Compacts at a revision that deletes a key. etcd once lost the deletion in this case.
        written.put_all(client, KEYS)
        deleted = written.delete(client, KEYS[3])
        client.admin.compact(deleted.revision, physical=True)
        written.write(client, 40)
        written.touch_everything(client)
        for reader in readers:
            reader.read(written)
        for reader in readers:
            reader.check(written)
        assert not any(reader.compacted for reader in readers if not reader.is_slow)
        # A slow watch misses nothing if few revisions match its range.
        slow = {reader.compacted for reader in readers if reader.is_slow}
        assert slow - {0} == {deleted.revision}


@pytest.mark.long
@BOTH_ENGINES
def test_a_watch_can_start_at_any_uncompacted_revision_on_every_node(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """This includes the compacted revision itself, even if it is a deletion. The same must hold
    after a restart.
    """
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    written = Written(SEED)
    sleeping, *_ = cluster.others(cluster.leader())
    with cluster.client(timeout_s=20) as client:
        written.write(client, 30)
        written.put_all(client, KEYS)
        with paused(cluster, sleeping):
            deleted = written.delete(client, KEYS[5]).revision
            client.admin.compact(deleted, physical=True)
            write_past_the_log(cluster, written, client, sleeping)
            written.touch_everything(client)
        wait_for_same_hash(cluster, written.revision)
        for node_id in cluster.node_ids:
            check_history(cluster, node_id, written, deleted)
        cluster.kill(*cluster.node_ids)
        cluster.start()
        cluster.leader()
        wait_for_same_hash(cluster, written.revision)
        for node_id in cluster.node_ids:
            check_history(cluster, node_id, written, deleted)


def check_history(cluster: NodeProcesses, node_id: int, written: Written, oldest: int) -> None:
    with at_node(cluster, node_id) as client:
        for start in range(oldest, written.revision + 1, 7):
            for exclude in ((), ("put",), ("delete",)):
                reader = Reader.open(client, start_revision=start, exclude=exclude)
                reader.read(written)
                reader.check(written)
                reader.watch.close()
        with Reader.open(client, KEYS[5], "", start_revision=oldest).watch as watch:
            first = watch.get(20)
            assert first is not None
            assert (first.kind, first.item.mod_revision) == ("delete", oldest)
        # For the compacted revision itself, the previous value may be missing. For later revisions
        # it must exist.
        reader = Reader.open(client, start_revision=oldest + 1, with_previous=True)
        reader.read(written)
        reader.check(written)
        with pytest.raises(Compacted) as caught:
            Reader.open(client, start_revision=oldest - 1).watch.get(20)
        assert caught.value.revision == oldest
        with client.watch(KEYS[0], KEYS_END, start_revision=oldest, progress=True) as watch:
            watch.ask_progress()
            assert any(not r.events and r.revision >= written.revision for r in watch.revisions())
