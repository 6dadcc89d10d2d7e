"""Linearizable reads: which index must be applied before a read may be served (§6.4, dissertation).

Reads never enter the log. Only a leader that has committed an entry of its term answers reads. The
leader must also prove that it still leads, by the heartbeat replies of a quorum.
"""

from msgspec.structs import replace

from metastore.node.raft.configuration import joint_commit
from metastore.node.raft.heartbeats import broadcast_heartbeats
from metastore.node.raft.messages import HeartbeatReply, ReadIndex, ReadIndexReply
from metastore.node.raft.model import NO_NODE, RaftRole, ReadState
from metastore.node.raft.state import ServerState


def on_read_index_as_leader(raft: ServerState, request: ReadIndex) -> None:
    # Until an entry of this term is committed, the commit index can be lower than the index of an
    # acknowledged write.
    if not raft.has_committed_in_term:
        raft.reads.parked.append(request)
        return
    commit_index = raft.log.commit_index
    reader = raft.tracker.progress.get(request.sender)
    if reader is not None:
        reader.awaited_commit = commit_index
    if _is_only_voter(raft):
        if reader is not None and raft.commit_listeners is not None:
            broadcast_heartbeats(raft)  # tell the requesting node the current commit index
        return _answer(raft, request, commit_index)
    raft.reads.add(commit_index, request)
    broadcast_heartbeats(raft)


def provisional_read_index_or_none(raft: ServerState) -> int | None:
    """Returns the read index of a read whose client collects the quorum itself.

    Returns None if this node is not the leader, or has committed no entry of its term.

    See docs/internals/raft.md#the-client-collects-the-quorum."""
    if raft.role is not RaftRole.LEADER or not raft.has_committed_in_term:
        return None
    return raft.log.commit_index


def _is_only_voter(raft: ServerState) -> bool:
    configuration = raft.configuration
    return configuration.is_singleton and raft.id in configuration.voters


def on_read_index_as_follower(raft: ServerState, request: ReadIndex) -> None:
    """Forwards a request to the leader. `sender` remains the node that made the request."""
    if raft.leader_id == NO_NODE:
        return raft.drop(request, "no leader to ask for a read index")
    raft.send(replace(request, to=raft.leader_id, sender=request.sender or raft.id))


def on_read_index_as_candidate(raft: ServerState, request: ReadIndex) -> None:
    raft.drop(request, "no leader to ask for a read index")


def on_read_index_reply(raft: ServerState, reply: ReadIndexReply) -> None:
    raft.read_states.append(ReadState(reply.read_index, reply.context))


def acknowledge_read(raft: ServerState, reply: HeartbeatReply) -> None:
    """Handles the read sequence in a heartbeat reply.

    The reply proves that the follower still accepted this leader after all reads up to this
    sequence had arrived."""
    if raft.reads.pending and raft.reads.acknowledge(reply.sender, reply.read_sequence):
        release_confirmed(raft)


def release_confirmed(raft: ServerState) -> None:
    """Answers the reads that a quorum of the configuration has confirmed."""
    reads = raft.reads
    if not reads.pending:
        return
    acknowledged = reads.acknowledged

    def confirmed(node: int) -> int:
        return reads.sequence if node == raft.id else acknowledged.get(node, 0)

    configuration = raft.configuration
    # The highest sequence that a quorum has confirmed is computed in the same way as the commit
    # index.
    sequence = joint_commit(configuration.voters, configuration.voters_outgoing, confirmed)
    for read in reads.confirm(sequence):
        _answer(raft, read.request, read.read_index)


def release_parked(raft: ServerState) -> None:
    """Handles the reads that wait for the first commit of this term, once there is one."""
    if raft.reads.parked and raft.has_committed_in_term:
        parked, raft.reads.parked = raft.reads.parked, []
        for request in parked:
            on_read_index_as_leader(raft, request)


def _answer(raft: ServerState, request: ReadIndex, read_index: int) -> None:
    if request.sender in (NO_NODE, raft.id):
        raft.read_states.append(ReadState(read_index, request.context))
        return
    raft.send(
        ReadIndexReply(
            sender=raft.id,
            to=request.sender,
            term=raft.term,
            read_index=read_index,
            context=request.context,
        )
    )
