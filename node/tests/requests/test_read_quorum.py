"""When a leader sends a provisional result, and which confirmations this result requires."""

from collections.abc import Callable

from metastore.node.raft.messages import AppendEntriesReply, Heartbeat, HeartbeatReply
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Transition
from metastore.node.requests.read_requests import READERS_PER_TURN_MAX
from metastore.node.tests.driven_node import CLIENT, Runtime, ask, errors, get, put
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import (
    Confirmation,
    ErrorCode,
    ProvisionalResults,
    ReadLevel,
    Request,
    Results,
)
from metastore.transport.protocol.operations import Hash

type MakeRuntime = Callable[..., Runtime]


def quorums_of_a_read(node: Runtime) -> list[tuple[int, int]]:
    """Returns for each quorum how many confirmations it needs, and how many voters can give one."""
    ask(node, 1, get(), ReadLevel.PROVISIONAL)
    node.turn()
    (reply,) = node.answers()
    assert isinstance(reply, ProvisionalResults)
    return [(quorum.size, len(set(quorum.fingerprints))) for quorum in reply.quorums]


def fingerprint_of(node: Runtime) -> bytes:
    node.reads.confirm(CLIENT, 1)
    (reply,) = node.answers()
    assert isinstance(reply, Confirmation)
    return reply.fingerprint


def assert_uses_the_barrier(node: Runtime, request: bytes = get()) -> None:
    ask(node, 9, request, ReadLevel.PROVISIONAL)
    node.reads.serve()
    assert node.answers() == []
    assert len(node.reads.pending) == 1


def test_the_leader_replies_at_once_and_sends_no_heartbeats(leader: Runtime) -> None:
    assert quorums_of_a_read(leader) == [(1, 2)]
    assert leader.sent() == []


def test_five_voters_need_two_followers(make_runtime: MakeRuntime) -> None:
    leader = make_runtime((1, 2, 3))
    leader.lead()
    leader.acknowledge()
    for node_id in (4, 5):
        leader.core.apply_change(ConfigurationChange((Change(ChangeType.ADD_VOTER, node_id),)))
    assert quorums_of_a_read(leader) == [(2, 4)]


def test_learners_and_removed_members_cannot_confirm(leader: Runtime) -> None:
    for change in (Change(ChangeType.ADD_LEARNER, 4), Change(ChangeType.REMOVE, 3)):
        leader.core.apply_change(ConfigurationChange((change,)))
    assert quorums_of_a_read(leader) == [(1, 1)]


def test_a_joint_configuration_needs_both_quorums(leader: Runtime) -> None:
    """The leader votes only in the old half, so it counts only there."""
    changes = (Change(ChangeType.REMOVE, 1), Change(ChangeType.ADD_VOTER, 4))
    leader.core.apply_change(ConfigurationChange(changes, Transition.JOINT_EXPLICIT))
    assert quorums_of_a_read(leader) == [(2, 3), (1, 2)]


def test_a_new_leader_uses_the_barrier_until_it_has_committed_an_entry(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1, 2, 3))
    node.lead()
    assert_uses_the_barrier(node)


def test_a_leader_uses_the_barrier_while_committed_entries_are_not_applied(leader: Runtime) -> None:
    ask(leader, 1, put(1))
    leader.settle()
    last, term = leader.core.last_index, leader.core.term
    leader.core.step(AppendEntriesReply(sender=2, to=1, term=term, index=last))
    assert_uses_the_barrier(leader)


def test_a_former_leader_uses_the_barrier(leader: Runtime) -> None:
    leader.core.raft.become_follower(leader.core.term, 0)
    assert_uses_the_barrier(leader)


def test_a_leader_with_many_readers_uses_the_barrier_for_a_while(leader: Runtime) -> None:
    for number in range(READERS_PER_TURN_MAX):
        leader.requests.request(b"client %d" % number, Request(1, ReadLevel.PROVISIONAL, get()))
    leader.turn()
    ask(leader, 1, get(), ReadLevel.PROVISIONAL)
    leader.turn()
    assert leader.answers() == []
    leader.ticks.count += 2
    assert quorums_of_a_read(leader) == [(1, 2)]


def test_a_hash_uses_the_barrier(leader: Runtime) -> None:
    assert_uses_the_barrier(leader, schema.encode_request([Hash(0)]))


def test_a_read_that_has_used_the_barrier_gets_a_final_result(make_runtime: MakeRuntime) -> None:
    node = make_runtime((1, 2, 3))
    node.lead()
    ask(node, 1, get(), ReadLevel.PROVISIONAL)
    assert node.reads.serve()  # or the read would wait for the next tick
    node.turn()
    node.acknowledge()
    sequence = node.core.raft.reads.sequence
    node.step(HeartbeatReply(sender=2, to=1, term=node.core.term, read_sequence=sequence))
    assert [type(reply) for reply in node.answers()] == [Results]


def test_a_stopping_node_refuses_the_reads_of_its_last_turn(leader: Runtime) -> None:
    ask(leader, 1, get(), ReadLevel.PROVISIONAL)
    leader.reads.give_up("stopping")
    assert [error.code for error in errors(leader)] == [ErrorCode.UNAVAILABLE]


def test_the_fingerprint_of_a_follower_depends_on_its_leader_and_term(
    make_runtime: MakeRuntime,
) -> None:
    node = make_runtime((1, 2, 3))
    fingerprints = [fingerprint_of(node)]
    for sender, term in ((2, 5), (2, 6), (3, 7)):
        node.step(Heartbeat(sender=sender, to=1, term=term))
        fingerprints.append(fingerprint_of(node))
    assert fingerprints[0] == b""
    assert len(set(fingerprints)) == 4
