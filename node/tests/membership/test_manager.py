"""The membership manager in clusters in memory: members join, leave and are replaced."""

import pytest
from msgspec import structs

from metastore.engines.contract import EntryUnreadable
from metastore.node.member_record import RecordDamaged, encode_edits
from metastore.node.raft.messages import AppendEntriesReply, TimeoutNow
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    Entry,
    EntryType,
    RaftRole,
)
from metastore.node.raft.node import RaftCore
from metastore.node.tests.captured_logs import capture_logs
from metastore.node.tests.membership.member_cluster import CLUSTER_ID, MemberCluster
from metastore.node.tests.membership.member_records import (
    add,
    bootstrapped,
    directory,
    join,
    places,
    promote,
    record,
    remove,
    three,
    update,
)
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import MemberChange, MemberState, member_change
from metastore.transport.protocol.results import Code


def voters(cluster: MemberCluster) -> tuple[int, ...]:
    return cluster.membership.configuration.voters


def let_in(cluster: MemberCluster, node_id: int, role: str = "voter") -> None:
    """Lets the node join, and runs the cluster long enough for its promotion."""
    cluster.start(node_id)
    cluster.do(join(node_id, role))
    cluster.run(ELECTION_TIMEOUT_TICKS)


def test_a_cluster_grows_from_one_node_to_five_and_back() -> None:
    cluster = MemberCluster(1)
    for node_id in (2, 3, 4, 5):
        let_in(cluster, node_id)
        cluster.propose(1, b"write %d" % node_id)
    assert voters(cluster) == (1, 2, 3, 4, 5)
    assert len({s.manager.membership for s in map(cluster.at, range(1, 6))}) == 1
    for node_id in (1, 5, 4, 3):
        cluster.do(remove(node_id))
        del cluster.servers[node_id]
        cluster.propose(cluster.leader.id, b"write")
    assert (voters(cluster), cluster.membership.removed) == ((2,), (1, 3, 4, 5))
    assert cluster.leader.data.count(b"write") == 4


def test_a_joining_node_starts_as_a_learner_and_receives_the_record_with_the_log() -> None:
    cluster = MemberCluster(3)
    cluster.start(4)
    found = cluster.do(join(4))
    assert found.members[4].state == MemberState.JOINING
    assert found.fields[:2] == (cluster.leader.id, CLUSTER_ID)
    cluster.run()
    assert cluster.manager(4).membership == cluster.membership
    assert cluster.at(4).changes[-1] == cluster.membership


def test_a_new_node_leaves_one_line_of_administration_and_its_restart_none() -> None:
    cluster = MemberCluster(3)
    with capture_logs() as lines:
        let_in(cluster, 4)
        cluster.do(join(4))
    acts = [(one["action"], one["member"], one["role"]) for one in lines if "action" in one]
    assert acts == [("member join", 4, "voter")]


def test_a_learner_stays_one_through_updates_snapshots_and_a_new_leader_until_promoted() -> None:
    # E7
    cluster = MemberCluster(3)
    let_in(cluster, 4, "learner")
    cluster.do(update(4, places(4, "moved"), priority=7))
    encoded = cluster.membership.encode()
    cluster.manager(3).on_installed(encoded)
    cluster.move(2)
    cluster.run(ELECTION_TIMEOUT_TICKS)
    info = cluster.do(join(4, host="again")).members[4]
    wanted = (4, "learner", "member", *places(4, "again"), directory(4), 7, "", "", "")
    assert info == wanted
    assert cluster.at(4).core.role is RaftRole.FOLLOWER
    assert cluster.do(promote(4)).members[4].role == "voter"
    assert 4 in voters(cluster)


def test_two_voters_are_removed_at_once_through_a_joint_configuration() -> None:
    cluster = MemberCluster(5)
    waiter = cluster.send_request(1, member_change([remove(4), remove(5)]))
    assert cluster.outcome(1, waiter) is None
    cluster.settle()
    assert voters(cluster) == (1, 2, 3)
    assert cluster.membership.configuration.voters_outgoing == ()
    assert cluster.membership.removed == (4, 5)
    joint = [m for m in cluster.leader.changes if m.configuration.voters_outgoing]
    assert [(m.leaving, m.removed, len(m.members)) for m in joint] == [((4, 5), (), 5)]


def test_a_joint_change_is_answered_at_its_end_and_blocks_other_changes_until_then() -> None:
    cluster = MemberCluster(5)
    # The change is replicated, but not the entry that ends the joint configuration.
    first = cluster.leader.core.last_index + 1
    cluster.filter = lambda m: getattr(m, "prev_log_index", 0) < first
    waiter = cluster.begin(1, remove(4), remove(5))
    assert cluster.membership.configuration.voters_outgoing == (1, 2, 3, 4, 5)
    cluster.run()
    assert cluster.outcome(1, waiter) is None
    assert cluster.code(1, cluster.begin(1, update(2, priority=1))) == ErrorCode.UNAVAILABLE
    cluster.heal()
    cluster.run(2)
    found = cluster.outcome(1, waiter)
    assert found is not None
    assert set(found.members) == {1, 2, 3}


@pytest.mark.parametrize(
    "change",
    [
        add(6),
        join(6, "learner"),
        promote(4),
        remove(3),
        remove(5),
        update(2, places(2, "moved"), 4),
        join(2, host="moved"),
    ],
    ids=str,
)
def test_every_change_may_be_repeated(change: MemberChange) -> None:
    # 5 is awaited, 4 a learner that has caught up
    cluster = MemberCluster(3)
    let_in(cluster, 4, "learner")
    cluster.do(add(5))
    first = cluster.do(change)
    entries = cluster.leader.core.last_index
    again = cluster.do(change)
    assert again == first
    assert cluster.leader.core.last_index == entries, "a repeated change must not append an entry"


def test_a_leader_transfers_its_leadership_before_the_next_leader_removes_it() -> None:
    cluster = MemberCluster(3)
    waiter = cluster.begin(1, remove(1))
    assert cluster.manager(1).membership.removed == ()
    cluster.run()
    assert cluster.code(1, waiter) == ErrorCode.NOT_LEADER
    assert cluster.leader.id != 1
    cluster.do(remove(1))
    assert cluster.manager(1).was_removed
    assert voters(cluster) == (2, 3)


def test_a_leader_without_a_possible_successor_is_not_removed() -> None:
    cluster = MemberCluster([record(1), record(2), record(3)])
    cluster.isolate(2)
    cluster.run(ELECTION_TIMEOUT_TICKS + 1)
    message = cluster.refusal(remove(1), remove(3), is_forced=True)
    assert "none of the remaining voters" in message


def test_a_change_that_would_lose_the_quorum_is_refused_unless_forced() -> None:
    cluster = MemberCluster(3)
    cluster.isolate(3)
    cluster.run(ELECTION_TIMEOUT_TICKS + 1)
    assert "1, 3, only one is reachable; missing: 3" in cluster.refusal(remove(2))
    assert voters(cluster) == (1, 2, 3)
    cluster.do(remove(2), is_forced=True)
    assert 2 in cluster.membership.removed


@pytest.mark.parametrize(("turns", "counts"), [(-1, True), (0, False)])
def test_a_voter_counts_for_the_quorum_until_it_is_silent_for_an_election_timeout(
    turns: int, counts: bool
) -> None:
    cluster = MemberCluster(3)
    cluster.isolate(3)
    cluster.run(ELECTION_TIMEOUT_TICKS + turns)
    found = cluster.outcome(1, cluster.begin(1, remove(2)))
    assert found is not None
    assert (found.code == Code.OK) == counts


def test_a_new_leader_does_not_permanently_refuse_a_change_for_lack_of_a_quorum() -> None:
    cluster = MemberCluster(5)
    cluster.manager(2).failure_detector._last_message_ticks.clear()
    cluster.campaign(1)
    cluster.filter = lambda m: not {m.sender, m.to} & {3, 4} or m.sender == 2
    cluster.leader.core.transfer_leadership(2)
    cluster.settle()
    assert cluster.at(2).core.role is RaftRole.LEADER
    assert cluster.code(2, cluster.begin(2, remove(1))) == ErrorCode.UNAVAILABLE
    cluster.run()
    assert cluster.code(2, cluster.begin(2, remove(1))) == ErrorCode.UNAVAILABLE
    cluster.heal()
    cluster.do(remove(1))


def test_an_uncommitted_change_of_a_deposed_leader_is_discarded_on_all_nodes() -> None:
    # E4
    cluster = MemberCluster(3)
    before = cluster.membership
    cluster.isolate(1)
    waiter = cluster.begin(1, remove(3))
    assert cluster.outcome(1, waiter) is None
    cluster.run(3 * ELECTION_TIMEOUT_TICKS)
    assert cluster.code(1, waiter) == ErrorCode.NOT_LEADER
    cluster.heal()
    cluster.run(ELECTION_TIMEOUT_TICKS)
    assert [cluster.manager(node_id).membership for node_id in (1, 2, 3)] == [before] * 3
    cluster.do(add(4))
    assert cluster.manager(1).membership.get(4) == record(4, directory_id=0)


def test_a_new_leader_refuses_changes_until_it_has_committed_an_entry_of_its_term() -> None:
    # E1
    cluster = MemberCluster(4)
    cluster.filter = lambda m: not isinstance(m, AppendEntriesReply) or m.to != 2
    cluster.leader.core.transfer_leadership(2)
    cluster.settle()
    leader = cluster.at(2)
    assert leader.core.role is RaftRole.LEADER
    last_index = leader.core.last_index
    found = cluster.outcome(2, cluster.begin(2, add(5)))
    assert found is not None
    assert (found.code, leader.core.last_index) == (ErrorCode.UNAVAILABLE, last_index)


def test_a_follower_refuses_membership_changes() -> None:
    cluster = MemberCluster(3)
    found = cluster.outcome(2, cluster.begin(2, remove(3)))
    assert found == (ErrorCode.NOT_LEADER, ("this node is not the leader; node 1 is the leader",))


def test_a_join_from_another_bootstrap_is_logged_once_without_the_advice_for_the_sender() -> None:
    cluster = MemberCluster(3)
    with capture_logs() as logged:
        for _ in range(2):
            refused = cluster.ask(member_change([structs.replace(join(2), bootstrap=(5, 6))]))
            assert "start node 2 with a new data_dir" in refused.fields[0]
    (line,) = logged
    assert (line["event"], line["sender"]) == ("another bootstrap of this cluster exists", 2)
    assert "has a majority" in line["advice"]
    assert "new data_dir" not in str(line)


REMOVE_1 = (Change(ChangeType.REMOVE, 1),)


NO_VOTER_LEFT = ConfigurationChange(REMOVE_1, context=encode_edits([record(7)])).encode()


@pytest.mark.parametrize(
    "data",
    [
        b"\x07\x00",
        b"\x00\x01\x07" + bytes(8),
        ConfigurationChange(REMOVE_1, context=b"\x93\x03\x90\x90").encode(),
    ],
    ids=["transition", "change", "record"],
)
def test_an_entry_of_a_later_release_raises_an_error_that_advises_an_upgrade(
    data: bytes,
) -> None:  # I3
    server = MemberCluster(1).at(1)
    with pytest.raises(EntryUnreadable, match=r"entry 9 .* upgrade MetaStore"):
        server.manager.on_entry(Entry(1, 9, EntryType.CONFIGURATION, data))
    assert (server.manager.membership, server.changes) == (bootstrapped(record(1)), [])


def test_an_entry_that_cannot_be_applied_changes_nothing() -> None:
    data = NO_VOTER_LEFT
    cluster = MemberCluster(1)
    server = cluster.at(1)
    encoded = server.manager.on_entry(Entry(1, 9, EntryType.CONFIGURATION, data))
    assert encoded == bootstrapped(record(1)).encode()
    assert (server.manager.membership, server.changes) == (bootstrapped(record(1)), [])
    assert server.core.raft.configuration.voters == {1}


def test_each_applied_change_is_logged_with_the_members_and_voters_after_it() -> None:
    cluster = MemberCluster(3)
    with capture_logs() as logged:
        cluster.do(add(4))
    (line,) = (line for line in logged if line["node_id"] == 2)
    assert (line["log_level"], line["event"]) == ("info", "members changed")
    assert (line["members"], line["voters"]) == ([1, 2, 3, 4], [1, 2, 3])


def test_a_request_whose_entry_cannot_be_applied_is_answered_with_an_error() -> None:
    cluster = MemberCluster(1)
    server = cluster.at(1)
    waiter = cluster.send_request(1, member_change([add(4)]))
    entry = Entry(server.core.term, server.core.last_index, EntryType.CONFIGURATION, NO_VOTER_LEFT)
    server.manager.on_entry(entry)
    found = cluster.outcome(1, waiter)
    assert found is not None
    assert found.code == Code.FAILED_PRECONDITION
    assert found.fields[0].startswith("metastore: the membership change failed: ")


def test_a_request_whose_entry_another_leader_replaced_is_answered_with_not_leader() -> None:
    cluster = MemberCluster(3)
    term = cluster.leader.core.term
    cluster.isolate(1)
    waiter = cluster.begin(1, add(4))
    cluster.at(2).step(TimeoutNow(sender=1, to=2, term=term))
    cluster.settle()
    cluster.begin(2, add(5))
    cluster.heal()
    cluster.beat(2)
    assert cluster.manager(1).membership.get(5) is not None
    assert cluster.outcome(1, waiter) == (
        ErrorCode.NOT_LEADER,
        ("the change was superseded by another leader's change",),
    )


def test_a_request_whose_applied_entry_contains_no_change_is_answered_with_unavailable() -> None:
    cluster = MemberCluster(3)
    server = cluster.at(1)
    waiter = cluster.send_request(1, member_change([add(4)]))
    server.manager.on_applied(server.core.last_index - 1)
    assert cluster.outcome(1, waiter) is None
    server.manager.on_applied(server.core.last_index)
    assert cluster.code(1, waiter) == ErrorCode.UNAVAILABLE


def test_a_request_whose_change_raft_replaced_by_an_empty_entry_is_still_answered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = MemberCluster(3)
    core = cluster.at(1).core
    core.propose_change(ConfigurationChange((Change(ChangeType.UPDATE, 2),)))
    monkeypatch.setattr(RaftCore, "may_propose_change", True)
    waiter = cluster.begin(1, add(4))
    assert cluster.outcome(1, waiter) is None
    assert cluster.code(1, cluster.begin(1, add(5))) == ErrorCode.UNAVAILABLE, (
        "a second change must be refused while the first is pending"
    )
    cluster.run()
    assert cluster.code(1, waiter) == ErrorCode.UNAVAILABLE


def test_a_snapshot_replaces_the_record() -> None:
    cluster = MemberCluster(3)
    newer = three().changed(three().configuration, put=[record(9)], index=20)
    cluster.manager(2).on_installed(newer.encode())
    assert cluster.manager(2).membership == newer
    assert cluster.at(2).changes == [newer]
    with pytest.raises(RecordDamaged):
        cluster.manager(2).on_installed(b"\xc1")


def test_a_member_of_an_earlier_restore_does_not_seal_a_later_one() -> None:
    cluster = MemberCluster([record(node_id, directory_id=0) for node_id in (1, 2, 3)])
    unsealed = cluster.membership.bootstrap
    survivor = join(3, bootstrap=unsealed._replace(seal=directory(3)))
    assert cluster.code(1, cluster.begin(1, survivor)) == ErrorCode.UNAVAILABLE
    cluster.do(join(2, bootstrap=unsealed))
    assert "another bootstrap" in cluster.refusal(survivor)
