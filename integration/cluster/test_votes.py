"""A node votes at most once in each term, whatever happens between two vote requests (A1,
PySyncObj#202).

The test plays the two other members of a cluster of three. The tested node is a real process. The
test kills it before and after every disk operation for the vote, and discards unsynced data.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import pytest
import zmq

from integration.support.hardware.lost_power import (
    faults_that_note_syncs,
    log_files,
    lose_power,
    synced_file,
)
from integration.support.node_processes import BOTH_ENGINES, SOCKETS, NodeProcesses
from integration.support.replicas import details
from metastore.node.codec import decode_messages, encode_messages
from metastore.node.member_record import MemberRecord
from metastore.node.raft.messages import RequestVote, RequestVoteReply
from metastore.node.settings.values import parse_cluster_id
from metastore.node.storage.identity import new_data_directory
from metastore.node.storage.recovery import recover
from metastore.offline.restore import new_identity, opened_engine
from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.peers.peer_transport import PeerTransport

VOTER = 2
TERM = 7
STEPS_MAX = 20
NEVER_ALONE = ("--election-timeout-ms", "600000", "--heartbeat-ms", "1000")  # never a candidate

pytestmark = BOTH_ENGINES


class Candidate:
    """A member that requests votes from the tested node."""

    def __init__(self, cluster: NodeProcesses, node_id: int) -> None:
        self.node_id = node_id
        bind = cluster.address(node_id, "peer")
        cluster_id = parse_cluster_id(cluster.folder.name)
        self._transport = PeerTransport(
            cluster_id, node_id, node_id, 1, bind, zmq.Context.instance()
        )
        self._transport.set_members({VOTER: [cluster.address(VOTER, "peer")]}, {VOTER: 0}, ())
        self.close = self._transport.close

    def ask(self, cluster: NodeProcesses) -> bool | None:
        """Requests a vote. Returns whether it was granted, or None if the voter was killed."""
        request = RequestVote(
            to=VOTER,
            sender=self.node_id,
            term=TERM,
            last_log_index=100,
            last_log_term=TERM - 1,
            # As after a transfer of leadership, so that a restarted node does not wait for an old
            # lease.
            forced=True,
        )

        def asked() -> list[bool | None]:
            if bootstrap := details(cluster, VOTER).get("bootstrap"):
                self._transport.set_bootstrap(BootstrapId(*bootstrap))
            self._transport.send(VOTER, encode_messages([request]))
            replies = [
                message
                for sender, payload in self._transport.drain(100)
                for message in decode_messages(payload, sender)
                if isinstance(message, RequestVoteReply) and message.term >= TERM
            ]
            if replies:
                return [any(not reply.rejected for reply in replies)]
            return [None] if cluster.has_ended(VOTER) else []

        return eventually(f"node {VOTER} answers {self.node_id} or dies", asked)[0]


@contextmanager
def candidates(cluster: NodeProcesses) -> Iterator[tuple[Candidate, Candidate]]:
    with closing(Candidate(cluster, 1)) as first, closing(Candidate(cluster, 3)) as second:
        yield first, second


def crash(cluster: NodeProcesses) -> None:
    if cluster.has_ended(VOTER):
        cluster.wait_until_gone(VOTER)
    else:
        cluster.kill(VOTER)
    lose_power(cluster.data_dir(VOTER), cluster.engine)


def write_first_log(cluster: NodeProcesses) -> None:
    """Gives the voter the log of a new cluster, because the candidates cannot bootstrap one."""
    data_dir = cluster.data_dir(VOTER)
    identity = new_identity(parse_cluster_id(cluster.folder.name), VOTER, cluster.engine)
    initial_members = [
        MemberRecord(node_id, "voter", *(cluster.address(node_id, name) for name in SOCKETS))
        for node_id in cluster.node_ids
    ]
    with new_data_directory(data_dir, identity), opened_engine(data_dir, identity) as (store, log):
        recover(log, store, initial_members)
    first = log_files(data_dir, cluster.engine)[-1]
    synced_file(data_dir).write_text(f"{len(first.read_bytes().rstrip(bytes(1)))} {first.name}\n")


def votes_over_crashes(cluster: NodeProcesses, fault: str) -> tuple[set[int], bool]:
    """Returns the candidates that received the vote of one term, and whether the fault came before
    the first reply.
    """
    write_first_log(cluster)
    notes = faults_that_note_syncs(cluster.data_dir(VOTER))
    cluster.faults[VOTER] = [*notes, fault]
    granted = set()
    with candidates(cluster) as (first, second):
        cluster.start(VOTER)
        answer = first.ask(cluster)
        for granter, candidate in ((answer, first), (None, second), (None, first)):
            if candidate is not first or granter is None:
                crash(cluster)
                cluster.faults[VOTER] = notes
                cluster.start(VOTER)
                granter = candidate.ask(cluster)
            if granter:
                granted.add(candidate.node_id)
        crash(cluster)
    return granted, answer is None


@pytest.mark.long
def test_a_node_votes_only_once_in_a_term_after_a_crash_at_any_disk_operation(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    kills = 0
    for when in ("kill-before", "kill-after"):
        for step in range(1, STEPS_MAX):
            cluster = make_cluster(3, NEVER_ALONE)
            granted, died = votes_over_crashes(cluster, f"{when}@any:{step}")
            assert len(granted) == 1, f"{when} step {step}: voted for {granted} in one term"
            kills += died
            if not died:
                break
    assert kills >= 4  # before and after both the write and the sync


def test_without_syncs_a_node_votes_twice_in_one_term_after_a_crash(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, (*NEVER_ALONE, "--sync", "never"))
    granted, _ = votes_over_crashes(cluster, "lie@any:1")
    assert granted == {1, 3}
