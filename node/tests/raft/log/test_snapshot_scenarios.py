"""Snapshots that arrive at a log with other entries (scenarios D2 and D3), and a leader that cannot
read the entries that it must send (C5).
"""

from typing import Any

import pytest

from metastore.node.raft.messages import AppendEntries, InstallSnapshot, Message
from metastore.node.raft.model import ConfigurationState
from metastore.node.raft.storage import LogCompacted, MemoryStorage
from metastore.node.tests.raft.log_builder import create_snapshot
from metastore.node.tests.raft.raft_checks import check
from metastore.node.tests.raft.raft_network import Network

pytestmark = pytest.mark.usefixtures("storage_mode")

# D2

SNAPSHOTS_MAX = 2  # during one return of a follower; the first may be lost


class CountingNetwork(Network):
    """Counts the snapshots sent to each member and raises Broken if there are too many."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed=seed)
        self.snapshots_sent: dict[int, int] = {}

    def _send(self, message: Message) -> None:
        if isinstance(message, InstallSnapshot):
            self.snapshots_sent[message.to] = self.snapshots_sent.get(message.to, 0) + 1
            count = self.snapshots_sent[message.to]
            check(count <= SNAPSHOTS_MAX, f"{count} snapshots were sent to node {message.to}")
        super()._send(message)


def a_follower_went_another_way(text: str = "", **settings: Any) -> Network:
    """Node 1 has a longer log with other entries than the rest.

    Node 1 leads and writes ten entries and then a change, which no other node receives. Nodes 2 and
    3 commit fewer entries of their own and keep only a snapshot of them. Then the links of node 1
    are healed.
    """
    network = CountingNetwork.bootstrapped(**settings)
    network.elect(1)
    network.catch_up()
    network.partition((2, 3))
    for number in range(10):
        network.try_propose(1, f"nobody else's {number}")
    if text:
        network.try_change(1, text)
    network.wait(lambda: network[2].leads or network[3].leads, "one of the others leads")
    leader = network[2] if network[2].leads else network[3]
    for number in range(4):
        network.try_propose(leader.id, f"decided {number}")
    network.catch_up(2, 3)
    leader.take_snapshot(trailing=0)
    assert leader.applied_index < network[1].core.last_index
    network.heal()
    network.catch_up()
    network.try_propose(leader.id, "after it")
    network.catch_up()
    return network


def test_a_snapshot_replaces_a_longer_log_with_conflicting_entries() -> None:
    network = a_follower_went_another_way()
    assert network[1].values == ["decided 0", "decided 1", "decided 2", "decided 3", "after it"]
    assert network[1].core.last_index == network[2].core.last_index


# D3

BEFORE = "voters=(1 2 3) learners=(4)"


@pytest.mark.parametrize("text", ["v4", "r3", "r4", "v4 r3"])
def test_a_change_in_a_log_that_a_snapshot_replaces_has_no_effect(text: str) -> None:
    """This also holds if the change has a higher index than the snapshot."""
    network = a_follower_went_another_way(text, learners=(4,))
    assert {server.members for server in network.servers.values()} == {BEFORE}


# C5


def the_log_is_compacted_while_it_is_read(
    monkeypatch: pytest.MonkeyPatch, *, has_snapshot: bool
) -> Network:
    """Node 3 lacks entries 2 to 6. Node 1 knows their terms, but its storage can no longer read
    them.
    """
    network = Network.of(3)
    network.campaign(1)
    network.isolate(3)
    for _ in range(5):
        network.propose(1)
    storage = network[1].storage
    if has_snapshot:
        create_snapshot(storage, 6, ConfigurationState(voters=(1, 2, 3)))
    entries = MemoryStorage.entries

    def compacted(self: MemoryStorage, low: int, high: int, bytes_max: int) -> object:
        if self is storage and low < 6:
            raise LogCompacted(f"entry {low} was compacted just now")
        return entries(self, low, high, bytes_max)

    monkeypatch.setattr(MemoryStorage, "entries", compacted)
    network.heal()
    network.delivered.clear()
    network.beat(1)
    network.beat(1)
    for message in network.delivered:
        if isinstance(message, AppendEntries) and message.entries:
            assert message.entries[0].index == message.prev_log_index + 1
    return network


def test_a_leader_that_cannot_read_missing_entries_sends_its_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = the_log_is_compacted_while_it_is_read(monkeypatch, has_snapshot=True)
    assert [type(m) for m in network.delivered].count(InstallSnapshot) == 1
    assert network[3].core.commit_index == network[1].core.commit_index


def test_a_leader_with_neither_readable_entries_nor_a_snapshot_sends_no_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with monkeypatch.context() as patch:
        network = the_log_is_compacted_while_it_is_read(patch, has_snapshot=False)
        assert not any(
            isinstance(m, InstallSnapshot) or (isinstance(m, AppendEntries) and m.entries)
            for m in network.delivered
        )
    network.beat(1)
    assert network[3].values == network[1].values
