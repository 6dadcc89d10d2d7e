"""Backups of a running node: a client fetches a snapshot of the applied state piece by piece.

The loop thread only makes decisions. The store makes the snapshot. Other threads write, hash and
read the file, and report their results as `BackupStepDone` through the inbox. The node keeps the
file of a backup open, so the file stays complete even if the store deletes it.
"""

import hashlib
import os
from collections.abc import Callable
from functools import partial

from msgspec import Struct, field

from metastore.engines.contract import SnapshotMeta
from metastore.engines.disk.files import Files
from metastore.engines.snapshots.background import BackgroundWork
from metastore.engines.snapshots.snapshot_format import SnapshotReader
from metastore.engines.store import Store
from metastore.transport.protocol.envelope import (
    BackupReady,
    BackupRequest,
    ClientBackupFrame,
    Error,
    ErrorCode,
    Fetch,
    Fetched,
)

BACKUPS_MAX = 2  # maximum concurrent backups; each keeps a file open and uses the disk
PIECES_MAX = 8  # maximum number of concurrent chunk reads per backup
IDLE_MS_MAX = 60_000  # the node abandons a backup after this long without a FETCH request
_HASH_BYTES = 1 << 20

type Name = tuple[bytes, int]
"""Identifies a backup: (id of the client's connection, request id of the BACKUP)."""


class _Stopped(Exception):
    """Raised on a thread of a backup if the node is stopping."""


class BackupFile(Struct, frozen=True):
    """An open, complete snapshot file and the description of its content."""

    descriptor: int
    size_bytes: int
    revision: int
    index: int
    sha256: bytes


class BackupStepDone(Struct, frozen=True):
    """A report to the loop that a thread has finished a piece of work for the backup `name`."""

    name: Name
    outcome: BackupFile | bytes | Exception
    request_id: int  # the client request that `outcome` answers


class _Backup(Struct):
    """A backup in progress. The backup first waits for a snapshot and its export. Then the client
    fetches the file.

    `index_min` is the last applied index at the time of the client's request."""

    index_min: int
    is_waiting: bool = True
    exported: BackupFile | None = None
    idle_checks: int = 0
    reading: set[int] = field(default_factory=set)  # IDs of the FETCH requests in progress
    is_dropped: bool = False


class Backups:
    """The backups of one node. Only the loop thread may call the methods.

    `save_now` returns the newest snapshot if it contains exactly the applied state. Otherwise,
    `save_now` makes the store write a new snapshot and returns None. `on_saved` must be called
    afterwards."""

    def __init__(
        self,
        store: Store,
        save_now: Callable[[], SnapshotMeta | None],
        answer: Callable[[bytes, bytes], None],
        report: Callable[[BackupStepDone], None],
        *,
        check_ms: int,
    ) -> None:
        self._store = store
        self._save_now = save_now
        self._answer = answer
        self._report = report
        self._idle_checks_max = max(1, IDLE_MS_MAX // check_ms)
        self._work = BackgroundWork()
        self._backups: dict[Name, _Backup] = {}
        self.sent_count = 0  # backups sent, counted whenever a final chunk is requested

    @property
    def count(self) -> int:
        return len(self._backups)

    def on_frame(self, identity: bytes, frame: ClientBackupFrame) -> None:
        if isinstance(frame, BackupRequest):
            self._begin((identity, frame.request_id))
        else:
            self._fetch(identity, frame)

    def on_saved(self, error: Exception | None) -> None:
        """Continues all backups that wait for a snapshot.

        Must be called whenever the store has written a snapshot for any purpose, or has failed to
        do so."""
        for name, backup in list(self._backups.items()):
            if not backup.is_waiting:
                continue
            if error is not None:
                self._fail(name, f"the snapshot failed: {error}")
            else:
                self._maybe_export(name, backup)

    def on_done(self, done: BackupStepDone) -> None:
        backup = self._backups.get(done.name)
        outcome = done.outcome
        if isinstance(outcome, BackupFile):
            if backup is None:
                os.close(outcome.descriptor)
                return
            backup.exported = outcome
            ready = BackupReady(
                done.request_id, outcome.size_bytes, outcome.revision, outcome.index, outcome.sha256
            )
            self._answer(done.name[0], ready.encode())
        elif backup is None:
            return
        elif isinstance(outcome, bytes):
            self._answer(done.name[0], Fetched(done.request_id, outcome).encode())
            self._on_piece_read(done.name, backup, done.request_id)
        else:
            self._refuse(done.name[0], done.request_id, ErrorCode.UNAVAILABLE, str(outcome))
            self._drop(done.name, backup)
            self._on_piece_read(done.name, backup, done.request_id)

    def on_check(self) -> None:
        for name, backup in list(self._backups.items()):
            if backup.exported is None:
                continue  # the client is waiting for the export, so it is not idle
            backup.idle_checks += 1
            if backup.idle_checks > self._idle_checks_max:
                self._drop(name, backup)

    def close(self) -> None:
        """Waits for the threads and closes the files. The store must be closed first, to end a
        running export."""
        self._work.close()
        for name, backup in list(self._backups.items()):
            backup.reading.clear()
            self._drop(name, backup)

    def _begin(self, name: Name) -> None:
        identity, request_id = name
        if name in self._backups:
            self._refuse(
                identity, request_id, ErrorCode.INVALID, "this backup is already in progress"
            )
        elif len(self._backups) >= BACKUPS_MAX:
            text = f"{BACKUPS_MAX} backups of this node are in progress; try again later"
            self._refuse(identity, request_id, ErrorCode.UNAVAILABLE, text)
        else:
            self._backups[name] = backup = _Backup(self._store.last_applied)
            self._maybe_export(name, backup)

    def _maybe_export(self, name: Name, backup: _Backup) -> None:
        # The newest snapshot may be older than the client's request for this backup.
        meta = self._store.latest_snapshot()
        if meta is None or meta.index < backup.index_min:
            meta = self._save_now()
        if meta is not None:
            backup.is_waiting = False
            work = partial(self._export, meta)
            self._start(name, name[1], work)

    def _export(self, meta: SnapshotMeta) -> BackupFile:
        """Writes the snapshot file if necessary, opens the file and computes its hash.

        Runs on a thread of its own, because the work can take long.
        """
        path = self._store.export_snapshot(meta)
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            with SnapshotReader(path, Files()) as reader:
                revision = reader.header.revision
            digest, size_bytes = hashlib.sha256(), 0
            while piece := os.pread(descriptor, _HASH_BYTES, size_bytes):
                if self._work.is_closing():
                    raise _Stopped("the node is stopping")
                digest.update(piece)
                size_bytes += len(piece)
        except BaseException:
            os.close(descriptor)
            raise
        return BackupFile(descriptor, size_bytes, revision, meta.index, digest.digest())

    def _fetch(self, identity: bytes, fetch: Fetch) -> None:
        name = (identity, fetch.backup_id)
        backup = self._backups.get(name)
        if backup is None or backup.exported is None or backup.is_dropped:
            text = f"this connection has no backup {fetch.backup_id}; start a new backup"
            self._refuse(identity, fetch.request_id, ErrorCode.INVALID, text)
            return
        if len(backup.reading) >= PIECES_MAX or fetch.request_id in backup.reading:
            text = f"{PIECES_MAX} chunks are already being read; wait for a reply"
            self._refuse(identity, fetch.request_id, ErrorCode.UNAVAILABLE, text)
            return
        backup.idle_checks = 0
        if fetch.at >= backup.exported.size_bytes:
            self._answer(identity, Fetched(fetch.request_id, b"").encode())
            self._drop(name, backup)
            return
        if fetch.at + fetch.length >= backup.exported.size_bytes:
            self.sent_count += 1
        backup.reading.add(fetch.request_id)
        work = partial(os.pread, backup.exported.descriptor, fetch.length, fetch.at)
        self._start(name, fetch.request_id, work)

    def _start(self, name: Name, request_id: int, work: Callable[[], BackupFile | bytes]) -> None:
        def outcome() -> BackupFile | bytes | Exception:
            try:
                return work()
            except Exception as error:
                return error

        def report(result: BackupFile | bytes | Exception) -> None:
            self._report(BackupStepDone(name, result, request_id))

        self._work.start("backup", outcome, report)

    def _on_piece_read(self, name: Name, backup: _Backup, request_id: int) -> None:
        backup.reading.discard(request_id)
        if backup.is_dropped:
            self._drop(name, backup)

    def _fail(self, name: Name, reason: str) -> None:
        self._refuse(*name, ErrorCode.UNAVAILABLE, reason)
        del self._backups[name]

    def _drop(self, name: Name, backup: _Backup) -> None:
        """Drops the backup, and closes its file when no thread reads the file any more.

        After the file is closed, its descriptor can refer to another file."""
        backup.is_dropped = True
        if backup.reading:
            return
        self._backups.pop(name, None)
        if backup.exported is not None:
            os.close(backup.exported.descriptor)
            backup.exported = None

    def _refuse(self, identity: bytes, request_id: int, code: ErrorCode, text: str) -> None:
        self._answer(identity, Error(request_id, code, text).encode())
