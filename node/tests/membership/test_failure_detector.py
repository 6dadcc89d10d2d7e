"""Which members send messages, and for how long the other members have been silent."""

from types import SimpleNamespace

import pytest

from metastore.node.member_record import MemberRecord, Membership
from metastore.node.membership.failure_detector import FailureDetector
from metastore.node.raft.model import ConfigurationState, RaftRole

MEMBERSHIP = Membership(ConfigurationState(voters=(1, 2, 3), learners=(4,)))


@pytest.fixture
def core() -> SimpleNamespace:
    return SimpleNamespace(id=1, role=RaftRole.LEADER, hears_leader=True)


def tick(detector: FailureDetector, count: int) -> None:
    for _ in range(count):
        detector.on_tick(MEMBERSHIP)


def test_a_leader_counts_the_ticks_since_the_last_message_of_every_member(
    core: SimpleNamespace,
) -> None:
    detector = FailureDetector(core, 10)  # type: ignore[arg-type]
    tick(detector, 5)
    detector.heard(2)
    tick(detector, 10)
    assert detector.silence() == {2: 10, 3: 14, 4: 14}
    assert detector.alive() == {1, 2}
    tick(detector, 1)
    assert detector.alive() == {1}


def test_a_follower_counts_the_silence_of_voters_only_while_it_has_no_leader(
    core: SimpleNamespace,
) -> None:
    core.role = RaftRole.FOLLOWER
    detector = FailureDetector(core, 10)  # type: ignore[arg-type]
    tick(detector, 50)
    assert detector.silence() == {}
    core.hears_leader = False
    tick(detector, 1)
    assert detector.silence() == {2: 0, 3: 0}  # candidates send nothing to learners
    tick(detector, 4)
    assert detector.silence() == {2: 4, 3: 4}


def test_the_silence_of_a_replaced_node_ends_when_it_registers(core: SimpleNamespace) -> None:
    detector = FailureDetector(core, 10)  # type: ignore[arg-type]
    for directory_id in (5, 0, 7):
        record = MemberRecord(2, "voter", *["tcp://here:1"] * 4, directory_id=directory_id)
        membership = Membership(ConfigurationState(voters=(1, 2)), members=(record,))
        for _ in range(20):
            detector.on_tick(membership)
        assert detector.silence() == {2: 19}


def test_a_new_leader_keeps_the_silence_counts_from_its_time_as_a_candidate(
    core: SimpleNamespace,
) -> None:
    core.role, core.hears_leader = RaftRole.CANDIDATE, False
    detector = FailureDetector(core, 10)  # type: ignore[arg-type]
    tick(detector, 20)
    core.role, core.hears_leader = RaftRole.LEADER, True
    tick(detector, 1)
    assert detector.silence() == {2: 20, 3: 20, 4: 0}


def test_a_member_that_only_asks_the_leader_for_votes_is_silent_but_cannot_be_replaced(
    core: SimpleNamespace,
) -> None:
    detector = FailureDetector(core, 10)  # type: ignore[arg-type]
    for _ in range(4):
        tick(detector, 10)
        detector.heard(2, is_campaign=True)
    assert (detector.alive(), detector.silence()[2], detector.gone()) == ({1}, 39, [3, 4])
    core.role, core.hears_leader = RaftRole.FOLLOWER, False
    detector.heard(2, is_campaign=True)
    assert detector.silence()[2] == 0
