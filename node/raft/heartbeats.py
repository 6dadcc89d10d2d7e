"""Heartbeats: how the leader shows that it is active, and how followers reply (§5.2).

Heartbeats contain no entries and no prev_log_index. The leader handles the replies in
replication.py.
"""

from metastore.node.raft.messages import Heartbeat, HeartbeatReply, SendHeartbeats
from metastore.node.raft.model import LogLost
from metastore.node.raft.state import ServerState


def on_send_heartbeats(raft: ServerState, _message: SendHeartbeats) -> None:
    """Sends heartbeats when the heartbeat timer has expired."""
    if not raft.config.check_quorum:
        return broadcast_heartbeats(raft)
    raft.reads.sequence += 1
    # The sequence number lets the node match replies and measure the round-trip time.
    _broadcast(raft, raft.reads.sequence)


def broadcast_heartbeats(raft: ServerState) -> None:
    """Sends a heartbeat to every other node in the configuration.

    The replies also confirm pending reads."""
    _broadcast(raft, raft.reads.sequence_to_confirm)


def _broadcast(raft: ServerState, sequence: int) -> None:
    commit_index = raft.log.commit_index
    for node in raft.tracker.ids:
        if node == raft.id:
            continue
        progress = raft.tracker.progress[node]
        # At most match_index, because a follower stops if its log ends before this index.
        commit = min(progress.match_index, commit_index)
        raft.send(
            Heartbeat(
                sender=raft.id,
                to=node,
                term=raft.term,
                commit_index=commit,
                read_sequence=sequence,
                successors=raft.successors,
            )
        )
        progress.sent_commit = commit


def on_heartbeat(raft: ServerState, heartbeat: Heartbeat) -> None:
    """Updates the follower's commit index and replies to the leader.

    The caller has already recorded the sender as the leader."""
    raft.successors = heartbeat.successors
    if raft.config.is_synced and heartbeat.commit_index > raft.log.last_index:
        raise LogLost
    # The leader's match index can describe another disk with this node ID, or this log before a
    # power loss. Only an entry of the leader's term proves that the logs match up to there (§5.3).
    raft.log.maybe_commit(heartbeat.commit_index, raft.term)
    raft.send(
        HeartbeatReply(
            sender=raft.id,
            to=heartbeat.sender,
            term=raft.term,
            read_sequence=heartbeat.read_sequence,
        )
    )
