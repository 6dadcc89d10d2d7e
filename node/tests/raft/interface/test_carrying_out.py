"""The messages that the core handles after the driver has carried out a Ready, and their order.

The conformance files do not detect faults in this order.
"""

import pytest

from metastore.node.raft.messages import (
    AppendEntriesReply,
    Message,
    StorageAppendReply,
    StorageApplyReply,
)
from metastore.node.raft.model import ConfigurationState, EntryType, HardState, Role, Snapshot
from metastore.node.raft.raft import Raft
from metastore.node.tests.raft.raft_server import Server


def test_the_core_handles_its_own_acknowledgement_before_the_write_and_apply_replies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = Server(1, voters=(1,))
    server.lead()
    server.core.propose(b"applied with the next")
    server.complete(server.core.ready())
    server.core.propose(b"durable with this one")
    ready = server.core.ready()
    assert [entry.index for entry in ready.committed] == [2]
    assert [entry.index for entry in ready.entries] == [3]

    stepped: list[type[Message]] = []
    step = Raft.step

    def noting(raft: Raft, message: Message) -> None:
        stepped.append(type(message))
        step(raft, message)

    monkeypatch.setattr(Raft, "step", noting)
    server.complete(ready)
    assert stepped == [AppendEntriesReply, StorageAppendReply, StorageApplyReply]


def test_a_new_leader_leaves_a_joint_configuration_after_applying_inherited_entries() -> None:
    # The inherited entries of a new leader may contain a change. The leader may propose another
    # change only after it has applied them. Leaving a joint configuration is also a change.
    joint = ConfigurationState(voters=(1, 2), voters_outgoing=(1, 2, 3), auto_leave=True)
    server = Server(
        1,
        snapshot=Snapshot(5, 1, joint),
        log=(1, 1),
        hard_state=HardState(term=1, commit_index=5),
        max_committed_bytes_per_ready=1,
    )
    for append in server.elect():
        index = server.core.last_index
        server.step(AppendEntriesReply(sender=append.to, to=1, term=2, index=index))
    assert (server.core.role, server.core.commit_index) == (Role.LEADER, 8)
    server.complete(server.core.ready())
    assert (server.core.last_applied, server.core.last_index) == (6, 8)
    server.complete(server.core.ready())
    assert (server.core.last_applied, server.core.last_index) == (7, 9)
    server.read()
    assert server.log[-1].type is EntryType.CONFIGURATION
