"""Limits for the memory of a node: for uncommitted data, and for entries that are being applied.

Comments contain the name of the corresponding test of etcd's Raft library.
"""

from collections.abc import Sequence

import pytest

from metastore.node.raft.messages import (
    AppendEntriesReply,
    RequestVoteReply,
    StorageAppend,
    StorageApply,
)
from metastore.node.raft.model import NO_LIMIT, Entry, HardState, ProposalDropped
from metastore.node.raft.storage import MemoryStorage
from metastore.node.tests.raft.raft_server import Server

pytestmark = pytest.mark.usefixtures("storage_mode")

ENTRY = b"testdata"
COUNT_MAX = 1024


def acknowledge_all(server: Server) -> None:
    server.read()
    for node in (2, 3):
        reply = AppendEntriesReply(
            sender=node, to=1, term=server.core.term, index=server.core.last_index
        )
        server.step(reply)
    server.read()


def test_proposals_beyond_the_limit_of_uncommitted_data_are_dropped() -> None:
    # TestUncommittedEntryLimit
    server = Server(1, max_uncommitted_bytes=COUNT_MAX * len(ENTRY))
    server.lead()
    raft = server.core.raft
    for _ in range(COUNT_MAX):
        server.core.propose(ENTRY)
    with pytest.raises(ProposalDropped):
        server.core.propose(ENTRY)
    acknowledge_all(server)
    assert raft.uncommitted_bytes == 0

    # If there is no uncommitted data, even a proposal above the limit is accepted. Otherwise, it
    # could never be accepted.
    server.core.propose(ENTRY * 2 * COUNT_MAX)
    with pytest.raises(ProposalDropped):
        server.core.propose(ENTRY)
    server.core.propose(b"")
    acknowledge_all(server)
    assert raft.uncommitted_bytes == 0


def test_a_log_that_cannot_commit_stops_growing_at_the_limit() -> None:
    # TestRawNodeBoundedLogGrowthWithPartition
    server = Server(1, voters=(1,), max_uncommitted_bytes=16 * len(ENTRY))
    server.lead()
    refused = 0
    for _ in range(COUNT_MAX):
        try:
            server.core.propose(ENTRY)
        except ProposalDropped:
            refused += 1
    assert refused == COUNT_MAX - 16
    assert server.core.raft.uncommitted_bytes == 16 * len(ENTRY)

    ready = server.core.ready()
    assert [entry.data for entry in ready.entries] == [ENTRY] * 16
    server.complete(ready)
    assert server.core.commit_index == 17
    assert server.core.raft.uncommitted_bytes == 16 * len(ENTRY)  # committed, not yet applied
    server.read()
    assert server.core.raft.uncommitted_bytes == 0


def test_committed_entries_are_handed_out_in_pages() -> None:
    # TestCommitPagination
    server = Server(1, voters=(1,), max_committed_bytes_per_ready=2048)
    server.lead()
    for _ in range(3):
        server.core.propose(b"a" * 1000)
    server.complete(server.core.ready())  # makes them durable, which commits them
    pages = []
    while server.core.has_ready():
        ready = server.core.ready()
        pages.append(len(ready.committed))
        server.complete(ready)
    assert pages == [2, 1]


def write_all(server: Server) -> None:
    """Completes the writes of a server with asynchronous storage, but applies nothing."""
    server.read()
    while server.appends:
        server.write()
        server.read()


def test_applying_stops_at_the_limit_until_the_first_batch_is_acknowledged() -> None:
    # TestCommitPaginationWithAsyncStorageWrites
    server = Server(1, voters=(1,), slow_storage=True, max_append_bytes=2048)
    server.core.campaign()
    server.settle()
    for _ in range(3):
        server.core.propose(b"a" * 1024)
        write_all(server)
    assert server.core.commit_index == 4
    assert [[entry.index for entry in one.entries] for one in server.applies] == [[2], [3]]
    server.apply(1)
    write_all(server)
    assert [entry.index for entry in server.applies[-1].entries] == [4]


def test_entries_are_applied_only_after_they_are_durable_on_this_node() -> None:
    # The two other nodes have the entry, so it is committed. If this node applied it before it is
    # durable, a crash could leave the state machine ahead of the log.
    server = Server(1, slow_storage=True)
    server.core.campaign()
    (append,) = (m for m in server.core.ready().messages if isinstance(m, StorageAppend))
    server.step(*append.responses)
    server.step(RequestVoteReply(sender=2, to=1, term=1))
    ready = server.core.ready()
    assert len(ready.entries) == 1
    for node in (2, 3):
        server.step(AppendEntriesReply(sender=node, to=1, term=1, index=1))
    assert server.core.commit_index == 1
    committed = server.core.ready()
    assert committed.committed == ()
    assert not any(isinstance(message, StorageApply) for message in committed.messages)

    (append,) = (m for m in ready.messages if isinstance(m, StorageAppend))
    server.storage.append(append.entries)
    server.step(*append.responses)
    assert [entry.index for entry in server.core.ready().committed] == [1]


def test_no_entry_is_skipped_if_the_storage_ignores_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # TestNodeCommitPaginationAfterRestart, TestRawNodeCommitPaginationAfterRestart
    limited = MemoryStorage.entries

    def unlimited(self: MemoryStorage, low: int, high: int, _max: int) -> Sequence[Entry]:
        return limited(self, low, high, NO_LIMIT)

    monkeypatch.setattr(MemoryStorage, "entries", unlimited)
    log = [Entry(1, index, data=b"a") for index in range(1, 12)]
    size = log[0].size_bytes
    server = Server(
        1,
        voters=(1,),
        log=log,
        hard_state=HardState(term=1, voted_for=1, commit_index=10),
        max_committed_bytes_per_ready=9 * size - 1,
    )
    server.read()
    assert server.core.commit_index == 10
    assert [entry.index for entry in server.applied] == list(range(1, 11))
