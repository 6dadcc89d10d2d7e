"""RaftCore, the interface for drivers: refused input, the content of a Ready, and restarts."""

import pytest

from metastore.node.raft import messages as m
from metastore.node.raft.model import (
    ConfigurationState,
    Entry,
    HardState,
    LocalMessageRefused,
    PeerNotFound,
    RaftRole,
    ReadState,
    Snapshot,
    SoftState,
)
from metastore.node.raft.node import LOCAL, REPLIES
from metastore.node.raft.ready import ReadyMaker
from metastore.node.tests.raft.raft_server import Server, accept, entries_of

pytestmark = pytest.mark.usefixtures("storage_mode")

VOTERS = ConfigurationState(voters=(1, 2))


def names(kinds: frozenset[type[m.Message]]) -> list[type[m.Message]]:
    return sorted(kinds, key=lambda kind: kind.__name__)


def looks(server: Server) -> object:
    raft = server.core.raft
    return raft.hard_state, raft.soft_state, [str(peer) for peer in raft.tracker.progress.values()]


@pytest.mark.parametrize("kind", names(LOCAL), ids=lambda kind: kind.__name__)
@pytest.mark.parametrize("role", [RaftRole.FOLLOWER, RaftRole.LEADER])
def test_a_local_message_from_outside_is_refused_and_changes_nothing(
    kind: type[m.Message], role: RaftRole
) -> None:
    # RawNodeStep
    server = Server(1)
    if role is RaftRole.LEADER:
        server.lead()
    before = looks(server)
    with pytest.raises(LocalMessageRefused, match="only valid locally"):
        server.core.step(kind(sender=2, to=1, term=server.core.term))
    assert looks(server) == before
    assert not server.core.has_ready()


@pytest.mark.parametrize("kind", names(REPLIES), ids=lambda kind: kind.__name__)
def test_a_reply_from_a_node_outside_the_configuration_is_refused(kind: type[m.Message]) -> None:
    server = Server(1)
    server.lead()
    with pytest.raises(PeerNotFound, match="not a member"):
        server.core.step(kind(sender=9, to=1, term=5))
    assert (server.core.term, server.core.role) == (1, RaftRole.LEADER)


def test_a_request_from_a_node_outside_the_configuration_is_accepted() -> None:
    # The sender's configuration may be newer than this node's, and the sender may be the leader
    # (§4.2.3).
    server = Server(1)
    server.step(m.AppendEntries(sender=9, to=1, term=1))
    assert server.core.leader_id == 9


def test_a_confirmed_read_is_returned_only_once() -> None:
    # RawNodeReadIndex
    server = Server(1, voters=(1,))
    server.lead()
    assert not server.core.has_ready()
    server.core.read_index(b"read")
    assert server.core.has_ready()
    ready = server.core.ready()
    assert ready.read_states == (ReadState(1, b"read"),)
    server.complete(ready)
    assert not server.core.has_ready()
    assert server.core.ready().read_states == ()


def test_has_ready_consumes_no_work_and_advance_drops_no_new_work() -> None:
    # RawNodeConsumeReady
    server = Server(1, async_storage_writes=False)
    first, second = (m.ReadIndex(sender=3, to=1, context=text) for text in (b"first", b"second"))
    server.step(m.Heartbeat(sender=2, to=1, term=1))
    server.read()
    server.step(first)
    assert server.core.has_ready()
    assert server.core.has_ready()
    ready = server.core.ready()
    assert [one.context for one in ready.messages if isinstance(one, m.ReadIndex)] == [b"first"]
    assert not server.core.has_ready()
    server.step(second)
    server.core.advance()
    (message,) = server.core.ready().messages
    assert isinstance(message, m.ReadIndex)
    assert message.context == b"second"


def test_a_restarted_server_applies_only_committed_entries() -> None:
    # Restart
    server = Server(1, voters=(1, 2), log=(1, 1), hard_state=HardState(1, 0, 1))
    ready = server.core.ready()
    assert ready.committed == entries_of((1,))
    assert ready.hard_state is None
    assert ready.soft_state is None
    assert not ready.must_sync
    assert server.complete(ready) == []
    assert not server.core.has_ready()


def test_a_server_restarted_from_a_snapshot_applies_only_later_entries() -> None:
    # RestartFromSnapshot
    log = entries_of((1,), first=3)
    server = Server(1, snapshot=Snapshot(2, 1, VOTERS), log=log, hard_state=HardState(1, 0, 3))
    ready = server.core.ready()
    assert ready.committed == log
    assert (ready.snapshot, ready.hard_state, ready.must_sync) == (None, None, False)
    server.complete(ready)
    assert not server.core.has_ready()


def test_a_restarted_server_does_not_apply_entries_of_its_state_machine_again() -> None:
    server = Server(1, log=(1, 1, 1), hard_state=HardState(1, 0, 3), applied=2)
    assert server.core.ready().committed == (Entry(1, 3),)


def test_a_ready_contains_only_changed_states() -> None:
    # SoftStateEqual, IsHardStateEqual
    server = Server(1, voters=(1,))
    server.core.campaign()
    ready = server.core.ready()
    assert ready.soft_state == SoftState(0, RaftRole.CANDIDATE)
    assert ready.hard_state == HardState(1, 1, 0)
    server.complete(ready)
    ready = server.core.ready()
    assert (ready.soft_state, ready.hard_state) == (SoftState(1, RaftRole.LEADER), None)
    server.complete(ready)
    server.read()
    server.core.propose(b"data")
    ready = server.core.ready()
    assert (ready.soft_state, ready.hard_state, ready.must_sync) == (None, None, True)


def test_a_commit_index_alone_needs_no_sync() -> None:
    # The commit index can be restored from a leader. The term, the vote and the entries cannot.
    server = Server(1)
    server.read()
    (append, _) = [one for one in server.elect() if isinstance(one, m.AppendEntries)]
    server.step(accept(append))
    ready = server.core.ready()
    assert ready.hard_state == HardState(1, 1, 1)
    assert not ready.must_sync


def test_a_vote_alone_needs_a_sync() -> None:
    # The term is already on the disk. If a power failure removed the vote, the node could vote
    # twice.
    server = Server(1, hard_state=HardState(term=3))
    server.step(m.RequestVote(sender=2, to=1, term=3))
    ready = server.core.ready()
    assert ready.hard_state == HardState(3, 2, 0)
    assert ready.must_sync


def test_advance_returns_the_own_acknowledgement_then_the_write_then_the_apply_reply() -> None:
    # The node's own acknowledgement must come first, because the apply reply may append the end of
    # a joint configuration. The write must be confirmed before any entry counts as applied.
    server = Server(1, voters=(1,), async_storage_writes=False)
    server.core.campaign()
    server.complete(server.core.ready())
    server.complete(server.core.ready())
    server.core.propose(b"data")
    maker = ReadyMaker(server.core.raft)
    assert maker.make().committed == (Entry(1, 1),)
    kinds = [type(step) for step in maker.advance()]
    assert kinds == [m.AppendEntriesReply, m.StorageAppendReply, m.StorageApplyReply]


def test_an_outdated_append_is_answered_with_the_commit_index() -> None:
    # A lower index could contradict an earlier acknowledgement. A higher index would acknowledge
    # entries that this append does not cover.
    server = Server(1, log=(1, 1, 1), hard_state=HardState(1, 0, 2))
    server.read()
    entries = entries_of((1,), first=2)
    late = m.AppendEntries(sender=2, to=1, term=1, prev_log_index=1, prev_log_term=1)
    server.step(late, m.AppendEntries(sender=2, to=1, term=1, entries=entries))
    assert server.read() == [m.AppendEntriesReply(sender=1, to=2, term=1, index=2)] * 2
