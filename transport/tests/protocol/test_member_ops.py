"""Membership requests: their encoding and decoding, and the message of each refusal.

The decoder must raise no other error than MalformedRequest, for any bytes from a client.
"""

from typing import Any

import msgpack
import pytest

from metastore.transport.protocol import member_ops
from metastore.transport.protocol.member_ops import (
    CHANGES_MAX,
    MEMBER_CHANGE,
    MEMBERS,
    MOVE_LEADER,
    TEXT_CHARACTERS_MAX,
    Change,
    ChangeKind,
    MemberRequest,
    Role,
    decode_member_request,
)
from metastore.transport.protocol.schema import encode_request
from metastore.transport.protocol.validation import MalformedRequest

PLACES = ("tcp://h4:1", "tcp://h4:2", "tcp://h4:3", "tcp://h4:4")
ONE_OF_EACH: dict[ChangeKind, Change] = {
    ChangeKind.ADD: (1, 4, "learner", *PLACES, 10, "https://h4:2380"),
    ChangeKind.JOIN: (2, 4, "voter", *PLACES, (1 << 64) - 1, "four", "http://h:1", "", 1, (5, 0)),
    ChangeKind.PROMOTE: (3, 4),
    ChangeKind.REMOVE: (4, 4),
    ChangeKind.UPDATE: (5, 4, "", "tcp://h9:2", "", "", None, ""),
    ChangeKind.ENROLL: (6, 0, "voter", "a", "b", "c", "d", 77, 4, 9),
    ChangeKind.PROBE: (7, 4, 77, 1, (5, 6), 9),
}


def refusal(content: Any) -> str:
    with pytest.raises(MalformedRequest) as caught:
        decode_member_request(msgpack.packb(content))
    return str(caught.value)


def refusal_of(*changes: Any, is_forced: Any = False) -> str:
    return refusal([[MEMBER_CHANGE, list(changes), is_forced]])


def test_a_request_for_the_member_list_has_no_fields() -> None:
    request = decode_member_request(encode_request([member_ops.members()]))
    assert request == MemberRequest(MEMBERS)
    assert "has these fields" in refusal([[MEMBERS, 1]])


@pytest.mark.parametrize("target", [0, 3, (1 << 64) - 1])
def test_an_encoded_leadership_transfer_decodes_to_the_same_target(target: int) -> None:
    request = decode_member_request(encode_request([member_ops.move_leader(target)]))
    assert request == MemberRequest(MOVE_LEADER, target=target)


@pytest.mark.parametrize("kind", ChangeKind)
@pytest.mark.parametrize("is_forced", [False, True])
def test_an_encoded_change_of_each_kind_decodes_to_the_same_change(
    kind: ChangeKind, is_forced: bool
) -> None:
    operation = member_ops.member_change([ONE_OF_EACH[kind]], is_forced=is_forced)
    request = decode_member_request(encode_request([operation]))
    assert request == MemberRequest(MEMBER_CHANGE, (ONE_OF_EACH[kind],), is_forced)


@pytest.mark.parametrize("wrong", [True, -1, b"x", []], ids=repr)
@pytest.mark.parametrize("kind", ChangeKind)
def test_no_field_takes_a_value_of_another_type(kind: ChangeKind, wrong: object) -> None:
    change = ONE_OF_EACH[kind]
    for place in range(1, len(change)):
        assert refusal_of([*change[:place], wrong, *change[place + 1 :]])


@pytest.mark.parametrize("kind", [ChangeKind.ADD, ChangeKind.JOIN])
def test_an_unknown_role_is_refused(kind: ChangeKind) -> None:
    change = list(ONE_OF_EACH[kind])
    for role in Role:
        change[2] = role.value
        data = encode_request([member_ops.member_change([change])])
        assert decode_member_request(data).changes[0][2] == role
    change[2] = "leader"
    assert refusal_of(change) == "unknown role 'leader'"


def test_an_address_over_the_length_limit_is_refused() -> None:
    longest = "t" * TEXT_CHARACTERS_MAX
    update = [5, 4, longest, "", "", "", None, ""]
    assert decode_member_request(msgpack.packb([[MEMBER_CHANGE, [update], False]])).changes
    update[2] += "t"
    assert "peer: expected str of length <= 300" in refusal_of(update)


def test_a_request_with_no_changes_or_too_many_is_refused() -> None:
    most = [[4, node_id] for node_id in range(1, CHANGES_MAX + 1)]
    assert len(decode_member_request(msgpack.packb([[MEMBER_CHANGE, most, False]])).changes) == 16
    assert "17 changes" in refusal_of(*most, [4, 99])
    assert "0 changes" in refusal_of()


@pytest.mark.parametrize("change", [[], [8, 4], 4, "remove", [True, 4], ["4", 4], {}], ids=repr)
def test_a_change_starts_with_its_kind(change: object) -> None:
    assert refusal_of(change) == "a change is an array that starts with its kind"


@pytest.mark.parametrize("is_forced", [0, 1, None, "no"], ids=repr)
def test_a_force_flag_that_is_not_a_boolean_is_refused(is_forced: object) -> None:
    assert "has these fields" in refusal_of([4, 4], is_forced=is_forced)


@pytest.mark.parametrize(
    "content",
    [[], [[MEMBERS], [MEMBERS]], [[MEMBERS], [6, 1, False]], MEMBERS, [MEMBERS], {}, None],
    ids=repr,
)
def test_a_membership_request_must_contain_exactly_one_operation(content: object) -> None:
    assert refusal(content) == "an operation on the members is a request of its own"


@pytest.mark.parametrize(
    "operation", [[], [47], [52], [51, 1], [True], [48.0], [MOVE_LEADER, True], [MOVE_LEADER, -1]]
)
def test_an_unknown_or_malformed_membership_operation_is_refused(operation: object) -> None:
    assert "no operation on the members has these fields" in refusal([operation])
