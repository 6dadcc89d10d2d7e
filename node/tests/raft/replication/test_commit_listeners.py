"""To whom a leader sends a new commit index at once, if the driver has chosen the listeners."""

from collections.abc import Collection

import pytest

from metastore.node.raft.messages import AppendEntries, Message, ReadIndex, TimeoutNow
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange
from metastore.node.tests.raft.raft_server import Server, accept

pytestmark = pytest.mark.usefixtures("storage_mode")


def leader(listeners: Collection[int] = ()) -> Server:
    server = Server(voters=(1, 2, 3))
    server.lead()
    server.core.set_commit_listeners(frozenset(listeners))
    return server


def appends(messages: Collection[Message]) -> dict[int, AppendEntries]:
    return {m.to: m for m in messages if isinstance(m, AppendEntries)}


def informed(server: Server, messages: Collection[Message]) -> set[int]:
    """Returns the receivers of the leader's current commit index."""
    commit_index = server.core.commit_index
    return {to for to, m in appends(messages).items() if m.commit_index == commit_index}


@pytest.mark.parametrize("listeners", [(), (2,), (2, 3)])
def test_only_listeners_get_the_commit_index_without_entries(listeners: tuple[int, ...]) -> None:
    server = leader(listeners)
    server.core.propose(b"one")
    sent = appends(server.read())
    server.step(accept(sent[2]))
    assert informed(server, server.read()) == set(listeners)
    server.step(accept(sent[3]))
    assert server.read() == []
    server.core.propose(b"two")
    assert informed(server, server.read()) == {2, 3}


def test_a_follower_with_a_waiting_read_gets_the_commit_index_with_its_acknowledgement() -> None:
    server = leader()
    server.core.propose(b"one")
    sent = appends(server.read())
    server.step(accept(sent[2]), ReadIndex(sender=3, context=b"read"))
    server.read()
    server.step(accept(sent[3]))
    assert informed(server, server.read()) == {3}


def test_all_nodes_learn_at_once_that_a_configuration_change_is_committed() -> None:
    server = leader()
    server.core.propose_change(ConfigurationChange((Change(ChangeType.REMOVE, 3),)))
    sent = appends(server.read())
    server.step(accept(sent[2]))
    assert informed(server, server.read()) == {2, 3}


def test_the_next_leader_gets_the_commit_index_before_it_is_asked_to_lead() -> None:
    server = leader()
    server.core.propose(b"one")
    sent = appends(server.read())
    server.step(accept(sent[2]))
    server.read()
    server.core.transfer_leadership(2)
    append, request = server.read()
    assert informed(server, [append]) == {2}
    assert isinstance(request, TimeoutNow)
