"""A change of the members never leaves a cluster without a possible quorum."""

from collections.abc import Collection

import pytest

from metastore.node.member_record import Membership
from metastore.node.membership.planning import ChangeDenied, ChangePlan
from metastore.node.tests.membership.member_plans import planned
from metastore.node.tests.membership.member_records import (
    add,
    bootstrapped,
    join,
    promote,
    record,
    remove,
    with_learner,
)
from metastore.transport.protocol.member_ops import MemberChange
from metastore.transport.protocol.results import Code


def of(*roles: str) -> Membership:
    return bootstrapped(*(record(node_id, role) for node_id, role in enumerate(roles, 1)))


def refusal(
    membership: Membership, *changes: MemberChange, alive: Collection[int] = (2, 3, 4)
) -> str:
    found = planned(membership, *changes, alive=alive)
    assert isinstance(found, ChangeDenied), found
    assert found.failure.code is Code.FAILED_PRECONDITION
    return found.message


def test_a_quorum_refusal_lists_the_missing_voters() -> None:
    assert "1, 2, 4, only one is reachable; missing: 2, 4" in refusal(
        of(*["voter"] * 4), remove(3), alive=(3,)
    )


def test_a_quorum_refusal_states_how_many_voters_answer() -> None:
    message = refusal(of(*["voter"] * 6), remove(3), alive=(2, 3))
    assert "of the voters 1, 2, 4, 5, 6, only 2 are reachable; missing: 4, 5, 6." in message
    message = refusal(of("voter", "voter", "voter"), remove(1), alive=())
    assert "of the voters 2, 3, none is reachable; missing: 2, 3." in message


@pytest.mark.parametrize("change", [remove(2)], ids=str)
def test_the_quorum_check_counts_the_voters_after_the_change(change: MemberChange) -> None:
    three = of("voter", "voter", "voter")
    assert "would lose the quorum" in refusal(three, change, alive=(2,))
    assert isinstance(planned(three, change, alive=(3,)), ChangePlan), (
        "node 2 is down, so removing it must keep the quorum"
    )
    assert isinstance(planned(three, change, alive=(2,), is_forced=True), ChangePlan)


def test_a_promotion_that_would_lose_the_quorum_is_refused() -> None:
    membership = with_learner(of("voter", "voter", "voter"), record(4, "learner"))
    assert "of the voters 1, 2, 3, 4, only 2 are reachable" in refusal(
        membership, promote(4), alive=(2,)
    )
    assert isinstance(planned(membership, promote(4), alive=(2, 4)), ChangePlan)


def test_a_quorum_refusal_is_marked_as_temporary() -> None:
    found = planned(of("voter", "voter", "voter"), remove(2), alive=())
    assert isinstance(found, ChangeDenied)
    assert found.is_temporary


@pytest.mark.parametrize("change", [add(4), join(4), remove(5)], ids=str)
def test_nonvoting_members_can_be_added_and_removed_while_voters_are_down(
    change: MemberChange,
) -> None:
    membership = with_learner(of("voter", "voter", "voter"), record(5, "learner"))
    assert isinstance(planned(membership, change, alive=()), ChangePlan)


def test_a_joint_change_needs_a_quorum_of_the_old_and_of_the_new_voters() -> None:
    five = of(*["voter"] * 5)
    assert isinstance(planned(five, remove(4), remove(5), alive=(2, 3)), ChangePlan)
    # The new half alone would do: 1 and 2 of 1, 2, 3.
    assert "of the voters 1, 2, 3, 4, 5, only 2 are reachable" in refusal(
        five, remove(4), remove(5), alive=(2,)
    )
    # The old half alone would do: 1, 4 and 5 of all.
    assert "of the voters 1, 2, 3, only one is reachable" in refusal(
        five, remove(4), remove(5), alive=(4, 5)
    )


@pytest.mark.parametrize("change", [remove(1)], ids=str)
def test_removing_or_replacing_the_only_voter_is_refused_even_if_forced(
    change: MemberChange,
) -> None:
    membership = with_learner(of("voter"), record(2, "learner"))
    found = planned(membership, change, alive=(2,), is_forced=True)
    assert isinstance(found, ChangeDenied)
    assert "no voter would be left" in found.message


def test_removing_all_voters_at_once_is_refused_even_if_forced() -> None:
    assert isinstance(
        planned(of("voter", "voter"), remove(1), remove(2), alive=(2,), is_forced=True),
        ChangeDenied,
    )
