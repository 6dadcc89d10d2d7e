"""The record of the members: the effect of entries on it, and its encoding."""

import msgpack
import pytest

from metastore.node.member_record import (
    MemberRecord,
    Membership,
    RecordDamaged,
    decode_edits,
    encode_edits,
)
from metastore.node.raft.model import ConfigurationState
from metastore.node.tests.membership.member_records import (
    awaiting,
    bootstrapped,
    directory,
    record,
    three,
    with_learner,
)
from metastore.transport.protocol.member_ops import MemberState

# A valid value followed by extra bytes. The value is nested too deeply for Python to print it.
# Found by scripts/fuzz.
DEEP_AND_MORE = b"\x91" * 1000 + b"\xc0" + b"more"

JOINT = ConfigurationState(voters=(1,), voters_outgoing=(1, 2, 3), auto_leave=True)


def test_all_initial_members_but_learners_vote_and_the_order_of_the_list_does_not_matter() -> None:
    made = bootstrapped(record(3), record(2, "learner"), record(1))
    assert made == bootstrapped(record(1), record(2, "learner"), record(3))
    assert made.configuration == ConfigurationState(voters=(1, 3), learners=(2,))


def test_an_encoded_record_decodes_to_the_same_record() -> None:
    reported = record(9, "learner", priority=4, name="nine", client_urls="http://h9:2379")
    made = three().changed(JOINT, put=[reported], removed=[2], index=7)
    assert (made.leaving, made.index) == ((2,), 7)
    assert Membership.decode(made.encode()) == made


def test_empty_bytes_decode_to_an_empty_record() -> None:
    assert Membership.decode(b"") == Membership()


def damaged(**fields: object) -> bytes:
    parts: dict[str, object] = {
        "format": 2,
        "configuration": ((1,), (), (), (), False),
        "members": [],
        "removed": (),
        "index": 1,
        "leaving": (),
        "bootstrap": (5, 6),
        "recovered_from": None,
    }
    return bytes(msgpack.packb(tuple((parts | fields).values())))


UNNAMED = (1, "voter", "a", "b", "c", "d", 77, 5)
NAMED = (*UNNAMED, "one", "http://h1:2379", "https://h1:2380", 1)


def test_a_record_of_this_version_is_read() -> None:
    made = Membership.decode(damaged(members=[NAMED]))
    assert (made.configuration.voters, made.members) == ((1,), (MemberRecord(*NAMED),))


@pytest.mark.parametrize(
    "data",
    [
        b"\xc1",
        b"\x01",
        damaged(format=3),
        damaged(format=1, members=[NAMED]),
        damaged(members=[UNNAMED]),
        damaged(members=[(*UNNAMED, "one", None, "", 1)]),
        damaged(configuration=((1,), (), (), False)),
        damaged(configuration=((1,), (), (), (), 0)),
        damaged(members=[(1, "king", "a", "b", "c", "d", 0, 0, "", "", "", 1)]),
        damaged(members=[(1, "voter", "a", "b", "c", b"d", 0, 0, "", "", "", 1)]),
        damaged(removed=("x",)),
        damaged(index=None),
        damaged(bootstrap=(5, -1)),
        damaged(recovered_from=(1, 2)),
        DEEP_AND_MORE,
    ],
)
def test_an_invalid_record_is_refused(data: bytes) -> None:
    with pytest.raises(RecordDamaged):
        Membership.decode(data)


def test_encoded_edits_decode_to_the_same_edits() -> None:
    assert decode_edits(encode_edits([record(4)], [2, 3], 5)) == ((record(4),), (2, 3), 5)
    assert decode_edits(b"") == ((), (), 0)


@pytest.mark.parametrize(
    "data",
    [
        b"\x01",
        msgpack.packb((3, [], [])),
        msgpack.packb((2, [], ["x"], 0)),
        msgpack.packb((2, [()], [], 0)),
        msgpack.packb((2, [UNNAMED], [], 0)),
        msgpack.packb(([2], [], [])),
        DEEP_AND_MORE,
    ],
)
def test_invalid_edits_are_refused(data: bytes) -> None:
    with pytest.raises(RecordDamaged):
        decode_edits(data)


def test_an_entry_adds_and_replaces_members() -> None:
    made = awaiting(three(), record(9))
    changed = made.changed(made.configuration, put=[record(9, priority=1), record(8)], index=5)
    assert [member.node_id for member in changed.members] == [1, 2, 3, 8, 9]
    assert changed.get(9) == record(9, priority=1)


def test_the_id_of_a_removed_member_stays_in_the_list_of_removed_ids() -> None:
    two = ConfigurationState(voters=(1, 2))
    changed = three().changed(two, removed=[3], index=5).changed(two, index=6)
    assert (changed.get(3), changed.removed, changed.leaving) == (None, (3,), ())


def test_a_removed_voter_keeps_its_record_until_the_joint_configuration_ends() -> None:
    # Otherwise the other nodes would close its connection, and the old voters could lose their
    # quorum.
    joint = three().changed(JOINT, removed=[2, 3], index=5)
    assert (joint.get(2), joint.removed) == (record(2), ())
    assert joint.state_of(record(2)) is MemberState.LEAVING
    left = joint.changed(ConfigurationState(voters=(1,)), index=6)
    assert (left.members, left.removed, left.leaving) == ((record(1),), (2, 3), ())


def test_a_replaced_member_is_expected_back_with_the_directory_that_took_its_place() -> None:
    joint = three().changed(JOINT, removed=[2], index=5)
    assert joint.get(3) == record(3), "a member's record must not change while it still votes"
    awaited = record(3, directory_id=9)
    left = joint.changed(ConfigurationState(voters=(1,)), put=[awaited], index=6)
    assert left.members == (record(1), awaited)
    assert left.state_of(awaited) is MemberState.AWAITED
    again = left.changed(left.configuration, put=[record(3)], index=7)
    assert again.get(3) == record(3)


@pytest.mark.parametrize(
    ("role", "state"),
    [
        ("voter", MemberState.JOINING),
        ("learner", MemberState.MEMBER),
    ],
)
def test_a_learner_with_the_role_of_a_voter_counts_as_joining(
    role: str, state: MemberState
) -> None:
    member = record(4, role)
    assert with_learner(three(), member).state_of(member) is state


def test_a_member_info_contains_the_recorded_fields_and_the_state() -> None:
    info = bootstrapped(record(1, priority=5)).infos()[0]
    assert (info.node_id, info.role, info.state) == (1, "voter", "member")
    assert (info.directory_id, info.priority, info.client) == (directory(1), 5, "tcp://here:11")
