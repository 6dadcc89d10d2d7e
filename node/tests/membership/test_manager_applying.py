"""The effect of applied entries and snapshots on the member record and on waiting requests."""

import pytest

from metastore.engines.contract import EntryUnreadable
from metastore.node.member_record import Membership, RecordDamaged, encode_edits
from metastore.node.raft.messages import TimeoutNow
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    Entry,
    EntryType,
)
from metastore.node.raft.node import RaftCore
from metastore.node.tests.captured_logs import capture_logs
from metastore.node.tests.membership.member_cluster import (
    ELECTION_TIMEOUT_TICKS,
    MemberCluster,
    MemberServer,
)
from metastore.node.tests.membership.member_records import (
    add,
    bootstrapped,
    join,
    record,
    three,
    update,
)
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import member_change
from metastore.transport.protocol.schema import Code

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
    with pytest.raises(EntryUnreadable, match=r"entry 9 .* upgrade this node"):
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
    assert found.fields[0].startswith("metastore: the change could not be made: ")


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
        ("another leader's change took its place",),
    )


def test_a_request_whose_applied_entry_contains_no_change_is_answered_with_unavailable() -> None:
    cluster = MemberCluster(3)
    server = cluster.at(1)
    waiter = cluster.send_request(1, member_change([add(4)]))
    server.manager.on_applied(server.core.last_index - 1)
    assert cluster.outcome(1, waiter) is None
    server.manager.on_applied(server.core.last_index)
    found = cluster.outcome(1, waiter)
    assert found is not None
    assert found.code == ErrorCode.UNAVAILABLE


def test_a_request_whose_change_raft_replaced_by_an_empty_entry_is_still_answered(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = MemberCluster(3)
    core = cluster.at(1).core
    core.propose_change(ConfigurationChange((Change(ChangeType.UPDATE, 2),)))
    monkeypatch.setattr(RaftCore, "may_propose_change", True)
    waiter = cluster.begin(1, add(4))
    assert cluster.outcome(1, waiter) is None
    other = cluster.outcome(1, cluster.begin(1, add(5)))
    assert other is not None
    assert other.code == ErrorCode.UNAVAILABLE, "or the first would be forgotten"
    cluster.run()
    found = cluster.outcome(1, waiter)
    assert found is not None
    assert found.code == ErrorCode.UNAVAILABLE


def test_a_snapshot_replaces_the_record() -> None:
    cluster = MemberCluster(3)
    newer = three().changed(three().configuration, put=[record(9)], index=20)
    cluster.manager(2).on_installed(newer.encode())
    assert cluster.manager(2).membership == newer
    assert cluster.at(2).changes == [newer]
    with pytest.raises(RecordDamaged):
        cluster.manager(2).on_installed(b"\xc1")


def test_all_nodes_have_the_record_of_the_leader_after_each_change() -> None:
    cluster = MemberCluster(3)
    for change in (add(4), update(2, priority=3), join(5, "learner")):
        cluster.do(change)
        cluster.run()
        records = [cluster.manager(node_id).membership for node_id in (1, 2, 3)]
        assert records == [cluster.membership] * 3
    assert cluster.membership.index == cluster.leader.core.last_index


def test_a_learner_s_record_survives_its_restart_from_a_snapshot() -> None:
    # E7
    cluster = MemberCluster(3)
    cluster.start(4)
    cluster.do(join(4, "learner"))
    cluster.do(update(4, priority=2))
    cluster.run()
    restarted = MemberServer(4, Membership.decode(cluster.membership.encode()))
    assert restarted.manager.membership.get(4) == record(4, "learner", priority=2)
    restarted.tick(3 * ELECTION_TIMEOUT_TICKS)
    assert restarted.read() == [], "it never campaigns"
