"""A sole voter leads only after it has contacted the other members that its settings name."""

from collections.abc import Callable

import pytest

from metastore.node.raft.model import Role
from metastore.node.runtime.voting_rules import LoneVoter
from metastore.node.storage.identity import OtherBootstrap
from metastore.node.tests.driven_node import Runtime

MakeRuntime = Callable[..., Runtime]
APART = OtherBootstrap("another bootstrap")


def test_a_single_node_starts_an_election_immediately(make_runtime: MakeRuntime) -> None:
    core = make_runtime((1,)).core
    LoneVoter(core, False).begin()
    assert core.role is not Role.FOLLOWER


def test_a_sole_voter_contacts_the_other_members_in_its_settings_before_it_leads(
    make_runtime: MakeRuntime,
) -> None:
    core = make_runtime((1,)).core
    lone = LoneVoter(core, True)
    lone.begin()
    assert lone.is_waiting
    assert core.role is Role.FOLLOWER
    lone.on_asked(None)
    assert not lone.is_waiting
    assert core.role is not Role.FOLLOWER


def test_a_sole_voter_stops_if_another_cluster_with_the_same_name_has_a_leader(
    make_runtime: MakeRuntime,
) -> None:
    lone = LoneVoter(make_runtime((1,)).core, True)
    with pytest.raises(OtherBootstrap):
        lone.on_asked(APART)


def test_one_of_several_voters_ignores_the_leader_of_another_cluster(
    make_runtime: MakeRuntime,
) -> None:
    core = make_runtime((1, 2, 3)).core
    lone = LoneVoter(core, True)
    assert not lone.is_waiting
    lone.on_asked(APART)
    assert core.role is Role.FOLLOWER
