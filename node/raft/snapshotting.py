"""Snapshots: sending one to a follower whose entries are compacted away, and installing one (§7).

The core handles only the index, term and configuration of a snapshot. The driver transfers the
data. A follower applies no entries until the installed snapshot is on disk.
"""

from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import (
    AppendEntriesReply,
    InstallSnapshot,
    ReportSnapshot,
)
from metastore.node.raft.model import NO_NODE, RaftRole, Snapshot
from metastore.node.raft.progress import Progress, ProgressState
from metastore.node.raft.state import ServerState
from metastore.node.raft.storage import LogUnavailable


def maybe_send_snapshot(raft: ServerState, to: int, progress: Progress) -> bool:
    """Sends the newest snapshot to node `to`.

    The leader sends this node no entries until the transfer has succeeded or failed. Returns False
    if there is no snapshot, or if the node has not replied recently."""
    if not progress.recently_active:
        # A snapshot is expensive to send. A node that is possibly down gets only heartbeats until
        # it replies.
        return False
    try:
        snapshot = raft.log.snapshot()
    except LogUnavailable:
        return False
    if snapshot.index == 0:
        return False
    raft.emit(
        EventKind.SNAPSHOT_SENT,
        first_index=raft.log.first_index,
        commit=raft.log.commit_index,
        index=snapshot.index,
        term=snapshot.term,
        to=to,
        progress=progress,
    )
    progress.become_snapshot(snapshot.index)
    raft.emit(EventKind.REPLICATION_PAUSED, to=to, progress=progress)
    raft.send(InstallSnapshot(sender=raft.id, to=to, term=raft.term, snapshot=snapshot))
    return True


def on_report_snapshot(raft: ServerState, report: ReportSnapshot) -> None:
    """Handles the end of a snapshot transfer.

    The leader probes the follower's log again after the follower's next reply."""
    progress = raft.tracker.progress.get(report.sender)
    if progress is None:
        return raft.drop(report, "sender is not in the configuration")
    if progress.state is not ProgressState.SNAPSHOT:
        return raft.drop(report, "no snapshot is pending")
    if report.rejected:
        # The transfer failed, so resume probing from match_index instead of the snapshot's index.
        progress.pending_snapshot = 0
    progress.become_probe()
    progress.flow_paused = True


def on_install_snapshot(raft: ServerState, message: InstallSnapshot) -> None:
    """Installs the leader's snapshot if this follower needs it, and replies.

    The reply contains the index up to which the follower's log matches the leader's. The caller has
    already recorded the sender as the leader."""
    snapshot = message.snapshot
    reason = _maybe_restore(raft, snapshot)
    if reason:
        raft.drop(message, reason)
        index = raft.log.commit_index
    else:
        raft.emit(
            EventKind.SNAPSHOT_ACCEPTED,
            commit=raft.log.commit_index,
            index=snapshot.index,
            term=snapshot.term,
        )
        index = raft.log.last_index
    raft.send(AppendEntriesReply(sender=raft.id, to=message.sender, term=raft.term, index=index))


def _maybe_restore(raft: ServerState, snapshot: Snapshot) -> str:
    """Replaces the log and the configuration with those of the snapshot.

    Returns "" on success, or the reason why the snapshot was not installed."""
    if snapshot.index <= raft.log.commit_index:
        return "the snapshot is not newer than what is committed"
    if raft.role is not RaftRole.FOLLOWER:
        # step() never causes this case. A leader that replaced its log here would lose data.
        raft.become_follower(raft.term + 1, NO_NODE)
        return "only a follower restores a snapshot"
    if raft.log.match_term(snapshot.index, snapshot.term):
        # The log already leads to the same state. Keep the entries after the snapshot's index (§7,
        # step 6).
        raft.log.commit_to(snapshot.index)
        return "the log already holds the snapshot's last entry"
    raft.log.restore(snapshot)
    # The snapshot's configuration can lack this node. A node that joins or rejoins can receive a
    # snapshot from before its addition, and there is possibly never a newer one. The entry that
    # adds the node follows in the log.
    raft.restore_configuration(snapshot.configuration)
    own = raft.tracker.progress.get(raft.id)
    if own is not None:
        own.maybe_update(own.next_index - 1)
    raft.emit(
        EventKind.SNAPSHOT_RESTORED,
        commit=raft.log.commit_index,
        last_index=raft.log.last_index,
        last_term=raft.log.last_term,
        index=snapshot.index,
        term=snapshot.term,
    )
    return ""
