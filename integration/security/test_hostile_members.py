"""Nodes ignore valid messages of a non-member, and of a member with another directory (H8)."""

import functools
from collections.abc import Iterator
from contextlib import closing, contextmanager

import zmq

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import bootstrap_of, details
from metastore.node.codec import encode_messages
from metastore.node.raft.messages import AppendEntriesReply, Heartbeat, RequestVote
from metastore.node.settings.values import parse_cluster_id
from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_transport import PeerTransport

HUGE = 1 << 40


@contextmanager
def speaker(cluster: NodeProcesses, node_id: int, directory_id: int) -> Iterator[PeerTransport]:
    """Opens a transport that claims to be `node_id`, connects to all running nodes and uses the
    protocol of nodes.
    """
    cluster_id = parse_cluster_id(cluster.folder.name)
    bind, context = "tcp://127.0.0.1:*", zmq.Context.instance()
    with closing(PeerTransport(cluster_id, node_id, directory_id, 99, bind, context)) as transport:
        running = list(cluster.pids)
        places = {other: [cluster.address(other, "peer")] for other in running if other != node_id}
        # With the right receivers, only the checks of the sender can refuse the messages.
        members = details(cluster, cluster.leader())["members"]
        directories = {member["node_id"]: member["directory_id"] for member in members}
        transport.set_members(places, directories, ())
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
