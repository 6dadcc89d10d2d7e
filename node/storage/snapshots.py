"""Takes snapshots, sends them to peers that lag behind, and installs received snapshots.

Other threads transfer the files. This module makes the decisions on the loop thread and passes the
results to the core. The core's InstallSnapshot is never sent as a message. Instead, the contents of
InstallSnapshot are sent together with the file (docs/internals/wire-format.md).
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

from msgspec import Struct

from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.files import Files
from metastore.engines.store import Store
from metastore.node.codec import MalformedMessage, unpack_snapshot_facts
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.raft.model import Snapshot
from metastore.node.settings.schema import Settings
from metastore.node.storage.recovery import BOOTSTRAP_INDEX, LogMirror, to_meta, to_snapshot

TRAILING_BYTES_SHARE = 4  # entries kept before a snapshot use at most this part of bytes_max


class Saved(Struct, frozen=True):
    """A report to the loop that the store has written the requested snapshot. After a failure,
    `error` is set."""

    error: Exception | None


class Sent(Struct, frozen=True):
    """A report to the loop that the transfer of a snapshot to a peer has ended. A failure without a
    `reason` is part of normal operation."""

    node_id: int
    ok: bool
    reason: str


class Unusable(Struct, frozen=True):
    """A report to the loop that the store cannot read its own data or write a received snapshot.

    The node must stop. Otherwise, the node would keep trying to update itself or its peers, without
    success."""

    error: StorageDamaged | StorageFailed


class SnapshotReceived(Struct, frozen=True):
    """A report to the loop that a complete snapshot file has arrived and that the store has
    prepared it."""

    sender: int
    facts: dict[str, Any]
    path: Path


class Sender(Protocol):
    def start(
        self,
        peer_id: int,
        address: str,
        meta: dict[str, Any],
        find_path: Callable[[], Path],
        on_done: Callable[[bool, str], None],
    ) -> None: ...


class NotNow(Exception):
    """Raised if a received snapshot must wait. The sender tries again later."""


class SnapshotManager:
    """Manages the snapshots of one node.

    The loop calls `maybe_save` after applying entries, and `send` for each InstallSnapshot of the
    core. A received file is passed to `prepare`, `to_message` and `install`, in this order. Only
    the loop thread may call the methods, except for `prepare`."""

    def __init__(
        self,
        settings: Settings,
        store: Store,
        mirror: LogMirror,
        report: Callable[[Saved | Sent | SnapshotReceived | Unusable], None],
        files: Files,
    ) -> None:
        """`report` adds an item to the loop's inbox, from any thread."""
        self._store = store
        self._mirror = mirror
        self._report = report
        self._entries_max = settings.snapshot_entries
        self._bytes_max = settings.snapshot_bytes
        self._trailing_entries = settings.snapshot_trailing_entries
        self._node_id = settings.node_id
        self._files = files
        self._bytes_since = 0
        self._saving: SnapshotMeta | None = None
        self._is_awaited = False  # other work waits for the snapshot that is being saved
        self._is_requested = False  # a backup needs a snapshot, which waits for a large delete
        self._failed_index = 0  # after a failed snapshot, entries are counted from its index
        # Other threads set these values. Each change is a single assignment, so the loop never
        # reads a partial change.
        self._is_missing = False  # a peer needs the newest snapshot, but its file is missing
        self._is_prepared = False  # the loop has not handled the last received file yet
        self._received: dict[tuple[int, int], Path] = {}
        self.sending: dict[int, int] = {}  # {node id: index of the snapshot being sent}

    def note_applied(self, size_bytes: int) -> None:
        self._bytes_since += size_bytes

    def maybe_save(self) -> None:
        """Starts a snapshot of the applied state if the log has grown enough, or if a peer needs
        one.

        If the file of the newest snapshot is missing, a new snapshot is written even without new
        entries. Otherwise, the peer would have to wait until a client writes."""
        if self._saving is not None or self._store.is_busy:
            return
        index = self._store.last_applied
        if self._is_requested or (self._is_missing and index > self._failed_index):
            self._save(is_awaited=True)
        elif self._is_due(index - max(self._mirror.newest.index, self._failed_index)):
            self._save(is_awaited=False)

    def _is_due(self, new_entries: int) -> bool:
        """Returns whether the log has grown enough since the start of the last snapshot."""
        is_large = new_entries >= self._entries_max or self._bytes_since >= self._bytes_max
        return new_entries > 0 and is_large

    def save_now(self) -> SnapshotMeta | None:
        """Returns the newest snapshot if it contains exactly the applied state. Used for backups.

        Otherwise, returns None and starts a new snapshot, unless the store is already writing one.
        A `Saved` report follows."""
        latest = self._store.latest_snapshot()
        if latest is not None and latest.index == self._store.last_applied:
            return latest
        if self._saving is None:
            self._is_requested = True
            self.maybe_save()
        else:
            self.hurry()
        return None

    def hurry(self) -> None:
        """Makes the snapshot that is being saved, if any, finish as soon as possible."""
        self._is_awaited = True

    def _save(self, *, is_awaited: bool) -> None:
        self._bytes_since = 0
        self._is_missing = self._is_requested = False
        self._is_awaited = is_awaited
        index = self._store.last_applied

        def may_be_slow() -> bool:
            """Runs on the writer's thread. The writer must hurry when the next snapshot is due,
            because the log and the history could otherwise grow without limit."""
            is_next_due = self._is_due(self._store.last_applied - index)
            return not (self._is_awaited or self._is_missing or is_next_due)

        self._saving = self._store.save_snapshot(
            lambda error: self._report(Saved(error)), may_be_slow
        )

    def on_saved(self, saved: Saved) -> SnapshotMeta | None:
        """Returns the snapshot up to which the durable log may be compacted, or None if there is no
        new one."""
        meta, self._saving = self._saving, None
        if meta is None:
            return None
        if saved.error is not None:
            self._failed_index = meta.index
            return None
        if meta.index <= self._mirror.newest.index:
            return None  # a snapshot from the leader was installed meanwhile
        self._mirror.newest = to_snapshot(meta)
        # Limit the bytes, too, because five thousand entries can have a few gigabytes.
        bytes_max = self._bytes_max // TRAILING_BYTES_SHARE
        trailing = self._mirror.index_before_trailing(meta.index, self._trailing_entries, bytes_max)
        # Keep the entries after a snapshot that is being sent. Without them, its receiver would
        # need the next snapshot.
        keep_from = min([trailing, *self.sending.values()])
        if keep_from > self._mirror.first_index():
            self._mirror.compact(keep_from)
        return meta

    def send(self, message: InstallSnapshot, address: str | None, sender: Sender) -> None:
        """Sends the snapshot file that belongs to the message. The result is reported as `Sent`."""
        to, snapshot = message.to, message.snapshot
        meta = to_meta(snapshot)
        if to in self.sending:
            return
        if address is None:
            self._report(Sent(to, False, "no snapshot address"))
            return
        self.sending[to] = meta.index
        facts = {
            "message_term": message.term,
            "index": meta.index,
            "term": meta.term,
            "configuration": meta.configuration,
        }

        is_unwritten = False

        def find_path() -> Path:
            """Returns the file. Runs on the sender's thread, because the file may have to be
            written first."""
            nonlocal is_unwritten
            try:
                return self._store.export_snapshot(meta)
            except FileNotFoundError:
                # If the snapshot is not the newest, the next attempt sends a newer one. If the
                # newest snapshot has no file, a new snapshot must be written.
                self._is_missing = meta.index >= self._mirror.newest.index
                is_unwritten = meta.index == BOOTSTRAP_INDEX  # this snapshot never has a file
                raise
            except StorageDamaged as error:
                self._report(Unusable(error))
                raise

        def on_done(ok: bool, reason: str) -> None:
            self._report(Sent(to, ok, "" if is_unwritten else reason))

        sender.start(to, address, facts, find_path, on_done)

    def prepare(self, sender: int, facts: Mapping[str, Any], path: Path) -> None:
        """Lets the store verify and load a received file.

        One thread at a time may call this method, but not the loop thread. Raises MalformedMessage,
        NotNow, StorageDamaged or StorageFailed. After an exception, the state is unchanged."""
        if self._is_prepared:
            raise NotNow("the previous snapshot has not been installed yet")
        snapshot = unpack_snapshot_facts(facts, sender, self._node_id).snapshot
        try:
            self._store.prepare_snapshot(to_meta(snapshot), path)
        except StorageFailed as error:
            # The node must stop. For a damaged file, the store raises StorageDamaged instead, and
            # the next file may be intact.
            self._report(Unusable(error))
            raise
        self._is_prepared = True

    def to_message(self, received: SnapshotReceived) -> InstallSnapshot | None:
        """Returns the core's message for a received file.

        If the facts are invalid, deletes the file and returns None."""
        try:
            message = unpack_snapshot_facts(received.facts, received.sender, self._node_id)
        except MalformedMessage:
            self._remove(received.path)
            self._is_prepared = False
            return None
        self._received[(message.snapshot.index, message.snapshot.term)] = received.path
        return message

    def install(self, snapshot: Snapshot) -> SnapshotMeta:
        """Replaces the state of the store by the received file. Returns the metadata of the
        snapshot.

        Raises the exceptions of Store.install_snapshot."""
        meta = to_meta(snapshot)
        path = self._received.pop((snapshot.index, snapshot.term))
        self._store.install_snapshot(meta, path)
        self._bytes_since = 0
        return meta

    def discard_unused(self) -> None:
        """Removes the received files that the core did not install.

        The core ignores a snapshot that is stale or that the log already matches."""
        if self._received:
            self._store.discard_prepared()
        for path in self._received.values():
            self._remove(path)
        self._received.clear()
        self._is_prepared = False

    def _remove(self, path: Path) -> None:
        with suppress(FileNotFoundError):
            self._files.remove(path)
