"""Functions that each disable one protection of the log, snapshots or reads, for twin tests.
Contains no tests.

Each function takes pytest's `monkeypatch`, and its docstring describes the wrong behaviour.
sabotaged/elections.py contains those for elections.
"""

from collections.abc import Sequence

import pytest

from metastore.node.raft import messages as m
from metastore.node.raft import raft, reads, replication, snapshotting
from metastore.node.raft import ready as durability
from metastore.node.raft.log import RaftLog
from metastore.node.raft.model import Entry, Snapshot
from metastore.node.raft.raft import Raft
from metastore.node.raft.read_queue import ReadQueue
from metastore.node.raft.state import RaftState
from metastore.node.raft.storage import Compacted

# Replication


def old_terms_commit_by_counting(patch: pytest.MonkeyPatch) -> None:
    """Commits every entry that a quorum has, even if its term is an earlier one."""

    def any_term(self: RaftLog, index: int, term: int) -> bool:
        if index <= self.commit_index:
            return False
        self.commit_to(index)
        return True

    patch.setattr(RaftLog, "maybe_commit", any_term)


def commits_what_was_not_compared(patch: pytest.MonkeyPatch) -> None:
    """Lets a follower commit its whole log, not only the part that the message covers."""
    maybe_append = RaftLog.maybe_append

    def takes_all(
        self: RaftLog, prev_index: int, prev_term: int, commit: int, entries: Sequence[Entry]
    ) -> int | None:
        index = maybe_append(self, prev_index, prev_term, commit, entries)
        if index is not None:
            self.commit_to(min(commit, self.last_index))
        return index

    patch.setattr(RaftLog, "maybe_append", takes_all)


def every_append_ends_the_log(patch: pytest.MonkeyPatch) -> None:
    """Truncates the log after the entries of every append, even if there is no conflict."""
    maybe_append = RaftLog.maybe_append

    def cuts(
        self: RaftLog, prev_index: int, prev_term: int, commit: int, entries: Sequence[Entry]
    ) -> int | None:
        if self.match_term(prev_index, prev_term) and entries:
            self.append(entries)
        return maybe_append(self, prev_index, prev_term, commit, entries)

    patch.setattr(RaftLog, "maybe_append", cuts)


def acknowledgements_of_any_term(patch: pytest.MonkeyPatch) -> None:
    """Accepts replies to messages that the leader sent in an earlier term of its own."""
    observe_term = Raft._observe_term

    def takes(self: Raft, message: m.Message) -> raft.Verdict:
        if isinstance(message, m.AppendEntriesReply) and message.term < self.term:
            return raft.Verdict.CURRENT
        return observe_term(self, message)

    patch.setattr(Raft, "_observe_term", takes)


def acknowledgements_beyond_the_log(patch: pytest.MonkeyPatch) -> None:
    """Lets a leader accept acknowledgements of entries that it never had."""

    def accepts_any_reply(state: RaftState, reply: m.AppendEntriesReply) -> None:
        state.tracker.progress[reply.sender].maybe_update(reply.index)

    patch.setitem(raft.LEADER, m.AppendEntriesReply, accepts_any_reply)


def late_writes_count(patch: pytest.MonkeyPatch) -> None:
    """Marks entries as durable when a write of an earlier term completes."""
    patch.setattr(durability, "on_stale_storage_append_reply", durability.on_storage_append_reply)


def read_errors_are_overlooked(patch: pytest.MonkeyPatch) -> None:
    """Lets a leader that cannot read the entries a follower needs send other entries instead."""
    maybe_send_append = replication.maybe_send_append

    def sends_the_rest(state: RaftState, to: int, *, even_empty: bool = True) -> bool:
        log = state.log
        try:
            log.entries(state.tracker.progress[to].next_index)
        except Compacted:
            entries = log.slice(log.last_index, log.last_index + 1)
            if even_empty:
                state.send(
                    m.AppendEntries(sender=state.id, to=to, term=state.term, entries=entries)
                )
            return False
        return maybe_send_append(state, to, even_empty=even_empty)

    patch.setattr(replication, "maybe_send_append", sends_the_rest)


def leaders_count_themselves(patch: pytest.MonkeyPatch) -> None:
    """Counts the leader among those that have an entry, even if it is not a voter."""

    def with_oneself(state: RaftState) -> bool:
        voters = state.configuration.voters
        matches = [state.tracker.progress[voter].match_index for voter in voters - {state.id}]
        matches = sorted([state.log.last_index, *matches], reverse=True)
        index = matches[len(voters) // 2]
        return state.log.maybe_commit(index, state.term)

    patch.setattr(replication, "advance_commit", with_oneself)


def the_only_voter_is_oneself(patch: pytest.MonkeyPatch) -> None:
    """Lets a leader treat a single voter as itself, even if that voter is another node."""
    patch.setattr(reads, "_is_only_voter", lambda state: state.configuration.is_singleton)


# Snapshots


def snapshots_replace_every_log(patch: pytest.MonkeyPatch) -> None:
    """Installs every snapshot, even if it is old or the log already contains its entries."""

    def replaces(state: RaftState, snapshot: Snapshot) -> str:
        state.log.restore(snapshot)
        return ""

    patch.setattr(snapshotting, "_maybe_restore", replaces)


def an_entry_in_its_place_is_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    """Treats a log that is as long as a snapshot as if it contained the snapshot's entry. The terms
    are not compared.
    """
    maybe_restore = snapshotting._maybe_restore

    def compares_no_terms(state: RaftState, snapshot: Snapshot) -> str:
        if state.log.commit_index < snapshot.index <= state.log.last_index:
            state.log.commit_to(snapshot.index)
            return "the log reaches as far"
        return maybe_restore(state, snapshot)

    patch.setattr(snapshotting, "_maybe_restore", compares_no_terms)


def a_longer_log_refuses_snapshots(patch: pytest.MonkeyPatch) -> None:
    """Refuses a snapshot if the log is as long, even if the entries differ."""
    maybe_restore = snapshotting._maybe_restore

    def refuses(state: RaftState, snapshot: Snapshot) -> str:
        if snapshot.index <= state.log.last_index:
            return "the log reaches as far"
        return maybe_restore(state, snapshot)

    patch.setattr(snapshotting, "_maybe_restore", refuses)


def snapshots_leave_the_members(patch: pytest.MonkeyPatch) -> None:
    """Installs snapshots without changing the configuration."""
    maybe_restore = snapshotting._maybe_restore

    def keeps(state: RaftState, snapshot: Snapshot) -> str:
        configuration, progress = state.configuration, state.tracker.progress
        reason = maybe_restore(state, snapshot)
        state.install_configuration(configuration, progress)
        return reason

    patch.setattr(snapshotting, "_maybe_restore", keeps)


# Reads


def fresh_leaders_know_what_is_committed(patch: pytest.MonkeyPatch) -> None:
    """Lets a leader answer reads before it has committed an entry of its own term."""
    patch.setattr(RaftState, "has_committed_in_term", True)


def every_answer_confirms_the_newest_read(patch: pytest.MonkeyPatch) -> None:
    """Counts each reply for all waiting reads, whichever round of heartbeats it belongs to."""

    def acknowledge(self: ReadQueue, node: int, sequence: int) -> bool:
        self.acknowledged[node] = self.sequence
        return True

    patch.setattr(ReadQueue, "acknowledge", acknowledge)
