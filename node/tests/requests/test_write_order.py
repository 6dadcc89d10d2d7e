"""The disk contains no entry without the term of the leader that sent the entry (scenario A5).

Otherwise, a node could have an earlier term than its last entry after a power failure. A leader of
the earlier term could then overwrite this entry, although the entry was acknowledged and committed.
The tests truncate the log at every byte, like a loss of unsynced writes, and recover it each time.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from metastore.engines.disk.files import Files
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.raft.messages import Heartbeat, RequestVote, StorageAppend
from metastore.node.runtime.effects import Effects
from metastore.node.tests.driven_node import Runtime
from metastore.node.tests.leader_messages import append, normal, put

type MakeRuntime = Callable[..., Runtime]


class Unsynced(Files):
    """Skips all syncs. Each recovery would sync its repairs, but the tests do not need that."""

    def sync(self, descriptor: int) -> None: ...

    def sync_directory(self, directory: Path) -> None: ...


def hears_of_later_terms(node: Runtime, *, at_once: bool) -> None:
    """Sends messages of later terms to a follower in term 1: two entries of term 5, a vote request
    of term 7, and an entry of term 8 that replaces the last entry.

    If `at_once` is True, all writes wait for the disk together. Otherwise, the disk completes the
    writes of each message before the next message."""
    work = node.turn if at_once else node.settle
    for message in (
        replace(append([normal(2, put(b"k"), term=5)]), term=5),
        replace(append([normal(3, term=5)], prev=2), term=5, prev_log_term=5),
        RequestVote(sender=3, to=1, term=7, last_log_index=9, last_log_term=5, forced=True),
        Heartbeat(sender=2, to=1, term=8, commit_index=1),
        replace(append([normal(3, put(b"l"), term=8)], prev=2), term=8, prev_log_term=5),
    ):
        node.step(message)
        work()
    node.settle()
    assert node.replication.raft_log.recover().hard_state[0] == 8


def terms_after_each_cut(folder: Path) -> Iterator[tuple[int, int]]:
    """Truncates the log at every byte. Yields the term of the node and the term of the last entry
    after each recovery."""
    [segment] = (folder / "wal").glob("*.segment")
    whole = segment.read_bytes()
    for end in range(len(whole), -1, -1):
        segment.write_bytes(whole[:end])
        log = WriteAheadLog(folder / "wal", files=Unsynced())
        found = log.recover()
        log.close()
        if not found.entries:
            return  # only the initial state is left
        yield found.hard_state[0], found.entries[-1].term


@pytest.mark.parametrize("at_once", [False, True])
def test_a_truncated_log_contains_no_entry_of_a_later_term_than_the_term_of_the_node(
    at_once: bool, make_runtime: MakeRuntime, tmp_path: Path
) -> None:
    hears_of_later_terms(make_runtime((1, 2, 3)), at_once=at_once)
    found = set(terms_after_each_cut(tmp_path))
    assert {(5, 5), (7, 5), (8, 5), (8, 8)} <= found
    assert all(own >= last for own, last in found)


@pytest.mark.parametrize("at_once", [False, True])
def test_twin_an_entry_written_before_its_term_can_remain_without_the_term(
    at_once: bool,
    make_runtime: MakeRuntime,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    written = Effects._append

    def entries_first(self: Effects, message: StorageAppend) -> None:
        if message.entries and message.hard_state is not None:
            written(self, replace(message, hard_state=None, responses=()))
            message = replace(message, entries=())
        written(self, message)

    monkeypatch.setattr(Effects, "_append", entries_first)
    hears_of_later_terms(make_runtime((1, 2, 3)), at_once=at_once)
    assert (1, 5) in set(terms_after_each_cut(tmp_path))
