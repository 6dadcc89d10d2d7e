"""Tests which replicas a comparison finds wrong, based on their digests."""

from itertools import product

import pytest
from msgspec.structs import replace

from metastore.engines.snapshots.digests import UNREADABLE
from metastore.node.consistency.comparison import (
    Agreement,
    ReplicaComparison,
    ReplicaDigest,
    replicas_of,
)
from metastore.node.member_record import MemberRecord, Membership, first_membership
from metastore.node.raft.model import ConfigurationState

X, Y, Z = (ReplicaDigest(1, letter * 16) for letter in (b"x", b"y", b"z"))
LOST = ReplicaDigest(1, UNREADABLE)
NEWER = ReplicaDigest(2, b"x" * 16)


def compared(
    answers: dict[int, ReplicaDigest], voters: int, learners: int = 0
) -> ReplicaComparison:
    """Returns a comparison with these answers. Voters have the first ids, followed by learners."""
    everybody = range(1, voters + learners + 1)
    replicas = {node_id: 100 + node_id for node_id in everybody}
    comparison = ReplicaComparison(9, 3, replicas, list(everybody)[:voters])
    for node_id, answer in answers.items():
        assert comparison.add(node_id, answer)
    return comparison


@pytest.mark.parametrize(
    ("answers", "voters", "divergent"),
    [
        ({1: X, 2: X, 3: X}, 3, []),
        ({1: X, 2: X, 3: Y}, 3, [3]),
        ({1: Y, 2: X, 3: X}, 3, [1]),
        ({1: X, 2: X}, 3, []),
        ({1: X, 2: Y}, 3, []),  # the third voter may decide
        ({1: X, 2: Y}, 2, []),  # nothing can decide
        ({1: X, 2: X, 3: X, 4: Y, 5: Z}, 5, [4, 5]),
        ({1: X, 2: X, 3: Y, 4: Y}, 5, []),
        ({1: X, 2: X, 3: Y, 4: Y}, 4, []),  # half is no majority
        ({1: X}, 1, []),
    ],
)
def test_a_replica_that_differs_from_a_majority_of_the_voters_is_wrong(
    answers: dict[int, ReplicaDigest], voters: int, divergent: list[int]
) -> None:
    assert compared(answers, voters).divergent() == divergent


@pytest.mark.parametrize(
    ("answers", "voters", "is_split", "has_no_majority"),
    [
        ({1: X, 2: X, 3: Y}, 3, False, False),
        ({1: X, 2: Y}, 3, True, False),
        ({1: X, 2: Y}, 2, True, True),
        ({1: X, 2: Y, 3: Z}, 3, True, True),
        ({1: X, 2: X, 3: Y, 4: Y}, 5, True, False),
        ({1: X, 2: X, 3: Y, 4: Y, 5: Z}, 5, True, True),
        ({1: X, 2: Y, 3: Z}, 5, True, False),
        ({1: X, 2: Y, 3: Z, 4: LOST}, 5, True, True),
        ({1: X}, 3, False, False),
        ({}, 3, False, False),
        ({1: LOST, 2: X}, 2, False, False),  # one is unreadable, the other is alone
    ],
)
def test_a_comparison_detects_a_split_and_whether_a_majority_is_still_possible(
    answers: dict[int, ReplicaDigest], voters: int, is_split: bool, has_no_majority: bool
) -> None:
    comparison = compared(answers, voters)
    assert (comparison.is_split, comparison.has_no_majority) == (is_split, has_no_majority)


def test_with_readable_digests_only_a_minority_of_the_voters_can_be_wrong() -> None:
    for voters in (1, 2, 3, 4, 5):
        for answers in product((None, X, Y, NEWER), repeat=voters):
            given = {
                place: message for place, message in enumerate(answers, 1) if message is not None
            }
            comparison = compared(given, voters)
            assert len(comparison.divergent()) * 2 < voters or not comparison.divergent()
            assert not (comparison.divergent() and comparison.is_split)
            assert comparison.is_split or not comparison.has_no_majority
            if comparison.has_no_majority:
                rest = {place: X for place in range(1, voters + 1) if place not in given}
                for place, message in rest.items():
                    comparison.add(place, message)
                assert comparison.right_or_none() is None, "has_no_majority must be final"


def test_a_learner_is_compared_but_does_not_count_for_the_majority() -> None:
    assert compared({1: X, 2: X, 4: Y}, 3, learners=1).divergent() == [4]
    assert compared({1: X, 4: X, 5: X}, 3, learners=2).right_or_none() is None
    assert not compared({1: X, 4: Y}, 3, learners=1).is_split


def test_a_replica_with_an_unreadable_state_is_always_wrong() -> None:
    assert compared({1: LOST}, 3).divergent() == [1]
    assert compared({1: LOST, 2: LOST, 3: X}, 3).divergent() == [1, 2]
    assert compared({1: LOST, 2: LOST, 3: LOST}, 3).right_or_none() is None


def test_digests_of_another_format_are_not_compared() -> None:
    comparison = compared({1: X, 2: X, 3: NEWER}, 3)
    assert comparison.divergent() == []
    assert comparison.verdict(3) is Agreement.OTHER_FORMAT
    half = compared({1: X, 2: NEWER}, 2)
    assert half.divergent() == []
    assert not half.is_split


def test_only_the_first_digest_of_a_replica_counts() -> None:
    comparison = compared({1: X, 2: X, 3: Y}, 3)
    assert not comparison.add(3, X)
    assert comparison.divergent() == [3]


def test_the_rows_contain_the_verdict_for_every_replica() -> None:
    assert compared({1: X, 2: X, 4: Y}, 3, learners=1).rows() == [
        (1, "agrees", X.value),
        (2, "agrees", X.value),
        (3, "silent", b""),
        (4, "differs", Y.value),
    ]
    assert [row[1] for row in compared({1: X}, 3).rows()] == ["undecided", "silent", "silent"]


def record(node_id: int, role: str) -> MemberRecord:
    return MemberRecord(node_id, role, "", "", "", "", directory_id=100 + node_id)


def membership() -> Membership:
    roles = ("voter", "voter", "voter", "learner")
    return first_membership([record(place, role) for place, role in enumerate(roles, 1)], 1)


def test_a_learner_is_compared_but_does_not_count_as_a_voter() -> None:
    assert replicas_of(membership()) == ({1: 101, 2: 102, 3: 103, 4: 104}, {1, 2, 3})


def test_a_member_outside_the_configuration_is_not_compared() -> None:
    awaited = replace(membership(), members=(*membership().members, record(5, "voter")))
    assert 5 not in replicas_of(awaited)[0]


def test_voters_of_both_halves_of_a_joint_configuration_count() -> None:
    joint = ConfigurationState(voters=(1, 3), voters_outgoing=(2, 3), learners=(4,))
    assert replicas_of(replace(membership(), configuration=joint))[1] == {1, 2, 3}
