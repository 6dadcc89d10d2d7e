"""Messages to an absent peer are dropped and counted, and never treated as delivered (H1). None of
them arrives after the peer's return (H2).
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import zmq

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import details
from metastore.node.codec import decode_messages
from metastore.node.settings.values import parse_cluster_id
from metastore.node.storage.identity import IDENTITY_FILE, read_identity
from metastore.testing.waiting import eventually
from metastore.transport.limits import PEER_SEND_QUEUE_MAX
from metastore.transport.peers.peer_transport import PeerTransport

OFTEN = ("--heartbeat-ms", "10", "--election-timeout-ms", "1500")
HEARTBEATS = 100  # of the new leader; by then the old leader has connected as well


def dropped(cluster: NodeProcesses, node_id: int, peer: int, reason: str) -> int:
    counters = details(cluster, node_id).get("counters", {})
    return int(counters.get(f"peers.dropped.{peer}.{reason}", 0))


def progress(cluster: NodeProcesses, leader: int, peer: int) -> Any:
    found = details(cluster, leader).get("progress", [])
    return next((p["state"] for p in found if p["node_id"] == peer), None)


@contextmanager
def returned(cluster: NodeProcesses, node_id: int) -> Iterator[PeerTransport]:
    """Replaces an absent node, to receive what the other nodes send to it."""
    cluster_id = parse_cluster_id(cluster.folder.name)
    bind = cluster.address(node_id, "peer")
    directories = {
        member: read_identity(cluster.data_dir(member) / IDENTITY_FILE).directory_id
        for member in cluster.node_ids
    }
    context = zmq.Context.instance()
    transport = PeerTransport(cluster_id, node_id, directories[node_id], 1, bind, context)
    with closing(transport):
        transport.set_members({}, directories, ())
        transport.set_bootstrap(None)  # accepts members of any bootstrap
        yield transport


def test_a_returning_peer_receives_no_messages_of_earlier_terms(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """The node is absent for more heartbeats than a queue can hold, and the leader changes."""
    cluster = make_cluster(3, OFTEN)
    cluster.start()
    away = cluster.others(cluster.leader())[0]
    rest = cluster.others(away)
    with cluster.client(timeout_s=20) as client:
        old = cluster.leader()
        cluster.kill(away)
        client.put("while", "away")
        # This number would already fill a queue.
        eventually(
            "each heartbeat is counted with its reason",
            lambda: dropped(cluster, old, away, "not connected") >= PEER_SEND_QUEUE_MAX,
        )
        assert progress(cluster, old, away) == "probe"  # no message counted as delivered
        new = next(node_id for node_id in rest if node_id != old)
        cluster.move_leader(client, new)
        assert cluster.leader(among=rest) == new
    term = int(cluster.status(new)["term"])
    heard: list[int] = []
    with returned(cluster, away) as transport:

        def has_heard_enough() -> bool:
            for sender, payload in transport.drain(1000):
                heard.extend(message.term for message in decode_messages(payload, sender))
            return heard.count(term) >= HEARTBEATS

        eventually("enough is heard", has_heard_enough)
    assert set(heard) == {term}
