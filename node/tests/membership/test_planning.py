"""The plan for each kind of membership change, and the message of each refusal.

The rules for voters are in test_planning_voters.py.
"""

import pytest
from msgspec import structs

from metastore.node.member_record import MemberRecord, Membership, decode_edits
from metastore.node.membership.planning import ChangeDenied, ChangePlan
from metastore.node.raft.model import Change as RaftChange
from metastore.node.raft.model import ChangeType, ConfigurationState, Transition
from metastore.node.settings.values import MEMBERS_MAX, NODE_ID_MAX
from metastore.node.tests.membership.member_plans import (
    LEARNER_4,
    REMOVED_5,
    made,
    one,
    planned,
    refusal,
)
from metastore.node.tests.membership.member_records import (
    add,
    awaiting,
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
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX
from metastore.transport.protocol.member_ops import (
    PRIORITY_MAX,
    Announcement,
    JoinRequest,
    MemberChange,
)
from metastore.transport.protocol.results import Code

# Add


def test_adding_a_node_records_it_without_changing_the_raft_configuration() -> None:
    found = made(three(), add(4, "learner", priority=3))
    expected = record(4, "learner", priority=3, directory_id=0)
    assert found == (one(ChangeType.UPDATE, 4), [expected])


@pytest.mark.parametrize("known", [record(4, directory_id=0), record(4)])
def test_adding_a_recorded_node_again_changes_nothing(known: MemberRecord) -> None:
    assert planned(awaiting(three(), known), add(4)) is None


def test_adding_a_member_again_with_another_role_is_refused() -> None:
    assert "`metastore member update 3`" in refusal(three(), add(3, "learner"))


def test_a_removed_node_cannot_be_added_again() -> None:
    assert "node 5 was removed" in refusal(REMOVED_5, add(5))


# Join


def test_a_new_node_joins_as_a_learner_and_its_requested_role_is_recorded() -> None:
    assert made(three(), join(4, "learner")) == (
        one(ChangeType.ADD_LEARNER, 4),
        [record(4, "learner")],
    )


def test_an_expected_node_joins_with_the_role_and_priority_that_the_operator_gave_it() -> None:
    awaited = record(4, "learner", directory_id=0, priority=2)
    found = made(awaiting(three(), awaited), join(4, "voter", host="there"))
    peer, client, status, snapshot = places(4, "there")
    joined = MemberRecord(4, "learner", peer, client, status, snapshot, directory(4), 2)
    assert found == (one(ChangeType.ADD_LEARNER, 4), [joined])


def test_the_first_registration_of_an_initial_member_records_its_data_directory() -> None:
    membership = bootstrapped(record(1), record(2, directory_id=0))
    assert made(membership, join(2)) == (one(ChangeType.UPDATE, 2), [record(2)])


def test_registering_a_member_again_at_the_same_addresses_changes_nothing() -> None:
    assert planned(three(), join(3, "learner")) is None


def test_new_addresses_of_a_registering_member_are_recorded() -> None:
    changes, put = made(three(), join(3, host="there"))
    assert changes == one(ChangeType.UPDATE, 3)
    assert [member.addresses for member in put] == [places(3, "there")]


def test_a_new_name_or_client_url_of_a_registering_member_is_recorded() -> None:
    named = record(3, name="c", client_urls="http://here:2379")
    changes, put = made(three(), join(3, name="c", client_urls="http://here:2379"))
    assert (changes, put) == (one(ChangeType.UPDATE, 3), [named])
    membership = bootstrapped(record(1), record(2), named)
    same = join(3, name="c", client_urls="http://here:2379")
    assert planned(membership, same) is None
    _, put = made(membership, join(3, name="c"))
    assert put == [record(3, name="c")]


def test_the_name_and_client_urls_of_a_joining_node_are_recorded() -> None:
    membership = awaiting(three(), record(4, "learner", directory_id=0))
    _, put = made(membership, join(4, name="d", client_urls="https://here:1,http://here:2"))
    assert put == [record(4, "learner", name="d", client_urls="https://here:1,http://here:2")]


def test_an_invalid_client_url_is_refused() -> None:
    message = refusal(three(), join(3, client_urls="here:2379"), code=Code.INVALID_ARGUMENT)
    assert message.startswith("metastore: node 3: URL 'here:2379': must look like http://")
    assert message.endswith("; correct etcd_advertise")


def test_a_registered_member_may_move_to_the_addresses_of_another_member() -> None:
    # Two members may have swapped their addresses. If this were refused, each of them would wait
    # until the record of the other one changes.
    member = record(3)
    change = JoinRequest(3, "voter", *places(2), member.directory_id, "", "", "", 1, None, 0)
    _, put = made(three(), change)
    assert [one.addresses for one in put] == [places(2)]


def test_registering_a_member_with_a_different_data_directory_is_refused() -> None:
    assert "metastore: this node has lost its data" in refusal(three(), join(3, directory_id=5))


def test_a_directory_that_began_empty_cannot_register_as_a_restored_voter() -> None:
    restored = bootstrapped(record(1), record(2, directory_id=0))
    emptied = join(2, directory_id=RESTORED_DIRECTORY_ID_MAX + 1)
    assert "this node has lost its data" in refusal(restored, emptied)


def test_a_removed_node_cannot_join_again() -> None:
    assert "metastore: this node was removed from the cluster" in refusal(REMOVED_5, join(5))


def test_a_join_without_a_data_directory_id_is_refused() -> None:
    message = refusal(three(), join(4, directory_id=0), code=Code.INVALID_ARGUMENT)
    assert "not a valid data directory id" in message


# Promote


def test_promoting_a_caught_up_learner_makes_it_a_voter_in_raft_and_in_the_record() -> None:
    assert made(LEARNER_4, promote(4)) == (one(ChangeType.ADD_VOTER, 4), [record(4)])


def test_promoting_a_voter_changes_nothing() -> None:
    assert planned(three(), promote(3)) is None


def test_a_learner_that_is_behind_is_not_promoted() -> None:
    assert "node 4 has not caught up" in refusal(LEARNER_4, promote(4))
    found = planned(LEARNER_4, promote(4), caught_up=())
    assert isinstance(found, ChangeDenied)
    assert found.is_temporary


def test_a_node_that_has_not_joined_is_not_promoted() -> None:
    assert refusal(awaiting(three(), record(4)), promote(4)) == (
        "metastore: node 4 has not joined yet; start it with a new data_dir, and "
        "promote it when it has caught up"
    )


# Remove, update, replace


def removals(
    membership: Membership, *changes: MemberChange
) -> tuple[list[RaftChange], tuple[int, ...]]:
    found = planned(membership, *changes)
    assert isinstance(found, ChangePlan), found
    put, removed, _ = decode_edits(found.change.context)
    assert not put
    return list(found.change.changes), removed


def test_a_member_is_removed_from_raft_and_from_the_record() -> None:
    assert removals(three(), remove(3)) == (one(ChangeType.REMOVE, 3), (3,))
    assert removals(LEARNER_4, remove(4)) == (one(ChangeType.REMOVE, 4), (4,))


def test_a_node_that_never_joined_is_removed_from_the_record() -> None:
    assert removals(awaiting(three(), record(4)), remove(4)) == (one(ChangeType.UPDATE, 4), (4,))


def test_removing_a_removed_member_changes_nothing() -> None:
    assert planned(REMOVED_5, remove(5)) is None


def test_a_plan_lists_the_members_that_leave_the_raft_configuration() -> None:
    leaves = {
        change: found.leaves
        for change in (remove(1), join(4), remove(4))
        if isinstance(found := planned(awaiting(three(), record(4)), change), ChangePlan)
    }
    assert leaves == {remove(1): {1}, join(4): set(), remove(4): set()}


def test_an_update_changes_only_the_given_fields() -> None:
    found = made(three(), update(3, ("", "tcp://there:1", "", ""), 9))
    peer, _, status, snapshot = places(3)
    changed = MemberRecord(3, "voter", peer, "tcp://there:1", status, snapshot, directory(3), 9)
    assert found == (one(ChangeType.UPDATE, 3), [changed])


@pytest.mark.parametrize("change", [update(3), update(3, places(3)), update(3, priority=0)])
def test_an_update_to_the_current_values_changes_nothing(change: MemberChange) -> None:
    assert planned(three(), change) is None


def test_a_priority_can_be_reset_to_zero() -> None:
    assert made(bootstrapped(record(1), record(2, priority=5)), update(2, priority=0))[1] == [
        record(2)
    ]


@pytest.mark.parametrize("change", [promote(9), remove(9), update(9)], ids=str)
def test_a_change_of_an_unknown_member_is_refused(change: MemberChange) -> None:
    message = refusal(three(), change, code=Code.NOT_FOUND)
    assert message == "metastore: there is no such member: 9; see `member list`"


@pytest.mark.parametrize("change", [promote(5), update(5)], ids=str)
def test_a_change_of_a_removed_member_is_refused(change: MemberChange) -> None:
    message = refusal(REMOVED_5, change, code=Code.NOT_FOUND)
    assert "no such member: 5; it was removed" in message


def test_peer_urls_stay_as_they_were_given_until_the_member_moves() -> None:
    given, other = "https://Here:40,https://spare:1", "http://here:40"
    _, (added,) = made(three(), add(4, peer_urls=given))
    awaited = awaiting(three(), added)

    def urls_after(change: MemberChange) -> str:
        _, (member,) = made(awaited, change)
        return member.peer_urls

    assert urls_after(join(4, peer_urls=other)) == urls_after(update(4, priority=1)) == given
    assert urls_after(update(4, peer_urls=other)) == other
    assert urls_after(join(4, host="there", peer_urls="https://there:40")) == "https://there:40"
    assert urls_after(join(4, host="there", peer_urls=other)) == ""
    assert urls_after(update(4, places(4, "there"))) == ""
    assert isinstance(planned(three(), add(4, peer_urls="here:40")), ChangeDenied)


@pytest.mark.parametrize("node_id", [0, NODE_ID_MAX + 1])
@pytest.mark.parametrize("make", [add, join, remove])
def test_a_change_with_an_invalid_node_id_is_refused(make: type, node_id: int) -> None:
    message = refusal(
        three(), structs.replace(make(4), node_id=node_id), code=Code.INVALID_ARGUMENT
    )
    assert f"from 1 to {NODE_ID_MAX}" in message


def test_a_request_with_two_changes_of_one_node_is_refused() -> None:
    message = refusal(three(), add(4), remove(4), code=Code.INVALID_ARGUMENT)
    assert "node 4 is listed twice" in message


@pytest.mark.parametrize("change", [add(4, priority=PRIORITY_MAX + 1), update(3, priority=1001)])
def test_a_priority_has_a_limit(change: MemberChange) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert "from 0 to 1000" in message


BAD = "tcp://*:1"


@pytest.mark.parametrize(
    "change",
    [
        Announcement(4, "voter", *places(4)[:3], BAD, 0, ""),
        JoinRequest(4, "voter", BAD, *places(4)[1:], 5, "", "", "", 1, None, 0),
        JoinRequest(3, "voter", BAD, *places(3)[1:], directory(3), "", "", "", 1, None, 0),
        update(3, ("", "", BAD, "")),
        Announcement(4, "voter", *places(4)[:3], "tcp://0.0.0.0:7044", 0, ""),
        Announcement(4, "voter", *places(4)[:3], "", 0, ""),
        JoinRequest(4, "voter", *places(4)[:3], "nowhere", 5, "", "", "", 1, None, 0),
    ],
    ids=str,
)
def test_an_address_must_be_one_that_others_can_reach(change: MemberChange) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert message.startswith(f"metastore: node {change.node_id}: address ")
    assert message.endswith("; use an address that the other nodes can reach")


@pytest.mark.parametrize(
    "change",
    [
        Announcement(4, "voter", *places(4)[:3], places(2)[0], 0, ""),
        JoinRequest(4, "voter", places(2)[0], *places(4)[1:], 5, "", "", "", 1, None, 0),
        update(3, ("", places(2)[0], "", "")),
    ],
    ids=str,
)
def test_an_address_of_another_member_is_refused(change: MemberChange) -> None:
    assert "metastore: tcp://here:20 is an address of node 2" in refusal(three(), change)


def test_an_unregistered_initial_member_cannot_register_with_the_address_of_another_member() -> (
    None
):
    membership = bootstrapped(record(1), record(2), record(3, directory_id=0))
    assert "is an address of node 2" in refusal(
        membership, JoinRequest(3, "voter", *places(2), 5, "", "", "", 1, None, 0)
    )


def test_two_members_can_swap_addresses_in_one_request() -> None:
    found = planned(three(), update(2, places(3)), update(3, places(2)))
    assert isinstance(found, ChangePlan)


def test_an_address_is_free_if_its_member_is_removed_in_the_same_request() -> None:
    assert isinstance(planned(three(), remove(3), update(2, places(3))), ChangePlan)


@pytest.mark.parametrize("change", [Announcement(4, "voter", *places(4)[:3], places(4)[0], 0, "")])
def test_one_address_for_two_sockets_is_refused(change: MemberChange) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert "same address for two sockets" in message


def test_adding_a_member_to_a_full_cluster_is_refused() -> None:
    learners = [record(node_id, "learner") for node_id in range(2, MEMBERS_MAX + 1)]
    full = bootstrapped(record(1), *learners)
    message = refusal(full, add(MEMBERS_MAX + 1), code=Code.RESOURCE_EXHAUSTED)
    assert f"at most {MEMBERS_MAX} members" in message
    assert isinstance(planned(full, remove(9), add(MEMBERS_MAX + 1)), ChangePlan)


# Several at once


def test_several_raft_changes_in_one_request_become_one_joint_change() -> None:
    found = planned(LEARNER_4, promote(4), remove(3), update(2, priority=1), add(5))
    assert isinstance(found, ChangePlan)
    assert found.change.transition is Transition.JOINT_IMPLICIT
    assert found.change.changes == (
        RaftChange(ChangeType.ADD_VOTER, 4),
        RaftChange(ChangeType.REMOVE, 3),
    )
    put, removed, _ = decode_edits(found.change.context)
    assert (sorted(member.node_id for member in put), removed) == ([2, 4, 5], (3,))


def test_changes_that_affect_only_the_record_need_no_joint_change() -> None:
    changes, put = made(three(), update(2, priority=1), update(3, priority=2))
    assert (changes, len(put)) == (one(ChangeType.UPDATE, 2), 2)


def test_one_refused_change_refuses_the_whole_request() -> None:
    assert "no such member: 9" in refusal(three(), add(4), promote(9), code=Code.NOT_FOUND)


def test_a_plan_uses_the_raft_configuration_and_not_the_recorded_roles() -> None:
    configuration = ConfigurationState(voters=(1, 2), learners=(3,))
    demoted = three().changed(configuration, index=9)
    found = planned(demoted, promote(3), caught_up=(3,))
    assert isinstance(found, ChangePlan)
    assert found.change.changes == (RaftChange(ChangeType.ADD_VOTER, 3),)
