"""Proposals: the leader appends them, followers forward them, and candidates drop them (§8).

A proposal can change the configuration (§6; §4 of the dissertation). Such a change takes effect
when its entry is applied, not when it is appended. At most one change is unapplied at any time.
"""

from msgspec.structs import replace

from metastore.node.raft.changes import Changer, ChangeRefusal
from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import Propose
from metastore.node.raft.model import (
    NO_NODE,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    ProposalDropped,
    RaftFailed,
    RaftRole,
)
from metastore.node.raft.reads import release_confirmed
from metastore.node.raft.replication import advance_commit, broadcast_append, maybe_send_append
from metastore.node.raft.state import ServerState


def on_propose_as_leader(raft: ServerState, proposal: Propose) -> None:
    """Appends the entries as one batch and sends them to the other nodes.

    Raises ProposalDropped if this leader was removed or is transferring its leadership, if too much
    data is unapplied, or if a configuration change is malformed."""
    if not proposal.entries:
        raise RaftFailed("a proposal without entries")
    if raft.id not in raft.tracker.progress:
        raise ProposalDropped  # this leader was removed but has not stepped down
    if raft.transfer_target != NO_NODE:
        raise ProposalDropped  # new entries could keep the transfer's target from catching up
    entries = proposal.entries
    pending_change_index = raft.pending_change_index
    for entry in entries:
        if entry.type is not EntryType.NORMAL:
            entries, pending_change_index = _checked(raft, entries)
            break
    raft.append_own(entries)
    raft.pending_change_index = pending_change_index
    broadcast_append(raft)


def on_propose_as_follower(raft: ServerState, proposal: Propose) -> None:
    """Forwards a proposal to the leader.

    Raises ProposalDropped if there is no leader or if forwarding is disabled."""
    if raft.leader_id == NO_NODE:
        raft.emit(EventKind.PROPOSAL_WITHOUT_LEADER, term=raft.term)
        raise ProposalDropped
    if raft.config.disable_proposal_forwarding:
        raise ProposalDropped
    raft.send(replace(proposal, to=raft.leader_id, sender=proposal.sender or raft.id))


def on_propose_as_candidate(raft: ServerState, proposal: Propose) -> None:
    """Raises ProposalDropped, because there is no leader during an election."""
    raft.emit(EventKind.PROPOSAL_WITHOUT_LEADER, term=raft.term)
    raise ProposalDropped


# Configuration changes


def _checked(raft: ServerState, entries: tuple[Entry, ...]) -> tuple[tuple[Entry, ...], int]:
    """Returns the entries to append and the new pending_change_index.

    Each refused configuration change is replaced by an empty entry. Raises ProposalDropped if a
    change is malformed."""
    pending = raft.pending_change_index
    checked: list[Entry] = []
    for index, entry in enumerate(entries, raft.log.last_index + 1):
        if entry.type is EntryType.NORMAL:
            checked.append(entry)
            continue
        try:
            change = ConfigurationChange.decode(entry.data)
        except ValueError:
            # A malformed change would fail on every node when it is applied.
            raise ProposalDropped from None
        reason = _reason_to_refuse(raft, change, pending)
        if reason and not raft.config.disable_change_validation:
            raft.emit(
                EventKind.CHANGE_IGNORED,
                change=change,
                configuration=raft.configuration,
                reason=reason,
                pending_index=pending,
                applied=raft.log.last_applied,
            )
            # Replace the change instead of dropping it. The proposer then detects the refusal when
            # the entry at this index is applied.
            checked.append(Entry(0, 0))
            continue
        pending = index
        checked.append(entry)
    return tuple(checked), pending


def _reason_to_refuse(
    raft: ServerState, change: ConfigurationChange, pending: int
) -> ChangeRefusal | None:
    """Returns why this change must not enter the log now, or None if it may."""
    if pending > raft.log.last_applied:
        return ChangeRefusal.CHANGE_PENDING
    if raft.configuration.is_joint and not change.is_leave_joint:
        return ChangeRefusal.ALREADY_JOINT
    if not raft.configuration.is_joint and change.is_leave_joint:
        return ChangeRefusal.NOT_JOINT
    return None


def apply_change(raft: ServerState, change: ConfigurationChange) -> ConfigurationState:
    """Applies a committed change and returns the new configuration. Raises ChangeRefused if the
    change is not possible. In that case, nothing changes."""
    tracker = raft.tracker
    changer = Changer(
        tracker.configuration,
        tracker.progress,
        raft.log.last_index,
        tracker.count_max,
        tracker.bytes_max,
    )
    raft.install_configuration(*changer.make(change))
    if raft.role is RaftRole.LEADER:
        _lead_new_configuration(raft)
    return raft.configuration.to_state()


def _lead_new_configuration(raft: ServerState) -> None:
    own = raft.tracker.progress.get(raft.id)
    if own is None or own.is_learner:
        # Without this option, a removed leader continues to lead until another node is elected.
        # During this time, the leader does not count itself in the quorum (§4.2.2).
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.term, NO_NODE)
        return
    # With a smaller quorum, more entries may be committed. New nodes must be probed.
    advance_commit(raft)
    for node in raft.tracker.ids:
        if node != raft.id:
            maybe_send_append(raft, node, even_empty=False)
    release_confirmed(raft)
    if raft.transfer_target not in raft.configuration.all_voters:
        raft.transfer_target = NO_NODE


def maybe_leave_joint(raft: ServerState) -> None:
    """Proposes to leave a joint configuration with `auto_leave` after the change that entered this
    configuration has been applied. Has no effect if this node is not the leader."""
    if (
        not raft.configuration.auto_leave
        or raft.role is not RaftRole.LEADER
        or raft.log.last_applied < raft.pending_change_index
    ):
        return
    leave = Propose(entries=(Entry(0, 0, EntryType.CONFIGURATION),))
    try:
        on_propose_as_leader(raft, leave)
    except ProposalDropped:
        # This can happen during a leadership transfer. The next applied entry causes a new attempt.
        return raft.drop(leave, "not initiating automatic transition out of joint configuration")
    raft.emit(EventKind.LEAVING_JOINT, configuration=raft.configuration)
