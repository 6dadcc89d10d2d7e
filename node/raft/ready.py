"""Ready: the work that the driver must do for the core, and the replies when that work is done.

Some messages may be sent only after certain data is on disk. This module only describes the work
and its order, and does no input or output.
"""

from msgspec import Struct

from metastore.node.raft.events import EventKind
from metastore.node.raft.messages import (
    Message,
    StorageAppend,
    StorageAppendReply,
    StorageApply,
    StorageApplyReply,
)
from metastore.node.raft.model import (
    APPEND_THREAD,
    APPLY_THREAD,
    Entry,
    HardState,
    ReadState,
    Snapshot,
    SoftState,
    payload_bytes,
    total_bytes,
)
from metastore.node.raft.proposals import maybe_leave_joint
from metastore.node.raft.state import ServerState


class Ready(Struct, frozen=True):
    """The work that the core currently has for the driver.

    In sync mode, the driver first writes `hard_state`, `snapshot` and `entries`, with a sync if
    `must_sync` is True. The driver then sends `messages`, applies `committed` and calls advance().

    In async mode, `messages` also contains the work for the storage threads. The driver then uses
    only `messages` and `read_states`; the other fields are for information.

    `read_states` contains the results of read_index() in both modes."""

    soft_state: SoftState | None  # None if unchanged
    hard_state: HardState | None  # None if unchanged
    read_states: tuple[ReadState, ...]
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None
    committed: tuple[Entry, ...]
    messages: tuple[Message, ...]
    must_sync: bool


class ReadyMaker:
    """Creates Ready objects. Stores the last reported states, so that only changes are reported."""

    def __init__(self, raft: ServerState) -> None:
        self._raft = raft
        self._async = raft.config.async_storage_writes
        self._soft_state = raft.soft_state
        self._hard_state = raft.hard_state
        self._steps_on_advance: list[Message] = []

    def has_ready(self) -> bool:
        # The driver calls this method several times per turn, so it does not create any object.
        raft, log = self._raft, self._raft.log
        hard_state, soft_state = self._hard_state, self._soft_state
        return bool(
            raft.messages
            or raft.messages_after_append
            or raft.read_states
            or log.commit_index != hard_state.commit_index
            or raft.term != hard_state.term
            or raft.voted_for != hard_state.voted_for
            or raft.role is not soft_state.role
            or raft.leader_id != soft_state.leader_id
            or log.unstable.has_next
            or (log.applying_index < log.commit_index and log.has_next_committed(not self._async))
        )

    def make(self) -> Ready:
        """Returns the current work. The core assumes that the driver will carry it out."""
        raft, log = self._raft, self._raft.log
        last = self._soft_state
        is_same = raft.role is last.role and raft.leader_id == last.leader_id
        soft_state = None if is_same else raft.soft_state
        hard_state = self._changed_hard_state()
        entries = log.unstable.next_entries()
        must_sync = bool(entries) or (
            hard_state is not None
            and (hard_state.term, hard_state.voted_for)
            != (self._hard_state.term, self._hard_state.voted_for)
        )
        snapshot = log.unstable.next_snapshot()
        committed = log.next_committed(not self._async)
        messages = tuple(self._messages(entries, hard_state, snapshot, committed))
        ready = Ready(
            soft_state,
            hard_state,
            tuple(raft.read_states),
            entries,
            snapshot,
            committed,
            messages,
            must_sync,
        )
        self._accept(ready)
        return ready

    def advance(self) -> list[Message]:
        """Returns the local messages that the core must handle, in this order, after a Ready.

        The driver must have carried out the last Ready before this call."""
        steps, self._steps_on_advance = self._steps_on_advance, []
        return steps

    def _changed_hard_state(self) -> HardState | None:
        raft, last = self._raft, self._hard_state
        if (
            raft.log.commit_index == last.commit_index
            and raft.term == last.term
            and raft.voted_for == last.voted_for
        ):
            return None
        hard_state = raft.hard_state
        return None if hard_state.is_empty else hard_state

    def _messages(
        self,
        entries: tuple[Entry, ...],
        hard_state: HardState | None,
        snapshot: Snapshot | None,
        committed: tuple[Entry, ...],
    ) -> list[Message]:
        raft = self._raft
        messages, after = raft.messages, raft.messages_after_append
        raft.messages, raft.messages_after_append = [], []
        append_reply = self._append_reply(snapshot)
        apply_replies: tuple[Message, ...] = ()
        if committed:
            apply_replies = (StorageApplyReply(sender=APPLY_THREAD, to=raft.id, entries=committed),)
        if not self._async:
            # Keep this order: first this node's replies to itself, then the reply that marks the
            # log as stable.
            steps = [message for message in after if message.to == raft.id]
            if append_reply is not None:
                steps.append(append_reply)
            self._steps_on_advance = [*steps, *apply_replies]
            messages += [message for message in after if message.to != raft.id]
            return messages
        if entries or hard_state is not None or snapshot is not None or after:
            responses = (*after, append_reply) if append_reply is not None else tuple(after)
            messages.append(
                StorageAppend(
                    sender=raft.id,
                    to=APPEND_THREAD,
                    term=raft.term if hard_state is not None else 0,
                    entries=entries,
                    hard_state=hard_state,
                    snapshot=snapshot,
                    responses=responses,
                )
            )
        if committed:
            messages.append(
                StorageApply(
                    sender=raft.id, to=APPLY_THREAD, entries=committed, responses=apply_replies
                )
            )
        return messages

    def _append_reply(self, snapshot: Snapshot | None) -> StorageAppendReply | None:
        """Returns the reply that the append thread sends after the write, or None if not needed.

        The reply contains the last index and term of the whole log, not of this batch. If the log
        still has this entry after the write, all entries up to it are on disk."""
        raft, log = self._raft, self._raft.log
        has_unstable = bool(log.unstable.entries)
        if not has_unstable and snapshot is None:
            return None
        return StorageAppendReply(
            sender=APPEND_THREAD,
            to=raft.id,
            term=raft.term,
            index=log.last_index if has_unstable else 0,
            log_term=log.last_term if has_unstable else 0,
            snapshot=snapshot,
        )

    def _accept(self, ready: Ready) -> None:
        raft, log = self._raft, self._raft.log
        if ready.soft_state is not None:
            self._soft_state = ready.soft_state
        if ready.hard_state is not None:
            self._hard_state = ready.hard_state
        if ready.read_states:
            raft.read_states = []
        log.unstable.accept_in_progress()
        if ready.committed:
            log.accept_applying(
                ready.committed[-1].index,
                total_bytes(ready.committed),
                not self._async,
            )


# Replies of the storage threads. In sync mode, they come from advance().


def on_storage_append_reply(raft: ServerState, reply: StorageAppendReply) -> None:
    if reply.index:
        raft.log.unstable.stable_to(reply.index, reply.log_term)
    if reply.snapshot is not None:
        _on_snapshot_stable(raft, reply.snapshot)


def on_stale_storage_append_reply(raft: ServerState, reply: StorageAppendReply) -> None:
    """Handles a reply from an earlier term. The written entries are not marked stable, because
    other entries with the same index and term may have replaced them (an ABA problem). A snapshot
    is accepted, because its state is committed."""
    if reply.index:
        raft.emit(EventKind.STALE_APPEND_REPLY_IGNORED, own_term=raft.term, term=reply.term)
    if reply.snapshot is not None:
        _on_snapshot_stable(raft, reply.snapshot)


def on_storage_apply_reply(raft: ServerState, reply: StorageApplyReply) -> None:
    if not reply.entries:
        return
    _on_applied(raft, reply.entries[-1].index, total_bytes(reply.entries))
    # uncommitted_bytes does not include entries of earlier terms, so the difference can be
    # negative.
    raft.uncommitted_bytes = max(raft.uncommitted_bytes - payload_bytes(reply.entries), 0)


def _on_snapshot_stable(raft: ServerState, snapshot: Snapshot) -> None:
    raft.log.unstable.stable_snapshot_to(snapshot.index)
    _on_applied(raft, snapshot.index, 0)


def _on_applied(raft: ServerState, index: int, size_bytes: int) -> None:
    # A snapshot may have moved last_applied past entries that were still being applied.
    raft.log.applied_to(max(index, raft.log.last_applied), size_bytes)
    maybe_leave_joint(raft)
