"""Valid messages from a non-member, from a former member, and from a faulty member (H8).

Nodes ignore the first two. Nodes trust the messages of members, because Raft tolerates members that
stop but not members that send false messages. The tests show which false messages a cluster
survives.
"""

import functools
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import zmq
from node_processes import NodeProcesses, eventually
from replicas import bootstrap_of, details

from metastore.node.codec import encode_messages
from metastore.node.raft.messages import AppendEntriesReply, Heartbeat, RequestVote
from metastore.node.settings.values import parse_cluster_id
from metastore.transport.peers.peer_transport import PeerTransport

HUGE = 1 << 40
BEARABLE = 1 << 31  # a term below voting_rules.TERM_LEAP_MAX


@contextmanager
def speaker(
    cluster: NodeProcesses, node_id: int, directory_id: int, bind: str = "tcp://127.0.0.1:*"
) -> Iterator[PeerTransport]:
    """Opens a transport that claims to be `node_id`, connects to all running nodes and uses the
    protocol of nodes.
    """
    cluster_id = parse_cluster_id(cluster.folder.name)
    context = zmq.Context.instance()
    with closing(PeerTransport(cluster_id, node_id, directory_id, 99, bind, context)) as transport:
        running = list(cluster.pids)
        places = {other: [cluster.address(other, "peer")] for other in running if other != node_id}
        transport.set_members(places, dict.fromkeys(places, 0), ())
        transport.set_bootstrap(bootstrap_of(cluster, next(iter(places))))
        yield transport


def send_to(
    transport: PeerTransport, node_id: int, own_id: int, term: int, commit_index: int
) -> None:
    """Sends all kinds of messages that could change the state of a node."""
    message = (
        Heartbeat(to=node_id, sender=own_id, term=term, commit_index=commit_index),
        AppendEntriesReply(to=node_id, sender=own_id, term=term, index=1 << 30),
        RequestVote(
            to=node_id,
            sender=own_id,
            term=term,
            last_log_index=1 << 30,
            last_log_term=term,
            forced=True,
        ),
    )
    eventually(
        f"node {own_id} speaks to {node_id}",
        lambda: transport.send(node_id, encode_messages(message)),
    )


def refused(cluster: NodeProcesses, node_id: int, sender: int, reason: str) -> int:
    counters = details(cluster, node_id).get("counters", {})
    return int(counters.get(f"peers.refused.{sender}.{reason}", 0))


def test_messages_from_non_members_and_unknown_data_directories_are_counted_and_ignored(
    cluster: NodeProcesses,
) -> None:
    leader = cluster.leader()
    term = cluster.status(leader)["term"]
    impostor = cluster.others(leader)[0]

    def are_registered() -> bool:
        members = details(cluster, leader).get("members", [])
        return all(member["directory_id"] for member in members)

    eventually("every member's disk is known", are_registered)
    for node_id, counted_as, reason in ((9, 0, "unknown node"), (impostor, impostor, "lost data")):
        with speaker(cluster, node_id, directory_id=12345) as transport:
            for to in cluster.others(node_id):
                send_to(transport, to, node_id, HUGE, commit_index=HUGE)
                count = functools.partial(refused, cluster, to, counted_as, reason)
                eventually(f"node {to} refuses {node_id}", count)
    assert cluster.leader() == leader
    assert {cluster.status(node_id)["term"] for node_id in cluster.node_ids} == {term}


def test_a_node_accepts_a_high_term_from_a_member_but_refuses_an_extremely_high_term(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start()
    cluster.leader()
    directory_id = details(cluster, 3)["directory_id"]
    cluster.kill(3)
    with cluster.client(timeout_s=20) as client:
        client.put("before", "it")
        with speaker(cluster, 3, directory_id, cluster.address(3, "peer")) as transport:
            # A commit index beyond the node's log would stop the node, because the end of its log
            # would seem to be lost.
            send_to(transport, 1, 3, HUGE, commit_index=0)
            eventually(
                "a term beyond all others is counted",
                lambda: details(cluster, 1).get("counters", {}).get("peers.malformed.3"),
            )
            assert cluster.status(1)["term"] < BEARABLE
            send_to(transport, 1, 3, BEARABLE, commit_index=0)
            eventually(
                "a leader of a later term",
                lambda: cluster.status(cluster.leader([1, 2]))["term"] > BEARABLE,
            )
        client.put("after", "it")
        found = client.get("before")
    assert found is not None
    assert found.value == b"it"
