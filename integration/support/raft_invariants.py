"""Conditions that hold for every Raft server between two messages.

The simulator and the tests check these conditions after each step.
The checks only read the state, and raise RaftFailed if a condition is violated.
"""

from metastore.node.raft.changes import check_configuration
from metastore.node.raft.model import NO_NODE, RaftRole, invariant
from metastore.node.raft.progress import Progress, ProgressState
from metastore.node.raft.state import ServerState


def check_invariants(raft: ServerState) -> None:
    """Raises RaftFailed if an invariant is violated. The error describes the first violation. The
    cost depends on the number of members, not on the length of the log."""
    _check_log(raft)
    _check_role(raft)
    check_configuration(raft.configuration, raft.tracker.progress)
    invariant(
        tuple(raft.tracker.progress) == raft.configuration.all_ids(),
        "the tracked nodes are not the members of the configuration",
    )
    if raft.role is RaftRole.LEADER:
        _check_leader(raft)
    else:
        _check_not_leader(raft)


def _check_log(raft: ServerState) -> None:
    log = raft.log
    invariant(log.last_applied <= log.applying_index, "applied an entry that was never handed out")
    invariant(log.applying_index <= log.commit_index, "handed out an uncommitted entry")
    invariant(log.commit_index <= log.last_index, "committed an entry that is not in the log")
    invariant(log.first_index <= log.commit_index + 1, "compacted an uncommitted entry")
    unstable = log.unstable
    end = unstable.offset + len(unstable.entries)
    invariant(
        unstable.offset <= unstable.offset_in_progress, "a stable entry is marked as in progress"
    )
    invariant(unstable.offset_in_progress <= end, "in progress beyond the end of the log")


def _check_role(raft: ServerState) -> None:
    if raft.role is RaftRole.CANDIDATE:
        invariant(raft.voted_for == raft.id, "a candidate has not voted for itself")
    if raft.role in (RaftRole.CANDIDATE, RaftRole.PRE_CANDIDATE):
        invariant(raft.leader_id == NO_NODE, "a candidate knows a leader")
    if raft.role is RaftRole.FOLLOWER:
        invariant(raft.leader_id != raft.id, "a follower considers itself the leader")
    ticks = raft.config.election_timeout_ticks
    invariant(raft.randomized_election_timeout >= 1, "the election timeout is zero")
    invariant(raft.heartbeat_elapsed <= ticks, "the heartbeat timer is out of range")
    invariant(raft.uncommitted_bytes >= 0, "the uncommitted size is negative")


def _check_leader(raft: ServerState) -> None:
    invariant(raft.leader_id == raft.id, "a leader considers another node the leader")
    invariant(raft.term > 0, "a leader has term 0")
    invariant(raft.log.last_term == raft.term, "a leader's log does not end in its own term")
    for node, progress in raft.tracker.progress.items():
        _check_progress(raft, node, progress)
    if raft.transfer_target != NO_NODE:
        invariant(raft.transfer_target != raft.id, "a leader transfers leadership to itself")
    sequences = [read.sequence for read in raft.reads.pending]
    invariant(sequences == sorted(sequences), "pending reads are out of order")


def _check_progress(raft: ServerState, node: int, progress: Progress) -> None:
    name = f"the progress of {node:x}"
    invariant(
        progress.match_index <= raft.log.last_index,
        f"{name} has a match index past the end of the log",
    )
    invariant(
        progress.match_index < progress.next_index,
        f"{name} has a next index at or below its match index",
    )
    if progress.state is not ProgressState.SNAPSHOT and node != raft.id:
        invariant(
            progress.next_index <= raft.log.last_index + 1,
            f"{name} has a next index past the end of the log",
        )
    if progress.state is not ProgressState.REPLICATE:
        invariant(progress.inflights.count == 0, f"{name} has appends in flight")
    invariant(
        progress.sent_commit <= raft.log.commit_index, f"{name} got a commit index that is too high"
    )


def _check_not_leader(raft: ServerState) -> None:
    invariant(raft.transfer_target == NO_NODE, "a transfer is pending without a leader")
    invariant(not raft.reads.pending, "reads are pending without a leader")
    invariant(not raft.reads.parked, "reads are parked without a leader")
