"""Which members send messages, and for how long the other members have been silent."""

from types import SimpleNamespace

import pytest

from metastore.node.member_record import MemberRecord, Membership
from metastore.node.membership.presence import Presence
from metastore.node.raft.model import ConfigurationState, RaftRole

MEMBERSHIP = Membership(ConfigurationState(voters=(1, 2, 3), learners=(4,)))


@pytest.fixture
def core() -> SimpleNamespace:
    return SimpleNamespace(id=1, role=RaftRole.LEADER, hears_leader=True)


def tick(presence: Presence, count: int) -> None:
    for _ in range(count):
        presence.on_tick(MEMBERSHIP)


def test_a_leader_counts_the_ticks_since_the_last_message_of_every_member(
    core: SimpleNamespace,
) -> None:
    presence = Presence(core, 10)  # type: ignore[arg-type]
    tick(presence, 5)
    presence.heard(2)
    tick(presence, 10)
    assert presence.silence() == {2: 10, 3: 14, 4: 14}
    assert presence.alive() == {1, 2}
    tick(presence, 1)
    assert presence.alive() == {1}


def test_a_follower_counts_the_silence_of_voters_only_while_it_has_no_leader(
    core: SimpleNamespace,
) -> None:
    core.role = RaftRole.FOLLOWER
    presence = Presence(core, 10)  # type: ignore[arg-type]
    tick(presence, 50)
    assert presence.silence() == {}
    core.hears_leader = False
    tick(presence, 1)
    assert presence.silence() == {2: 0, 3: 0}  # candidates send nothing to learners
    tick(presence, 4)
    assert presence.silence() == {2: 4, 3: 4}


def test_the_silence_of_a_replaced_node_ends_when_it_registers(core: SimpleNamespace) -> None:
    presence = Presence(core, 10)  # type: ignore[arg-type]
    for directory_id in (5, 0, 7):
        record = MemberRecord(2, "voter", *["tcp://here:1"] * 4, directory_id=directory_id)
        membership = Membership(ConfigurationState(voters=(1, 2)), members=(record,))
        for _ in range(20):
            presence.on_tick(membership)
        assert presence.silence() == {2: 19}


def test_a_new_leader_keeps_the_silence_counts_from_its_time_as_a_candidate(
    core: SimpleNamespace,
) -> None:
    core.role, core.hears_leader = RaftRole.CANDIDATE, False
    presence = Presence(core, 10)  # type: ignore[arg-type]
    tick(presence, 20)
    core.role, core.hears_leader = RaftRole.LEADER, True
    tick(presence, 1)
    assert presence.silence() == {2: 20, 3: 20, 4: 0}


def test_a_member_that_only_asks_the_leader_for_votes_is_silent_but_cannot_be_replaced(
    core: SimpleNamespace,
) -> None:
    presence = Presence(core, 10)  # type: ignore[arg-type]
    for _ in range(4):
        tick(presence, 10)
        presence.heard(2, is_campaign=True)
    assert (presence.alive(), presence.silence()[2], presence.gone()) == ({1}, 39, [3, 4])
    core.role, core.hears_leader = RaftRole.FOLLOWER, False
    presence.heard(2, is_campaign=True)
    assert presence.silence()[2] == 0
