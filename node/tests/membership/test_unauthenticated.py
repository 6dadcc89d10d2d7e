"""Registrations at a node that serves only its gateway (node/access/unauthenticated.py)."""

import pytest
from msgspec.structs import replace

from metastore.node.access.unauthenticated import (
    NOT_ADDED,
    ONLY_THE_GATEWAY,
    admitted_or_refusal,
    with_own_directory,
)
from metastore.node.member_record import Membership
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
from metastore.transport.protocol import member_ops, schema
from metastore.transport.protocol.envelope import ReadLevel, Request
from metastore.transport.protocol.member_ops import Enrollment, MemberChange

OTHER = 666  # the directory of the stranger
ADDED = awaiting(three(), record(4, directory_id=0))


def enroll(node_id: int, addresses: tuple[str, ...], directory_id: int = OTHER) -> MemberChange:
    return Enrollment(node_id, "voter", *addresses, directory_id, 0, 0)


def outcome(
    membership: Membership, *changes: MemberChange, has_leader: bool = True
) -> MemberChange | str:
    """Returns the change that the node carries out, or the refusal."""
    request = schema.encode_request([member_ops.member_change(changes)])
    frame = Request(1, ReadLevel.LINEARIZABLE, request)
    admitted = admitted_or_refusal(frame, membership, has_leader=has_leader)
    if isinstance(admitted, str):
        return admitted
    assert isinstance(admitted, Request)
    (change,) = schema.decode_client_request(admitted.request)[0].changes
    return change


@pytest.mark.parametrize(
    "change",
    [
        join(2, name="new name"),
        join(4),
        enroll(0, places(4)),
        enroll(4, places(4)),
        enroll(0, places(2), directory(2)),
    ],
)
def test_a_member_and_an_added_node_register(change: MemberChange) -> None:
    assert outcome(ADDED, change) == change


@pytest.mark.parametrize(
    "change",
    [
        join(5),
        enroll(0, places(5)),
        enroll(5, places(5)),
        join(4, host="elsewhere"),
        join(4, host="elsewhere", directory_id=0),
        enroll(4, places(4, "elsewhere")),
        enroll(0, (*places(4)[:3], "tcp://elsewhere:1")),  # would get a snapshot
        join(2, directory_id=OTHER),
        enroll(2, places(2)),
        enroll(0, places(2)),
        enroll(2, places(2, "elsewhere")),
        enroll(5, places(5), directory_id=0),
    ],
)
def test_a_stranger_neither_joins_nor_takes_the_place_of_a_member(change: MemberChange) -> None:
    assert outcome(ADDED, change) == NOT_ADDED


@pytest.mark.parametrize(
    "changes", [[add(5)], [promote(4)], [remove(2)], [update(2)], [join(2), remove(3)]]
)
def test_a_stranger_makes_no_other_change(changes: list[MemberChange]) -> None:
    assert outcome(ADDED, *changes) == ONLY_THE_GATEWAY


def test_a_node_without_a_leader_names_its_voters_and_advises_no_membership_change() -> None:
    refusal = outcome(ADDED, join(5), has_leader=False)
    assert isinstance(refusal, str)
    assert "the voters 1, 2, 3;" in refusal
    assert "runbooks/lost-quorum.md" in refusal
    assert "etcdctl member" not in refusal


def test_only_a_sole_member_moves_by_its_registration() -> None:
    moved = join(1, host="elsewhere")
    assert outcome(three(), moved) == join(1)
    assert outcome(bootstrapped(record(1)), moved) == moved


def test_a_restored_member_registers_at_its_address() -> None:
    restored = bootstrapped(record(1), record(2, directory_id=0))
    assert outcome(restored, join(2)) == join(2)
    assert outcome(restored, join(2, host="elsewhere")) == NOT_ADDED


def test_a_sole_restored_member_moves_and_no_stranger_takes_its_place() -> None:
    restored = with_own_directory(
        bootstrapped(record(1, directory_id=0)), 1, record(1).directory_id
    )
    assert outcome(restored, join(1, host="elsewhere")) == join(1, host="elsewhere")
    assert outcome(restored, join(1, directory_id=OTHER)) == NOT_ADDED


def test_a_removed_node_reaches_the_leader_which_stops_it() -> None:
    assert outcome(replace(three(), removed=(5,)), join(5)) == join(5)


def test_nobody_can_claim_to_be_a_voter_of_a_newer_member_list() -> None:
    assert outcome(ADDED, replace(join(4), voter_index=99)) == join(4)
    assert outcome(ADDED, replace(join(5), voter_index=99)) == NOT_ADDED
