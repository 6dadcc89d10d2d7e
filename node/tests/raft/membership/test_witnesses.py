"""A witness votes and acknowledges entries but never leads. Two nodes with data and a witness
survive the loss of any one node.

The log of a witness contains entries without their data. Therefore a witness cannot restore what it
has acknowledged, and must never lead. If the only node with the newest data is lost, no leader can
be elected.
"""

from typing import Any

import pytest

from metastore.node.raft.messages import (
    AppendEntries,
    Heartbeat,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    Entry,
    EntryType,
    RaftRole,
)
from metastore.node.tests.raft.membership_mix import Mix
from metastore.node.tests.raft.raft_checks import Broken
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.seeds import TIMEOUT_SECONDS, run_seeds

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS)

SEEDS = 40
A, B, WITNESS = 1, 2, 3


def three(seed: int = 0, **settings: Any) -> Network:
    return Network.bootstrapped(seed, voters=(A, B, WITNESS), witnesses=(WITNESS,), **settings)


# The effect of `never_campaigns` on one core


def test_a_witness_never_starts_an_election() -> None:
    server = Server(1, never_campaigns=True)
    server.tick(100)
    server.core.campaign()
    server.step(AppendEntries(sender=2, to=1, term=1))
    server.step(TimeoutNow(sender=2, to=1, term=1))
    server.tick(100)
    assert server.core.role is RaftRole.FOLLOWER
    assert server.core.term == 1
    assert not [one for one in server.read() if isinstance(one, RequestVote)]


def test_a_leadership_transfer_to_a_witness_ends_after_an_election_timeout() -> None:
    network = Network(Server(1), Server(2), Server(3, never_campaigns=True))
    network.campaign(1)
    network[1].core.transfer_leadership(3)
    network.catch_up()
    network.tick(1, 10)
    network.propose(1, b"still here")
    assert network[1].core.role is RaftRole.LEADER
    assert network[3].core.role is RaftRole.FOLLOWER


@pytest.mark.parametrize(
    ("witnesses", "voter", "role"),
    [((3,), 3, RaftRole.CANDIDATE), ((3,), 2, RaftRole.LEADER), ((), 3, RaftRole.LEADER)],
)
def test_a_node_being_removed_is_not_elected_with_only_the_vote_of_a_witness(
    witnesses: tuple[int, ...], voter: int, role: RaftRole
) -> None:
    """Found by seed 1626 of the simulator. A node whose own removal is in its log became leader
    with only the vote of the witness.

    The remaining node with data ignored this leader, so nothing could be committed. With the vote
    of that node, the candidate may lead, because it alone may have entries that a lost leader
    committed.
    """
    removal = ConfigurationChange((Change(ChangeType.REMOVE, 1),)).encode()
    server = Server(1, log=(1, Entry(1, 2, EntryType.CONFIGURATION, removal)))
    server.core.set_witnesses(frozenset(witnesses))
    server.step(Heartbeat(sender=2, to=1, term=1))
    server.core.campaign()
    assert not server.core.hears_leader
    server.read()  # makes its own vote durable
    server.step(RequestVoteReply(sender=voter, to=1, term=server.core.term))
    assert server.core.role is role


def test_an_undecodable_change_of_a_later_release_does_not_prevent_an_election() -> None:
    """When the change is applied, the node exits and requests an upgrade. During an election, the
    same error would look like a defect.
    """
    server = Server(1, log=(1, Entry(1, 2, EntryType.CONFIGURATION, b"\x00\x01" + b"\xff" * 9)))
    server.core.set_witnesses(frozenset({3}))
    server.core.campaign()
    assert server.core.role is RaftRole.CANDIDATE


# Two nodes with data and a witness


@pytest.mark.parametrize("lost", [A, B, WITNESS])
def test_two_nodes_and_a_witness_continue_after_the_loss_of_any_one_of_them(lost: int) -> None:
    network = three()
    network.elect(A)
    network.try_propose(A, "before")
    network.catch_up()
    network.kill(lost)
    network.wait(lambda: network.leader is not None, "one with data leads")
    leader = network.leader
    assert leader is not None
    assert leader.id != WITNESS
    network.try_propose(leader.id, "after")
    network.wait(lambda: leader.values == ["before", "after"], "it decides with the other one")


def the_one_with_the_data_is_lost(**settings: Any) -> Network:
    """Commits an entry on A and the witness that B does not have. Then A is killed."""
    network = three(**settings)
    network.elect(A)
    network.catch_up()
    network.partition((A, WITNESS))
    network.try_propose(A, "not on B")
    network.catch_up(A, WITNESS)
    network.kill(A)
    network.heal()
    network.pass_ticks(300)
    return network


def test_no_leader_is_elected_if_the_remaining_node_with_data_lacks_a_committed_entry() -> None:
    # This is the documented limit of witnesses: the cluster waits for A, and nothing is lost.
    network = the_one_with_the_data_is_lost()
    assert network.leader is None
    network.restart(A)
    network.catch_up()
    assert network[B].values == ["not on B"]


def test_twin_a_witness_that_becomes_leader_replicates_entries_without_data() -> None:
    with pytest.raises(Broken, match=r"two entries|was committed as"):
        the_one_with_the_data_is_lost(never_campaigns=False)


class WitnessMix(Mix):
    """Two nodes with data and a witness. Learners with data may be added and removed."""

    def __init__(self, seed: int) -> None:
        witnesses = (WITNESS,)
        super().__init__(seed, voters=(A, B, WITNESS), witnesses=witnesses)
        del self.actions[self.change]
        self.actions[self.grow_or_shrink] = 6

    def grow_or_shrink(self) -> None:
        leader = self._some_leader()
        if leader is None:
            return
        if 4 not in self.network.servers:
            self.network.add(4)
        progress = leader.core.raft.tracker.progress
        kinds = ("v4", "r4", "l4") if 4 in progress else ("l4",)
        self.network.try_change(leader.id, self.random.choice(kinds))


@pytest.mark.long
def test_a_cluster_with_a_witness_loses_no_data_and_the_witness_never_leads() -> None:
    def run(seed: int) -> None:
        mix = WitnessMix(seed)
        mix.run()
        assert WITNESS not in mix.network.checks.leaders.values()
        normal = [entry for entry in _entries(mix.network) if entry.type is EntryType.NORMAL]
        assert not any(entry.data for entry in normal)

    run_seeds(SEEDS, run, "with_a_witness", __file__)


def _entries(network: Network) -> list[Entry]:
    """Returns the entries on the witness's disk."""
    storage = network[WITNESS].storage
    low, high = storage.first_index(), storage.last_index() + 1
    return list(storage.entries(low, high, 1 << 20)) if low < high else []


def test_a_node_that_the_member_list_marks_as_a_witness_starts_no_election() -> None:
    """The witness may have been restarted without its role in the settings."""
    server = Server(1, voters=(1,))
    server.core.set_witnesses(frozenset((1,)))
    server.core.campaign()
    assert server.core.role is RaftRole.FOLLOWER
