"""Actions that a leader takes without a request: it promotes learners that have caught up, and
transfers the leadership to a preferred node.
"""

import pytest

from metastore.node.membership.manager import _Pending
from metastore.node.membership.succession_policy import (
    CAUGHT_UP_ENTRIES,
    HANDOVER_ENTRIES,
    HANDOVER_INTERVAL_TIMEOUTS,
    SuccessionPolicy,
)
from metastore.node.raft.messages import AppendEntries, AppendEntriesReply, Message, TimeoutNow
from metastore.node.tests.membership.member_cluster import MemberCluster
from metastore.node.tests.membership.member_records import add, join, promote, record, update
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS
from metastore.transport.protocol.member_ops import MemberState


def state(cluster: MemberCluster, node_id: int) -> str:
    found = cluster.membership.get(node_id)
    assert found is not None
    return cluster.membership.state_of(found)


def caught_up(cluster: MemberCluster, node_id: int) -> bool:
    leader = cluster.leader
    succession_policy = SuccessionPolicy(leader.core, ELECTION_TIMEOUT_TICKS)
    return succession_policy.is_caught_up(cluster.membership, {node_id}, node_id)


def behind(cluster: MemberCluster, node_id: int, count: int) -> None:
    """Lets the node fall behind by `count` entries while it still receives heartbeats."""
    cluster.filter = lambda m: not (isinstance(m, AppendEntries) and m.entries and m.to == node_id)
    for _ in range(count):
        cluster.leader.core.propose(b"")
    cluster.settle()
    cluster.run()


def test_a_node_that_joins_votes_as_soon_as_it_has_caught_up() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4))
    cluster.run(2)
    assert 4 in cluster.membership.configuration.voters
    assert state(cluster, 4) == MemberState.MEMBER


def test_a_node_that_joins_but_never_sends_a_message_is_not_promoted() -> None:
    cluster = MemberCluster(3)
    cluster.do(join(4))
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert state(cluster, 4) == MemberState.JOINING


def test_an_automatic_promotion_waits_until_a_requested_change_is_done() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4))
    cluster.filter = lambda m: not (isinstance(m, AppendEntriesReply) and m.sender in (2, 3))
    waiter = cluster.begin(1, add(5))
    cluster.run(2)
    assert (cluster.outcome(1, waiter), state(cluster, 4)) == (None, MemberState.JOINING)
    cluster.heal()
    cluster.propose(1)
    assert cluster.outcome(1, waiter) is not None
    cluster.run(2)
    assert state(cluster, 4) == MemberState.MEMBER


def test_a_silent_learner_does_not_count_as_caught_up() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4, "learner"))
    cluster.run()
    assert caught_up(cluster, 4)
    cluster.isolate(4)
    cluster.run(ELECTION_TIMEOUT_TICKS + 1)
    assert "has not caught up" in cluster.refusal(promote(4))


def test_a_learner_far_behind_the_commit_index_does_not_count_as_caught_up() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4, "learner"))
    cluster.run()
    behind(cluster, 4, CAUGHT_UP_ENTRIES)
    assert caught_up(cluster, 4)
    behind(cluster, 4, 1)
    assert not caught_up(cluster, 4)


def test_a_learner_without_the_latest_membership_entry_does_not_count_as_caught_up() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4, "learner"))
    cluster.run()
    behind(cluster, 4, 0)
    cluster.do(update(2, priority=0), add(5))
    assert not caught_up(cluster, 4)


def test_a_second_learner_does_not_wait_for_one_that_cannot_be_promoted() -> None:
    cluster = MemberCluster([record(1), record(4)])
    cluster.start(2)
    cluster.isolate(2)
    cluster.do(join(2))
    cluster.start(3)
    cluster.do(join(3))
    cluster.run(ELECTION_TIMEOUT_TICKS)
    assert cluster.membership.configuration.voters == (1, 3, 4)


# Leadership


def test_the_answering_voter_with_the_highest_priority_is_chosen_as_successor() -> None:
    cluster = MemberCluster([*map(record, (1, 2, 3)), record(4, "learner", priority=9)])
    cluster.do(update(3, priority=5), update(1, priority=5))
    succession_policy = SuccessionPolicy(cluster.leader.core, ELECTION_TIMEOUT_TICKS)
    behind(cluster, 3, 5)
    assert succession_policy.successor_or_none(cluster.membership, {2, 3, 4}) == 3
    assert succession_policy.successor_or_none(cluster.membership, {2, 4}) == 2
    assert succession_policy.successor_or_none(cluster.membership, {1, 4}) is None


@pytest.mark.parametrize("priority", [0, 5])
def test_a_slow_voter_is_the_last_successor_whatever_its_priority(priority: int) -> None:
    cluster = MemberCluster(3)
    cluster.do(update(2, priority=priority), update(1, priority=5))
    policy = SuccessionPolicy(cluster.leader.core, ELECTION_TIMEOUT_TICKS, slow=lambda: [2])
    assert policy.successors(cluster.membership, {2, 3}) == (3, 2)


def test_the_longest_log_decides_on_the_successor_if_the_highest_priority_is_far_behind() -> None:
    cluster = preferring(3, count=4)
    succession_policy = SuccessionPolicy(cluster.leader.core, ELECTION_TIMEOUT_TICKS)
    assert succession_policy.successor_or_none(cluster.membership, {2, 3, 4}) == 3
    behind(cluster, 3, HANDOVER_ENTRIES + 1)
    assert succession_policy.successor_or_none(cluster.membership, {2, 3, 4}) == 2


def test_a_leadership_moved_to_a_node_of_lower_priority_returns_to_the_preferred_node() -> None:
    cluster = MemberCluster(3)
    cluster.do(update(1, priority=5))
    cluster.move(2)
    cluster.run(ELECTION_TIMEOUT_TICKS // 2)
    assert cluster.leader.id == 2
    cluster.run(ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 1


def preferring(node_id: int, count: int = 3) -> MemberCluster:
    cluster = MemberCluster(count)
    cluster.do(update(node_id, priority=5))
    return cluster


def transfers(cluster: Network) -> list[int]:
    """Returns the nodes to which the leadership was offered, in order."""
    return [m.to for m in cluster.delivered if isinstance(m, TimeoutNow)]


def test_the_leadership_moves_once_to_the_node_with_the_higher_priority() -> None:
    cluster = preferring(2)
    cluster.run(ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 2
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (2, [2])


@pytest.mark.parametrize("priority", [0, 3])
def test_the_leadership_does_not_move_to_a_node_of_equal_priority(priority: int) -> None:
    cluster = MemberCluster(3)
    cluster.do(update(1, priority=priority), update(2, priority=priority))
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (1, [])


def test_the_leadership_never_moves_to_a_learner_or_a_silent_node() -> None:
    initial_members = [record(1), record(2), record(4, "learner"), record(5)]
    cluster = MemberCluster(initial_members)
    cluster.isolate(5)
    cluster.do(update(4, priority=9), update(5, priority=9))
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (1, [])


def unfit(cluster: MemberCluster, *node_ids: int) -> None:
    """Marks nodes as unfit on all servers."""
    for server in cluster.servers.values():
        cluster.manager(server.id)._succession_policy._unfit = lambda: node_ids
        server.core.set_may_lead(server.id not in node_ids)


def test_an_unfit_leader_transfers_its_leadership_to_a_fit_node() -> None:
    cluster = preferring(1)
    unfit(cluster, 1, 2)
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (3, [3])
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 3, "an unfit node must not lead again, despite its priority"


def test_an_unfit_leader_transfers_its_leadership_although_its_change_cannot_be_completed() -> None:
    cluster = MemberCluster(3)
    manager, core = cluster.manager(1), cluster.leader.core
    manager._pending = _Pending(core.last_index + 1, core.term, ())
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 1
    unfit(cluster, 1)
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id != 1


def test_the_leadership_does_not_move_to_an_unfit_node_of_higher_priority() -> None:
    cluster = preferring(2)
    unfit(cluster, 2)
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (1, [])


def test_the_leadership_does_not_move_to_a_node_that_is_far_behind() -> None:
    # A transfer blocks all writes until the successor has every entry.
    cluster = MemberCluster(3)
    behind(cluster, 2, HANDOVER_ENTRIES + 1)
    cluster.do(update(2, priority=5))
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert (cluster.leader.id, transfers(cluster)) == (1, [])
    assert cluster.leader.core.transfer_target == 0
    cluster.heal()
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 2


def test_a_leader_pauses_after_a_failed_leadership_transfer() -> None:
    cluster = preferring(2)
    asked: list[int] = []

    def swallow(message: Message) -> bool:
        if isinstance(message, TimeoutNow):
            asked.append(message.to)
            return False
        return True

    cluster.filter = swallow
    cluster.run(HANDOVER_INTERVAL_TIMEOUTS * ELECTION_TIMEOUT_TICKS)
    assert asked == [2]
    cluster.run(2 * ELECTION_TIMEOUT_TICKS)
    assert asked == [2, 2]


def test_a_leader_starts_no_transfer_to_the_preferred_node_until_it_is_reachable() -> None:
    # A transfer to an unreachable node would block all writes for an election timeout.
    cluster = MemberCluster(3)
    cluster.isolate(2)
    cluster.run(ELECTION_TIMEOUT_TICKS)
    cluster.do(update(2, priority=5))
    for _ in range(3 * ELECTION_TIMEOUT_TICKS):
        cluster.run()
        assert cluster.leader.core.transfer_target == 0
    assert cluster.leader.id == 1
    cluster.heal()
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert cluster.leader.id == 2
