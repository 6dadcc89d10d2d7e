"""Leadership transfers on request, and waiting requests when the leadership is lost."""

import pytest

from metastore.node.raft.messages import AppendEntries, AppendEntriesReply, TimeoutNow
from metastore.node.tests.membership.member_cluster import MemberCluster
from metastore.node.tests.membership.member_records import add, record, remove, update
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import MoveLeader, member_change
from metastore.transport.protocol.results import Code


def test_the_leadership_moves_to_the_requested_node() -> None:
    cluster = MemberCluster(3)
    assert cluster.move(3) == (Code.OK, (3,))
    cluster.run()
    assert cluster.leader.id == 3


def test_moving_the_leadership_to_the_current_leader_succeeds() -> None:
    cluster = MemberCluster(3)
    assert cluster.move(1) == (Code.OK, (1,))


def test_a_transfer_without_a_target_prefers_the_highest_priority_then_the_longest_log() -> None:
    cluster = MemberCluster(4)
    cluster.filter = lambda m: not (isinstance(m, AppendEntries) and m.entries and m.to == 2)
    cluster.propose(1)
    cluster.run()
    assert cluster.move() == (Code.OK, (3,))
    cluster.heal()
    cluster.do(update(3, priority=2), update(1, priority=1))
    assert cluster.move() == (Code.OK, (1,))


@pytest.mark.parametrize(
    ("node_id", "code", "message"),
    [
        (9, Code.NOT_FOUND, "metastore: there is no such member: 9; see `member list`"),
        (
            4,
            Code.FAILED_PRECONDITION,
            "metastore: node 4 is a learner and cannot become the leader; promote it first",
        ),
        (
            5,
            Code.FAILED_PRECONDITION,
            "metastore: node 5 is not responding to the leader; check that it is running and "
            "reachable",
        ),
    ],
)
def test_a_transfer_to_a_node_that_cannot_lead_is_refused_with_the_reason(
    node_id: int, code: int, message: str
) -> None:
    initial_members = [record(1), record(2), record(3), record(4, "learner"), record(5)]
    cluster = MemberCluster(initial_members)
    cluster.isolate(5)
    cluster.run(ELECTION_TIMEOUT_TICKS + 1)
    assert cluster.move(node_id) == (code, (message,))


def test_a_transfer_without_a_possible_successor_is_refused() -> None:
    cluster = MemberCluster([record(1), record(2, "learner")])
    code, fields = cluster.move()
    assert (code, cluster.leader.id) == (Code.FAILED_PRECONDITION, 1)
    assert "none of the remaining voters" in fields[0]


def test_a_failed_transfer_is_reported_after_an_election_timeout() -> None:
    cluster = MemberCluster(3)
    cluster.ignore(TimeoutNow)
    waiter = cluster.send_request(1, MoveLeader(2))
    cluster.run(ELECTION_TIMEOUT_TICKS - 1)
    assert cluster.outcome(1, waiter) is None
    cluster.run()
    found = cluster.outcome(1, waiter)
    assert found == (
        Code.FAILED_PRECONDITION,
        (
            "metastore: node 2 did not take over the leadership within an election timeout; "
            "check that it is running and reachable, then try again",
        ),
    )


def test_the_removal_of_a_leader_returns_unavailable_if_its_transfer_fails() -> None:
    cluster = MemberCluster(3)
    cluster.ignore(TimeoutNow)
    waiter = cluster.send_request(1, member_change([remove(1)]))
    cluster.run(ELECTION_TIMEOUT_TICKS)
    assert cluster.code(1, waiter) == ErrorCode.UNAVAILABLE


def test_a_leader_that_is_removed_with_others_hands_over_to_a_member_that_stays() -> None:
    cluster = MemberCluster(5)
    assert cluster.leader.id == 1
    term = cluster.leader.core.term
    assert set(cluster.do(remove(1), remove(2)).members) == {3, 4, 5}
    assert cluster.leader.core.term == term + 1  # one change of the leader


def test_membership_requests_are_refused_during_a_leadership_transfer() -> None:
    cluster = MemberCluster(3)
    cluster.ignore(TimeoutNow)
    cluster.send_request(1, MoveLeader(2))
    for waiter in (cluster.begin(1, add(4)), cluster.send_request(1, MoveLeader(3))):
        assert cluster.code(1, waiter) == ErrorCode.UNAVAILABLE


def test_a_failed_transfer_is_answered_even_if_another_one_is_requested_at_once() -> None:
    cluster = MemberCluster(3)
    cluster.ignore(TimeoutNow)
    waiter = cluster.send_request(1, MoveLeader(2))
    cluster.tick(1, ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.core.transfer_target == 0
    assert cluster.code(1, cluster.send_request(1, MoveLeader(3))) == ErrorCode.UNAVAILABLE
    cluster.run()
    assert cluster.outcome(1, waiter) is not None


def test_the_leadership_does_not_move_while_a_change_is_under_way() -> None:
    # The end of a joint configuration is not proposed during a transfer.
    cluster = MemberCluster(5)
    cluster.send_request(1, member_change([remove(4), remove(5)]))
    assert cluster.code(1, cluster.send_request(1, MoveLeader(2))) == ErrorCode.UNAVAILABLE


def test_a_transfer_that_a_third_node_wins_is_answered_with_that_node() -> None:
    cluster = MemberCluster(3)
    cluster.ignore(TimeoutNow)
    waiter = cluster.send_request(1, MoveLeader(2))
    cluster.settle()
    cluster.heal()
    cluster.send(TimeoutNow(sender=1, to=3, term=cluster.leader.core.term))
    cluster.run()
    assert cluster.outcome(1, waiter) == (Code.OK, (3,))


def lost_without_successor(cluster: MemberCluster, wanted: int) -> tuple[bytes, int]:
    """The leader steps down but never receives a message from a successor."""
    cluster.filter = lambda m: not (isinstance(m, AppendEntries) and m.to == 1)
    waiter = cluster.send_request(1, MoveLeader(wanted))
    cluster.settle()
    cluster.isolate(1)
    cluster.run()
    assert cluster.outcome(1, waiter) is None, "the request must keep waiting for a new leader"
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    return waiter


def test_a_transfer_whose_successor_is_unknown_is_answered_with_not_leader() -> None:
    cluster = MemberCluster(3)
    found = cluster.outcome(1, lost_without_successor(cluster, 2))
    assert found == (ErrorCode.NOT_LEADER, ("no leader is known yet",))


def test_a_transfer_without_a_target_succeeds_even_if_the_successor_is_unknown() -> None:
    cluster = MemberCluster(3)
    assert cluster.outcome(1, lost_without_successor(cluster, 0)) == (Code.OK, (0,))


# The end of a leadership


def test_a_deposed_leader_answers_waiting_changes_with_not_leader() -> None:
    cluster = MemberCluster(3)
    waiter = cluster.send_request(1, member_change([add(4)]))
    cluster.manager(1).give_up("the leader changed")
    assert cluster.outcome(1, waiter) == (ErrorCode.NOT_LEADER, ("the leader changed",))
    cluster.settle()
    cluster.do(add(4))


def test_a_waiting_transfer_request_survives_the_loss_of_the_leadership() -> None:
    cluster = MemberCluster(3)
    waiter = cluster.send_request(1, MoveLeader(2))
    cluster.manager(1).give_up("the leader changed")
    assert cluster.outcome(1, waiter) is None
    cluster.run()
    assert cluster.outcome(1, waiter) == (Code.OK, (2,))


def test_a_stopping_node_answers_all_waiting_requests() -> None:
    cluster = MemberCluster(3)
    moving = cluster.send_request(1, MoveLeader(2))
    cluster.manager(1).give_up("the node is stopping", is_final=True)
    assert cluster.outcome(1, moving) == (ErrorCode.UNAVAILABLE, ("the node is stopping",))
    other = MemberCluster(3)
    changing = other.send_request(1, member_change([add(4)]))
    other.manager(1).give_up("the node is stopping", is_final=True)
    assert other.outcome(1, changing) == (ErrorCode.UNAVAILABLE, ("the node is stopping",))


# A node's own removal


def test_a_node_whose_removal_is_in_a_snapshot_is_marked_as_removed() -> None:
    cluster = MemberCluster(4)
    cluster.isolate(3)
    cluster.run(ELECTION_TIMEOUT_TICKS)
    cluster.do(remove(3))
    cluster.manager(3).on_installed(cluster.membership.encode())
    assert cluster.manager(3).was_removed


def test_a_leader_that_commits_its_own_removal_runs_on_for_an_election_timeout() -> None:
    # E2: the removal is proposed by node 1 and committed by node 3 itself.
    cluster = MemberCluster(3)
    cluster.filter = lambda m: not (isinstance(m, AppendEntriesReply) and m.to == 1)
    cluster.begin(1, remove(3))
    cluster.send(TimeoutNow(sender=1, to=3, term=cluster.leader.core.term))
    assert cluster.manager(3).membership.removed == (3,)
    cluster.run(ELECTION_TIMEOUT_TICKS - 1)
    assert not cluster.manager(3).was_removed
    cluster.run()
    assert cluster.manager(3).was_removed
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert cluster.membership.removed == (3,)
    assert cluster.leader.id in (1, 2)
