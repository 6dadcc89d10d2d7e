"""Which members store data and are therefore compared."""

from dataclasses import replace

from metastore.node.consistency.comparison import replicas_of
from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.raft.model import ConfigurationState


def record(node_id: int, role: str) -> MemberRecord:
    return MemberRecord(node_id, role, "", "", "", "", directory_id=100 + node_id)


def membership() -> Membership:
    roles = ("voter", "voter", "witness", "learner")
    return first_membership([record(place, role) for place, role in enumerate(roles, 1)], 1)


def test_a_witness_is_not_compared_and_a_learner_does_not_count_as_a_voter() -> None:
    assert replicas_of(membership()) == ({1: 101, 2: 102, 4: 104}, {1, 2})


def test_a_member_outside_the_configuration_is_not_compared() -> None:
    awaited = replace(membership(), members=(*membership().members, record(5, "voter")))
    assert 5 not in replicas_of(awaited)[0]


def test_voters_of_both_halves_of_a_joint_configuration_count() -> None:
    joint = ConfigurationState(voters=(1, 3), voters_outgoing=(2, 3), learners=(4,))
    assert replicas_of(replace(membership(), configuration=joint))[1] == {1, 2}
