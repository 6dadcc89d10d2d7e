"""Snapshots: when a leader sends one, how a follower installs it, and how replication continues
(§7).

Comments contain the name of the corresponding test of etcd's Raft library.
"""

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    HeartbeatReply,
    InstallSnapshot,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    RaftRole,
    Snapshot,
)
from metastore.node.raft.progress import ProgressState
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server
from metastore.node.tests.raft.roles import appends, as_leader, progress_of, proposed

pytestmark = pytest.mark.usefixtures("storage_mode")

INDEX = TERM = 11


def snapshot_of(
    *voters: int,
    outgoing: tuple[int, ...] = (),
    learners: tuple[int, ...] = (),
    index: int = INDEX,
    term: int = TERM,
) -> Snapshot:
    state = ConfigurationState(voters=voters, voters_outgoing=outgoing, learners=learners)
    return Snapshot(index, term, state)


def restored(node_id: int, snapshot: Snapshot) -> Server:
    """Returns a server that starts with this snapshot."""
    hard_state = HardState(term=snapshot.term, commit_index=snapshot.index)
    return Server(node_id, snapshot=snapshot, hard_state=hard_state)


def leader() -> Server:
    """Returns the leader of nodes 1 and 2. Its log begins after the snapshot, with its empty entry
    at index 12.
    """
    return as_leader(restored(1, snapshot_of(1, 2)))


def install(server: Server, snapshot: Snapshot, term: int = TERM) -> None:
    server.step(InstallSnapshot(sender=1, to=server.id, term=term, snapshot=snapshot))


# Leader


def refuse_at(server: Server, index: int) -> list[InstallSnapshot]:
    """Lets node 2 refuse the entries after `index`. Returns the snapshots that the leader sends in
    response.
    """
    server.step(
        AppendEntriesReply(sender=2, to=1, term=server.core.term, index=index, rejected=True)
    )
    return [message for message in server.read() if isinstance(message, InstallSnapshot)]


def test_a_peer_that_needs_compacted_entries_gets_the_snapshot() -> None:
    # TestSendingSnapshotSetPendingSnapshot, TestProvideSnap
    server = leader()
    progress = progress_of(server, 2)
    (sent,) = refuse_at(server, progress.next_index - 1)
    assert (sent.to, sent.snapshot) == (2, snapshot_of(1, 2))
    assert (progress.state, progress.pending_snapshot) == (ProgressState.SNAPSHOT, INDEX)


def test_an_inactive_peer_is_sent_no_snapshot() -> None:
    # TestIgnoreProvidingSnap: a snapshot is expensive, and the peer may be down
    server = leader()
    progress = progress_of(server, 2)
    progress.next_index = server.core.raft.log.first_index - 1
    progress.recently_active = False
    server.core.propose(b"somedata")
    assert server.read() == []
    assert progress.state is ProgressState.PROBE


def test_nothing_is_replicated_to_a_peer_while_a_snapshot_is_pending() -> None:
    # TestPendingSnapshotPauseReplication
    server = leader()
    progress_of(server, 2).become_snapshot(INDEX)
    assert proposed(server) == []


def test_an_acknowledgement_below_the_snapshot_index_does_not_end_the_transfer() -> None:
    # The peer still needs compacted entries. A probe would only send the same snapshot again.
    server = leader()
    progress = progress_of(server, 2)
    progress.become_snapshot(INDEX)
    server.step(AppendEntriesReply(sender=2, to=1, term=server.core.term, index=INDEX - 1))
    assert (progress.state, progress.pending_snapshot) == (ProgressState.SNAPSHOT, INDEX)
    assert server.read() == []


@pytest.mark.parametrize(("ok", "next_index"), [(False, 1), (True, INDEX + 1)])
def test_after_a_reported_snapshot_transfer_the_leader_waits_for_a_reply_of_the_peer(
    ok: bool, next_index: int
) -> None:
    # TestSnapshotFailure, TestSnapshotSucceed
    server = leader()
    progress = progress_of(server, 2)
    progress.next_index = 1
    progress.become_snapshot(INDEX)
    server.core.report_snapshot(2, ok=ok)
    assert (progress.state, progress.pending_snapshot) == (ProgressState.PROBE, 0)
    assert progress.next_index == next_index
    assert progress.flow_paused
    assert server.read() == []


def test_replication_continues_after_a_peer_has_acknowledged_the_snapshot() -> None:
    # TestSnapshotAbort
    server = leader()
    progress = progress_of(server, 2)
    progress.become_snapshot(INDEX)
    server.step(AppendEntriesReply(sender=2, to=1, term=server.core.term, index=INDEX))
    (append,) = appends(server.read())
    assert append.prev_log_index == INDEX
    assert (progress.state, progress.pending_snapshot) == (ProgressState.REPLICATE, 0)
    assert (progress.next_index, progress.inflights.count) == (INDEX + 2, 1)


# Follower


def test_a_snapshot_replaces_log_and_configuration() -> None:
    # TestRestore
    server = Server(2, voters=(1, 2), log=(1, 1, 1))
    install(server, snapshot_of(1, 2, 3))
    log = server.core.raft.log
    assert (log.last_index, log.last_term, log.commit_index) == (INDEX, TERM, INDEX)
    assert server.core.raft.configuration.voters == {1, 2, 3}
    assert server.read() == [AppendEntriesReply(sender=2, to=1, term=TERM, index=INDEX)]
    assert server.log == []


def test_a_snapshot_that_was_restored_is_not_restored_again() -> None:
    # TestRestore
    server = Server(2, voters=(1, 2))
    install(server, snapshot_of(1, 2, 3))
    server.read()
    install(server, snapshot_of(1, 2, 3))
    ready = server.core.ready()
    assert ready.snapshot is None
    assert server.complete(ready) == [AppendEntriesReply(sender=2, to=1, term=TERM, index=INDEX)]


def test_an_outdated_snapshot_does_not_change_the_log() -> None:
    # An old snapshot is sent again after the follower has caught up. The follower's log no longer
    # contains its index.
    server = Server(2, snapshot=snapshot_of(1, 2), log=(TERM,), hard_state=HardState(TERM, 0, 12))
    server.read()
    install(server, snapshot_of(1, 2, index=5, term=3))
    assert server.read() == [AppendEntriesReply(sender=2, to=1, term=TERM, index=12)]
    assert (server.core.commit_index, server.core.last_index) == (12, 12)
    assert server.storage.first_index() == 12


def test_a_node_does_not_campaign_before_its_snapshot_is_durable() -> None:
    # TestRestore
    server = Server(2, voters=(1, 2))
    install(server, snapshot_of(1, 2, 3))
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    assert (server.core.role, server.core.term) == (RaftRole.FOLLOWER, TERM)
    server.read()
    server.tick(2 * ELECTION_TIMEOUT_TICKS)
    assert server.core.term > TERM


@pytest.mark.parametrize(
    ("voters", "learners", "snapshot", "is_learner"),
    [
        pytest.param((1, 2), (3,), snapshot_of(1, 2, learners=(3,)), True, id="learner"),
        pytest.param((1, 2, 3), (), snapshot_of(1, 2, learners=(3,)), True, id="demoted"),
        pytest.param((1, 2), (3,), snapshot_of(1, 2, 3), False, id="promoted"),
        pytest.param((1, 2), (), snapshot_of(2, 4, outgoing=(1, 2, 3)), False, id="outgoing"),
    ],
)
def test_a_snapshot_sets_the_voters_and_learners(
    voters: tuple[int, ...], learners: tuple[int, ...], snapshot: Snapshot, is_learner: bool
) -> None:
    # TestRestoreWithLearner, TestRestoreWithVotersOutgoing, TestRestoreVoterToLearner,
    # TestRestoreLearnerPromotion
    server = Server(3, voters=voters, learners=learners)
    install(server, snapshot)
    state = snapshot.configuration
    configuration = server.core.raft.configuration
    assert configuration.all_voters == {*state.voters, *state.voters_outgoing}
    assert configuration.learners == set(state.learners)
    tracked = server.core.raft.tracker.progress
    assert {node for node in tracked if tracked[node].is_learner} == set(state.learners)
    assert tracked[3].is_learner is is_learner
    server.read()
    assert server.core.raft.is_promotable is not is_learner


def test_a_node_installs_a_snapshot_from_before_its_own_addition() -> None:
    # etcd's Raft library ignores this snapshot, and sends it repeatedly if there is no newer one.
    # The node joins, or was removed and joins again.
    for server in (Server(3, voters=()), Server(3)):
        install(server, snapshot_of(1, 2))
        assert server.read() == [AppendEntriesReply(sender=3, to=1, term=TERM, index=INDEX)]
        assert server.core.raft.configuration.voters == {1, 2}
        assert not server.core.raft.is_promotable
        addition = ConfigurationChange((Change(ChangeType.ADD_VOTER, 3),)).encode()
        entry = Entry(TERM, INDEX + 1, EntryType.CONFIGURATION, addition)
        server.step(
            AppendEntries(
                sender=1,
                to=3,
                term=TERM,
                prev_log_index=INDEX,
                prev_log_term=TERM,
                entries=(entry,),
                commit_index=INDEX + 1,
            )
        )
        server.read()
        assert server.core.raft.configuration.voters == {1, 2, 3}
        assert server.core.raft.is_promotable


def test_a_learner_receives_the_snapshot() -> None:
    # TestLearnerReceiveSnapshot
    network = Network(
        restored(1, snapshot_of(1, learners=(2,))), Server(2, voters=(1,), learners=(2,))
    )
    network.campaign(1)
    network.beat(1)
    assert InstallSnapshot in {type(message) for message in network.delivered}
    assert network[2].core.commit_index == network[1].core.commit_index == INDEX + 1


@pytest.mark.parametrize(("index", "commit"), [(1, 1), (2, 2)])
def test_a_snapshot_that_the_log_already_contains_does_not_replace_the_log(
    index: int, commit: int
) -> None:
    # TestRestoreIgnoreSnapshot; §7: retain the log entries following it
    log = [Entry(1, 1), Entry(1, 2), Entry(1, 3)]
    server = Server(2, voters=(1, 2), log=log, hard_state=HardState(term=1, commit_index=1))
    install(server, snapshot_of(1, 2, index=index, term=1), term=1)
    ready = server.core.ready()
    assert ready.snapshot is None
    assert server.complete(ready) == [AppendEntriesReply(sender=2, to=1, term=1, index=commit)]
    assert server.core.commit_index == commit
    assert server.log == log


def test_the_sender_of_a_snapshot_is_the_leader() -> None:
    # TestRestoreFromSnapMsg
    server = Server(2, voters=(1, 2))
    install(server, snapshot_of(1, 2))
    assert server.core.leader_id == 1


def test_a_heartbeat_reply_after_a_reported_snapshot_resumes_replication() -> None:
    server = leader()
    progress_of(server, 2).become_snapshot(INDEX)
    server.core.report_snapshot(2, ok=True)
    server.step(HeartbeatReply(sender=2, to=1, term=server.core.term))
    (append,) = appends(server.read())
    assert append.prev_log_index == INDEX
