"""Rules for all membership changes: ids, addresses, the number of members, and joint changes."""

import pytest

from metastore.node.member_record import decode_edits
from metastore.node.membership.drafts import ChangePlan
from metastore.node.raft.model import Change as RaftChange
from metastore.node.raft.model import ChangeType, ConfigurationState, Transition
from metastore.node.settings.values import MEMBERS_MAX, NODE_ID_MAX
from metastore.node.tests.membership.member_plans import LEARNER_4, made, one, planned, refusal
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
from metastore.transport.protocol.member_ops import PRIORITY_MAX, Change
from metastore.transport.protocol.schema import Code


@pytest.mark.parametrize("node_id", [0, NODE_ID_MAX + 1])
@pytest.mark.parametrize("make", [add, join, remove])
def test_a_change_with_an_invalid_node_id_is_refused(make: type, node_id: int) -> None:
    message = refusal(three(), make(4)._replace(node_id=node_id), code=Code.INVALID_ARGUMENT)
    assert message == f"metastore: {node_id} is not a node id; take one from 1 to {NODE_ID_MAX}"


def test_a_request_with_two_changes_of_one_node_is_refused() -> None:
    message = refusal(three(), add(4), remove(4), code=Code.INVALID_ARGUMENT)
    assert message == "metastore: node 4 is listed twice; make its changes one after the other"


@pytest.mark.parametrize("change", [add(4, priority=PRIORITY_MAX + 1), update(3, priority=1001)])
def test_a_priority_has_a_limit(change: Change) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert message == "metastore: 1001 is not a priority; take one from 0 to 1000"


BAD = "tcp://*:1"


@pytest.mark.parametrize(
    "change",
    [
        (1, 4, "voter", *places(4)[:3], BAD, 0, ""),
        (2, 4, "voter", BAD, *places(4)[1:], 5, "", "", "", 1, None),
        (2, 3, "voter", BAD, *places(3)[1:], directory(3), "", "", "", 1, None),
        update(3, ("", "", BAD, "")),
        (1, 4, "voter", *places(4)[:3], "tcp://0.0.0.0:7044", 0, ""),
        (1, 4, "voter", *places(4)[:3], "", 0, ""),
        (2, 4, "voter", *places(4)[:3], "nowhere", 5, "", "", "", 1, None),
    ],
    ids=str,
)
def test_an_address_must_be_one_that_others_can_reach(change: Change) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert message.startswith(f"metastore: node {change[1]}: address ")
    assert message.endswith("; use an address that the other nodes can reach")


@pytest.mark.parametrize(
    "change",
    [
        (1, 4, "voter", *places(4)[:3], places(2)[0], 0, ""),
        (2, 4, "voter", places(2)[0], *places(4)[1:], 5, "", "", "", 1, None),
        update(3, ("", places(2)[0], "", "")),
    ],
    ids=str,
)
def test_an_address_of_another_member_is_refused(change: Change) -> None:
    assert refusal(three(), change) == (
        f"metastore: tcp://here:20 is an address of node 2; give node {change[1]} another one, or "
        "update or remove node 2 first"
    )


def test_an_unregistered_initial_member_cannot_register_with_the_address_of_another_member() -> (
    None
):
    membership = bootstrapped(record(1), record(2), record(3, directory_id=0))
    assert "is an address of node 2" in refusal(
        membership, (2, 3, "voter", *places(2), 5, "", "", "", 1, None)
    )


def test_two_members_can_swap_addresses_in_one_request() -> None:
    found = planned(three(), update(2, places(3)), update(3, places(2)))
    assert isinstance(found, ChangePlan)


def test_an_address_is_free_if_its_member_is_removed_in_the_same_request() -> None:
    assert isinstance(planned(three(), remove(3), update(2, places(3))), ChangePlan)


@pytest.mark.parametrize("change", [(1, 4, "voter", *places(4)[:3], places(4)[0], 0, "")])
def test_one_address_for_two_sockets_is_refused(change: Change) -> None:
    message = refusal(three(), change, code=Code.INVALID_ARGUMENT)
    assert message == (
        "metastore: node 4 has one address for two sockets; give each socket its own"
    )


def test_adding_a_member_to_a_full_cluster_is_refused() -> None:
    learners = [record(node_id, "learner") for node_id in range(2, MEMBERS_MAX + 1)]
    full = bootstrapped(record(1), *learners)
    message = refusal(full, add(MEMBERS_MAX + 1), code=Code.RESOURCE_EXHAUSTED)
    assert message == f"metastore: a cluster has at most {MEMBERS_MAX} members; remove one first"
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
    put, removed = decode_edits(found.change.context)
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
