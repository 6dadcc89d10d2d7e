"""Membership requests: their encoding and decoding, and the message of each refusal.

The decoder must raise no other error than MalformedRequest, for any bytes from a client.
"""

from typing import Any, get_args

import msgpack
import pytest
from msgspec import structs, to_builtins

from metastore.transport.protocol.member_ops import (
    CHANGES_MAX,
    TEXT_CHARACTERS_MAX,
    Announcement,
    ChangeMembers,
    CheckReplicas,
    Enrollment,
    JoinRequest,
    ListMembers,
    MemberChange,
    MemberUpdate,
    MoveLeader,
    Probe,
    Promote,
    Remove,
    Role,
    member_change,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.schema import (
    MalformedRequest,
    UnknownOperation,
    decode_client_request,
    decode_request,
    encode_request,
)

PLACES = ("tcp://h4:1", "tcp://h4:2", "tcp://h4:3", "tcp://h4:4")
ONE_OF_EACH: list[MemberChange] = [
    Announcement(4, Role.LEARNER, *PLACES, 10, "https://h4:2380"),
    JoinRequest(4, Role.VOTER, *PLACES, (1 << 64) - 1, "four", "http://h:1", "", 1, (5, 0), 9),
    Promote(4),
    Remove(4),
    MemberUpdate(4, "", "tcp://h9:2", "", "", None, ""),
    Enrollment(0, Role.VOTER, "a", "b", "c", "d", 77, 4, 9),
    Probe(4, 77, 1, (5, 6), 9),
]
every_change = pytest.mark.parametrize("change", ONE_OF_EACH, ids=lambda one: type(one).__name__)


def decoded(operation: Operation) -> Operation:
    (found,) = decode_client_request(encode_request([operation]))
    return found


def refusal(content: Any) -> str:
    with pytest.raises(MalformedRequest) as caught:
        decode_client_request(msgpack.packb(content))
    return str(caught.value)


def refusal_of(*changes: Any, is_forced: Any = False) -> str:
    return refusal([[49, list(changes), is_forced]])


@pytest.mark.parametrize(
    "operation", [ListMembers(), CheckReplicas(), MoveLeader(0), MoveLeader((1 << 64) - 1)]
)
def test_an_operation_on_the_members_is_for_a_node_and_not_for_a_store(
    operation: Operation,
) -> None:
    assert decoded(operation) == operation
    with pytest.raises(UnknownOperation):
        decode_request(encode_request([operation]))


@every_change
@pytest.mark.parametrize("is_forced", [False, True])
def test_an_encoded_change_of_each_kind_decodes_to_the_same_change(
    change: MemberChange, is_forced: bool
) -> None:
    assert set(map(type, ONE_OF_EACH)) == set(get_args(MemberChange))
    assert decoded(member_change([change], is_forced=is_forced)) == ChangeMembers(
        (change,), is_forced
    )


@every_change
@pytest.mark.parametrize("wrong", [True, -1, b"x", []], ids=repr)
def test_no_field_takes_a_value_of_another_type(change: MemberChange, wrong: object) -> None:
    array = to_builtins(change)
    for place in range(len(array)):
        assert refusal_of([*array[:place], wrong, *array[place + 1 :]])


@every_change
def test_a_change_with_a_field_too_many_or_too_few_is_refused(change: MemberChange) -> None:
    array = to_builtins(change)
    assert "expected array of at most" in refusal_of([*array, ""])
    assert "expected array of at least" in refusal_of(array[:-1])


@pytest.mark.parametrize("change", ONE_OF_EACH[:2])
def test_an_unknown_role_is_refused_with_a_short_message(change: MemberChange) -> None:
    assert "'leader'" in refusal_of(to_builtins(structs.replace(change, role="leader")))
    assert len(refusal_of(to_builtins(structs.replace(change, role="x" * 10_000)))) < 300
    assert refusal_of(to_builtins(structs.replace(change, role=" - at `$[9][9][9]`")))


def test_an_address_over_the_length_limit_is_refused() -> None:
    longest = MemberUpdate(4, "t" * TEXT_CHARACTERS_MAX, "", "", "", None, "")
    assert decoded(member_change([longest]))
    too_long = structs.replace(longest, peer=longest.peer + "t")
    assert f"length <= {TEXT_CHARACTERS_MAX}" in refusal_of(to_builtins(too_long))


def test_a_request_with_no_changes_or_too_many_is_refused() -> None:
    most = [Remove(node_id) for node_id in range(1, CHANGES_MAX + 1)]
    assert decoded(member_change(most))
    assert "length <= 16" in refusal_of(*to_builtins(most), [4, 99])
    assert "length >= 1" in refusal_of()


@pytest.mark.parametrize("change", ONE_OF_EACH[-2:])
def test_an_enrollment_or_a_probe_must_be_the_only_change(change: MemberChange) -> None:
    assert "only change in its request" in refusal_of([4, 4], to_builtins(change))


@pytest.mark.parametrize("change", [[], [8, 4], 4, "remove", [True, 4], ["4", 4], {}], ids=repr)
def test_a_change_starts_with_its_kind(change: object) -> None:
    assert refusal_of(change).startswith("changes of ChangeMembers: ")


@pytest.mark.parametrize("is_forced", [0, 1, None, "no"], ids=repr)
def test_a_force_flag_that_is_not_a_boolean_is_refused(is_forced: object) -> None:
    assert "is_forced of ChangeMembers: expected bool" in refusal_of([4, 4], is_forced=is_forced)


@pytest.mark.parametrize("content", [[[48], [48]], [[48], [6, 1, False]], [[6, 1, False], [48]]])
def test_a_membership_request_must_contain_exactly_one_operation(content: object) -> None:
    assert refusal(content) == "unknown operation 48"


@pytest.mark.parametrize(
    "operation", [[], [47], [52], [48, 1], [51, 1], [True], [48.0], [50, True], [50, -1]]
)
def test_an_unknown_or_malformed_membership_operation_is_refused(operation: object) -> None:
    assert refusal([operation])
