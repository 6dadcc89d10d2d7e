"""A node that lost its disk returns with its old id (scenario E3, for the cores only).

The node has lost its acknowledged entries and its votes. Other members ignore it, because its data
directory is not the recorded one. The leader removes it from the configuration, adds it as a
learner with the new directory, and promotes it. The node's first message is therefore accepted only
after a quorum of the other members has the removal. A member without the removal can no longer win
an election.
"""

from typing import Any

import pytest

from metastore.node.tests.raft.membership_mix import Mix
from metastore.node.tests.raft.raft_checks import LOST, Broken
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.seeds import TIMEOUT_SECONDS, run_seeds

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS)

SEEDS = 40


def what_only_the_wiped_node_had(**settings: Any) -> Network:
    """Nodes 1 and 3 commit an entry without 2. Then 3 is wiped and returns while 1 is isolated."""
    network = Network.bootstrapped(**settings)
    network.elect(1)
    network.catch_up()
    network.partition((1, 3))
    network.try_propose(1, "acknowledged")
    network.catch_up(1, 3)
    network.wipe(3)
    network.partition((2, 3))
    network.pass_ticks(60)
    network.heal()
    network.wait(lambda: network.leader is not None, "somebody leads")
    return network


def test_a_wiped_node_is_ignored_and_cannot_vote() -> None:
    network = what_only_the_wiped_node_had()
    network.catch_up(1, 2)
    assert network[2].values == ["acknowledged"]
    assert network[3].core.last_index == 0


def test_twin_the_vote_of_an_accepted_wiped_node_loses_an_acknowledged_entry() -> None:
    with pytest.raises(Broken, match=LOST):
        what_only_the_wiped_node_had(is_admission_checked=False)


def a_vote_given_twice(**settings: Any) -> Network:
    """Node 3 votes for 1, is wiped, and receives a vote request from 2 in the same term."""
    network = Network.bootstrapped(pre_vote=False, check_quorum=False, **settings)
    network.partition((1, 3))
    network[1].core.campaign()
    network.wait(lambda: network[1].leads, "an election")
    network.wipe(3)
    network.partition((2, 3))
    network[2].core.campaign()
    network.pass_ticks(6)
    return network


def test_a_wiped_node_does_not_vote_again_in_the_same_term() -> None:
    assert not a_vote_given_twice()[2].leads


def test_twin_the_second_vote_of_an_accepted_wiped_node_elects_two_leaders_in_one_term() -> None:
    with pytest.raises(Broken, match="both lead"):
        a_vote_given_twice(is_admission_checked=False)


def test_replacing_a_wiped_node_brings_it_back_with_all_the_data() -> None:
    network = what_only_the_wiped_node_had()
    leader = network.leader
    assert leader is not None
    network.try_change(leader.id, "r3", directories={3: 0})
    network.catch_up(1, 2)
    network.try_change(leader.id, "l3", directories={3: network[3].disk.directory_id})
    network.catch_up(1, 2, 3)
    network.try_change(leader.id, "v3")
    network.catch_up(1, 2, 3)
    assert network[3].values == ["acknowledged"]
    assert network[3].members == "voters=(1 2 3)"
    network.kill(leader.id)
    network.wait(lambda: network.leader is not None, "its vote counts again")


def a_replaced_leader_and_one_that_was_down(**settings: Any) -> Network:
    """While 2 is down, 3 is wiped, replaced, and made leader."""
    network = Network.bootstrapped(**settings)
    network.elect(1)
    network.catch_up()
    network.kill(2)
    for node_id in (4, 5):
        network.add(node_id)
        for text in (f"l{node_id}", f"v{node_id}"):
            network.try_change(1, text)
            network.catch_up(node_id)
    network.wipe(3)
    directory = network[3].disk.directory_id
    for text, directories in (("r3", {3: 0}), ("l3", {3: directory}), ("v3", {})):
        network.try_change(1, text, directories=directories)
        network.catch_up(4, 5)
    network.catch_up(3)
    network.transfer(3)
    network.restart(2)
    network.catch_up()
    return network


def test_a_member_that_was_down_accepts_a_replaced_leader_after_requesting_the_members() -> None:
    assert a_replaced_leader_and_one_that_was_down()[2].members == "voters=(1 2 3 4 5)"


def test_twin_a_member_with_an_outdated_member_list_refuses_a_replaced_leader() -> None:
    with pytest.raises(Broken, match="all as far as the leader"):
        a_replaced_leader_and_one_that_was_down(are_members_requested=False)


class WipingMix(Mix):
    """Five voters. One at a time loses its disk and is replaced while other faults continue."""

    def __init__(self, seed: int, **settings: Any) -> None:
        super().__init__(seed, voters=(1, 2, 3, 4, 5), **settings)
        del self.actions[self.change]
        self.actions |= {self.wipe: 4, self.replace: 15}
        self.wiped: int | None = None
        self.replaced_count = 0

    def recover(self) -> None:
        """Completes the last replacement before the usual recovery."""
        self.revive()
        self.network.wait(self._is_replaced, "the wiped node is replaced")
        super().recover()

    def _is_replaced(self) -> bool:
        self.replace()
        return self.wiped is None

    def wipe(self) -> None:
        if self.wiped is None and self.network.leader is not None:
            self.wiped = self.random.choice(sorted(self.network.servers))
            self.network.wipe(self.wiped)

    def replace(self) -> None:
        """Performs the next step of the replacement, if a node that regards itself as leader can do
        so.
        """
        leader = self._some_leader()
        if self.wiped is None or leader is None:
            return
        self._replace(leader, self.wiped, self.network[self.wiped].disk.directory_id)

    def _replace(self, leader: Server, wiped: int, directory: int) -> None:
        raft = leader.core.raft
        is_new = leader.directories[wiped] == directory
        if wiped in raft.configuration.voters and not is_new:
            self.network.try_change(leader.id, f"r{wiped}", directories={wiped: 0})
        elif wiped not in raft.tracker.progress:
            self.network.try_change(leader.id, f"l{wiped}", directories={wiped: directory})
        elif wiped in raft.configuration.learners:
            if self._is_caught_up(leader, raft.tracker.progress[wiped]):
                self.network.try_change(leader.id, f"v{wiped}")
        elif is_new:
            self.wiped = None
            self.replaced_count += 1


@pytest.mark.long
def test_replacing_wiped_nodes_during_random_faults_loses_no_data() -> None:
    counts = []

    def run(seed: int) -> None:
        mix = WipingMix(seed)
        mix.run()
        counts.append(mix.replaced_count)

    run_seeds(SEEDS, run, "replacing_wiped_nodes", __file__)
    assert sum(counts) >= len(counts) // 4  # otherwise the test proves nothing


class Careless(WipingMix):
    """Wiped nodes are accepted without a replacement."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, is_admission_checked=False)

    def replace(self) -> None:
        self.wiped = None


def test_twin_accepting_wiped_nodes_violates_raft_within_60_seeds() -> None:
    def run_all() -> None:
        for seed in range(60):
            Careless(seed).run()

    with pytest.raises(Exception, match=rf"{LOST}|not what was acknowledged|beyond the last"):
        run_all()
