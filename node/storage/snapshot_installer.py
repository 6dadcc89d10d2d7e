"""Replaces the state of the store by a snapshot file that the leader has sent."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from os import SEEK_END
from pathlib import Path
from typing import Any

from metastore.engines.contract import SnapshotMeta, StorageFailed
from metastore.engines.disk.files import Files
from metastore.engines.store import Store
from metastore.node.codec import MalformedMessage, unpack_snapshot_metadata
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.raft.model import Snapshot
from metastore.node.storage.recovery import to_meta
from metastore.node.storage.snapshot_reports import SnapshotReceived, Unusable
from metastore.node.storage.snapshot_saver import SnapshotSaver


class NotNow(Exception):
    """Raised if a received snapshot must wait. The sender tries again later."""


class _State(Enum):
    """Only the receiver's thread leaves IDLE, and only the loop thread returns to it."""

    IDLE = auto()
    PREPARED = auto()  # a received snapshot waits for the loop
    PREPARED_WITHOUT_MEMORY = auto()  # the same, but it does not fit beside the current state


class SnapshotInstaller:
    """Installs one received snapshot at a time.

    The receiver's thread calls `prepare`. The loop then calls `to_message`, `install` if the core
    accepts the message, and finally `discard_unused`."""

    def __init__(
        self,
        node_id: int,
        store: Store,
        saver: SnapshotSaver,
        report: Callable[[Unusable], None],
        files: Files,
        has_room_for: Callable[[Store, int], bool],
    ) -> None:
        """`report` adds an item to the loop's inbox, from any thread. For `has_room_for`, see
        `Capacity`."""
        self._node_id = node_id
        self._store = store
        self._saver = saver
        self._report = report
        self._files = files
        self._has_room_for = has_room_for
        self._state = _State.IDLE
        self._received: dict[tuple[int, int], Path] = {}  # keyed by (index, term)

    def prepare(self, sender: int, metadata: Mapping[str, Any], path: Path) -> None:
        """Lets the store verify and load a received file.

        One thread at a time may call this method, but not the loop thread. Raises MalformedMessage,
        NotNow, StorageDamaged or StorageFailed. After an exception, the state is unchanged."""
        if self._state is not _State.IDLE:
            raise NotNow("the previous snapshot has not been installed yet")
        snapshot = unpack_snapshot_metadata(metadata, sender, self._node_id).snapshot
        try:
            has_room = self._has_room_to_load(path)
            self._store.prepare_snapshot(to_meta(snapshot), path, has_room)
        except StorageFailed as error:
            # The node must stop. For a damaged file, the store raises StorageDamaged instead, and
            # the next file may be intact.
            self._report(Unusable(error))
            raise
        self._state = _State.PREPARED if has_room else _State.PREPARED_WITHOUT_MEMORY

    def _has_room_to_load(self, path: Path) -> bool:
        try:
            with self._files.open_read(path) as file:
                return self._has_room_for(self._store, file.seek(0, SEEK_END))
        except OSError as error:
            raise StorageFailed(f"cannot prepare the snapshot {path}: {error}") from error

    def must_save_first(self) -> bool:
        """Returns whether the prepared snapshot needs the memory of a state that is still being
        saved. If so, stops throttling that work."""
        return self._state is _State.PREPARED_WITHOUT_MEMORY and self._saver.finish_soon()

    def to_message(self, received: SnapshotReceived) -> InstallSnapshot | None:
        """Returns the core's message for a received file.

        If the metadata is invalid, deletes the file and returns None."""
        try:
            message = unpack_snapshot_metadata(received.metadata, received.sender, self._node_id)
        except MalformedMessage:
            self._remove(received.path)
            self._state = _State.IDLE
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
        self._saver.policy.on_installed()
        return meta

    def discard_unused(self) -> None:
        """Removes the received files that the core did not install.

        The core ignores a snapshot that is stale or that the log already matches."""
        if self._received:
            self._store.discard_prepared()
        for path in self._received.values():
            self._remove(path)
        self._received.clear()
        self._state = _State.IDLE

    def _remove(self, path: Path) -> None:
        with suppress(FileNotFoundError):
            self._files.remove(path)
