"""Snapshots that arrive late, at a log with other entries, or during membership changes (scenarios
D1 to D3). Also a leader that cannot read the entries it must send (C5).
"""

from typing import Any

import pytest

from metastore.node.raft.messages import AppendEntries, InstallSnapshot, Message
from metastore.node.raft.model import ConfigurationState, Entry, HardState, Snapshot
from metastore.node.raft.storage import Compacted, MemoryStorage, check_slice
from metastore.node.tests.raft.raft_checks import Broken, check
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.sabotaged.log import (
    a_longer_log_refuses_snapshots,
    an_entry_in_its_place_is_the_snapshot,
    read_errors_are_overlooked,
    snapshots_leave_the_members,
    snapshots_replace_every_log,
)
from metastore.node.tests.raft.sabotaged.members import Hasty

# D1


def a_late_snapshot_arrives(commit: int) -> Server:
    """Returns a server with 80 entries that receives a snapshot at entry 50."""
    server = Server(2, log=[1] * 80, hard_state=HardState(1, 0, commit))
    snapshot = Snapshot(50, 1, ConfigurationState(voters=(1, 2, 3)))
    server.step(InstallSnapshot(sender=1, to=2, term=1, snapshot=snapshot))
    return server


@pytest.mark.parametrize("commit", [70, 50, 40])
def test_a_late_snapshot_does_not_truncate_the_log(commit: int) -> None:
    server = a_late_snapshot_arrives(commit)
    assert server.core.last_index == 80
    assert server.core.commit_index == max(commit, 50)


@pytest.mark.parametrize("commit", [70, 50, 40])
def test_twin_installing_every_snapshot_loses_acknowledged_entries(
    commit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshots_replace_every_log(monkeypatch)
    server = a_late_snapshot_arrives(commit)
    assert server.core.last_index == server.core.commit_index == 50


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


def test_twin_a_snapshot_commits_a_conflicting_entry_if_terms_are_not_compared(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    an_entry_in_its_place_is_the_snapshot(monkeypatch)
    with pytest.raises(Broken, match="was committed as"):
        a_follower_went_another_way()


def test_twin_a_follower_that_refuses_snapshots_receives_them_repeatedly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    a_longer_log_refuses_snapshots(monkeypatch)
    with pytest.raises(Broken, match="3 snapshots were sent to node 1"):
        a_follower_went_another_way()


# D3

BEFORE = "voters=(1 2 3) learners=(4)"


@pytest.mark.parametrize("text", ["v4", "r3", "r4", "v4 r3"])
def test_a_change_in_a_log_that_a_snapshot_replaces_has_no_effect(text: str) -> None:
    """This also holds if the change has a higher index than the snapshot."""
    network = a_follower_went_another_way(text, learners=(4,))
    assert {server.members for server in network.servers.values()} == {BEFORE}


@pytest.mark.parametrize("text", ["v4", "r3", "r4"])
def test_twin_an_uncommitted_change_remains_if_a_snapshot_does_not_replace_the_members(
    text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshots_leave_the_members(monkeypatch)
    with pytest.raises(Broken, match="another had"):
        a_follower_went_another_way(text, learners=(4,), server=Hasty)


class OneChangeBehind(Server):
    """Its snapshots contain the configuration with which the server was started."""

    def take_snapshot(self, trailing: int = 0) -> None:
        before = self.storage.snapshot().configuration
        super().take_snapshot(trailing)
        snapshot = self.storage.snapshot()
        self.storage._snapshot = Snapshot(snapshot.index, snapshot.term, before, snapshot.data)


def a_snapshot_right_after_a_change(**settings: Any) -> Network:
    """Node 5 is new and needs a snapshot. Node 1 takes the snapshot directly after it has applied
    the addition of 4.
    """
    network = Network.bootstrapped(**settings)
    network.add(4)
    network.add(5)
    network.elect(1)
    network.try_change(1, "l5")
    network.drop(1, 5)
    network.wait(lambda: network[1].members.endswith("learners=(5)"), "5 is a member")
    network.try_change(1, "v4")
    network.wait(lambda: "4" in network[1].members, "4 is a member")
    network[1].take_snapshot(trailing=0)
    network.heal()
    network.catch_up()
    network.try_propose(1, "after it")
    network.catch_up()
    return network


def test_a_snapshot_taken_directly_after_a_membership_change_contains_it() -> None:
    network = a_snapshot_right_after_a_change()
    assert network[5].members == "voters=(1 2 3 4) learners=(5)"


def test_twin_a_snapshot_without_the_last_change_gives_its_receiver_outdated_members() -> None:
    with pytest.raises(Broken, match="another had"):
        a_snapshot_right_after_a_change(server=OneChangeBehind)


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
        storage.create_snapshot(6, ConfigurationState(voters=(1, 2, 3)))
    entries = MemoryStorage.entries

    def compacted(self: MemoryStorage, low: int, high: int, bytes_max: int) -> object:
        if self is storage and low < 6:
            raise Compacted(f"entry {low} was compacted just now")
        return entries(self, low, high, bytes_max)

    monkeypatch.setattr(MemoryStorage, "entries", compacted)
    network.heal()
    network.delivered.clear()
    network.beat(1)
    network.beat(1)
    for message in network.delivered:
        if isinstance(message, AppendEntries):
            prev_index, prev_term = message.prev_log_index, message.prev_log_term
            check_slice(message.term, prev_index, prev_term, message.entries)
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


def test_twin_a_leader_that_skips_unreadable_entries_sends_an_append_with_a_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """node/codec.py refuses such a gap, as check_slice does here."""
    read_errors_are_overlooked(monkeypatch)
    with pytest.raises(ValueError, match="entry 6 does not follow entry 0"):
        the_log_is_compacted_while_it_is_read(monkeypatch, has_snapshot=True)


def test_a_follower_does_not_write_an_append_that_leaves_a_gap() -> None:
    server = Server(3, log=[1])
    append = AppendEntries(
        sender=1, to=3, term=1, prev_log_index=4, prev_log_term=1, entries=(Entry(1, 5),)
    )
    server.step(append)
    server.read()
    assert server.terms == [1]
