"""Reads at new and at deposed leaders, whose commit index may be outdated (scenarios F1 and F2)."""

import pytest

from metastore.node.raft.messages import AppendEntries, HeartbeatReply, Message
from metastore.node.raft.model import HardState, ReadState, Role
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import Server
from metastore.node.tests.raft.sabotaged.log import (
    every_answer_confirms_the_newest_read,
    fresh_leaders_know_what_is_committed,
)

# F1


def a_fresh_leader_is_asked(asker: int) -> Network:
    """Requests a read from node `asker` after an election.

    Nodes 2 and 3 have committed entry 2. Node 1 has this entry, but a lower commit index. Node 1
    becomes leader, and no other node receives its empty entry."""
    commits = {1: 1, 2: 2, 3: 2}
    network = Network(
        *(
            Server(node, log=(1, 1), hard_state=HardState(1, 0, commit))
            for node, commit in commits.items()
        )
    )
    network.ignore(AppendEntries)
    network.campaign(1)
    network.beat(1)
    assert network[1].core.role is Role.LEADER
    network[asker].core.read_index(b"read")
    network.settle()
    network.beat(1)
    return network


@pytest.mark.parametrize("asker", [1, 3])
def test_a_read_at_a_fresh_leader_waits_for_the_first_entry_of_its_term(asker: int) -> None:
    network = a_fresh_leader_is_asked(asker)
    assert network[asker].read_states == []
    network.heal()
    network.beat(1)
    network.beat(1)
    assert network[asker].read_states == [ReadState(3, b"read")]


@pytest.mark.parametrize("asker", [1, 3])
def test_twin_a_fresh_leader_that_does_not_wait_confirms_a_stale_read(
    asker: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fresh_leaders_know_what_is_committed(monkeypatch)
    network = a_fresh_leader_is_asked(asker)
    assert network[asker].read_states == [ReadState(1, b"read")]


def test_a_read_forwarded_during_a_leadership_transfer_is_not_stale() -> None:
    network = Network.of(3, check_quorum=True, pre_vote=True)
    network.campaign(1)
    network.propose(1)
    network[1].core.transfer_leadership(2)
    network[3].core.read_index(b"read")
    network.settle()
    assert network[2].core.role is Role.LEADER
    network.propose(2)
    network[3].core.read_index(b"again")
    network.settle()
    assert all(read.read_index >= 2 for read in network[3].read_states)
    assert network[3].read_states[-1] == ReadState(4, b"again")


# F2


def a_deposed_leader_is_asked() -> Network:
    """Requests two reads from node 1, and the second one after it was deposed.

    The heartbeat replies for the first read are delayed. Meanwhile, node 2 becomes leader and
    commits an entry that 1 does not receive. The delayed replies arrive after the second request.
    """
    network = Network.of(3)
    network.campaign(1)
    network.propose(1)
    late: list[Message] = []

    def keep_answers(message: Message) -> bool:
        if isinstance(message, HeartbeatReply):
            late.append(message)
        return not isinstance(message, HeartbeatReply)

    network.filter = keep_answers
    network[1].core.read_index(b"before")
    network.settle()
    network.filter = lambda message: True
    network.isolate(1)
    network.campaign(2)
    network.propose(2)
    assert network[2].core.commit_index == 4
    network[1].core.read_index(b"after")
    network.settle()
    network[1].step(*late)
    network.settle()
    return network


def test_replies_to_heartbeats_sent_before_a_read_do_not_confirm_it() -> None:
    network = a_deposed_leader_is_asked()
    assert network[1].core.last_applied == 2  # so it could answer a read at index 2
    assert network[1].read_states == [ReadState(2, b"before")]


def test_twin_counting_late_heartbeat_replies_confirms_a_stale_read_on_a_deposed_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    every_answer_confirms_the_newest_read(monkeypatch)
    network = a_deposed_leader_is_asked()
    assert ReadState(2, b"after") in network[1].read_states
