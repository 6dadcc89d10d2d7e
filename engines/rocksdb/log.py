"""The durable Raft log of the RocksDB engine.

One column family stores the entries by index. Two more values are in the family `meta`. The log and
the store share one database, and therefore also its write-ahead log and the syncs. Each value
starts with a checksum of its key and content, because RocksDB's own checksums protect only whole
blocks.

    log   index 8         -> crc 4 | term 8 | type 4 | data                     all big-endian
    meta  log.hard_state  -> crc 4 | term 8 | voted_for 8 | commit_index 8
    meta  log.snapshot    -> crc 4 | index 8 | term 8 | configuration

The numbers are field sizes in bytes.
"""

import struct
import zlib
from array import array
from collections.abc import Sequence

from metastore.engines.contract import (
    LogEntry,
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageDamaged,
)
from metastore.engines.disk.durable_log import DurableLog, TermRuns, recovered_log
from metastore.engines.rocksdb.binding import Binding, Write
from metastore.engines.rocksdb.write_chain import LOG_CHAIN, WriteChain

LOG_FAMILY = "log"
META_FAMILY = "meta"
HARD_STATE_KEY = b"log.hard_state"
SNAPSHOT_KEY = b"log.snapshot"
INDEX_MAX = (1 << 64) - 1

_INDEX = struct.Struct(">Q")
_CRC = struct.Struct(">I")
_ENTRY = struct.Struct(">QI")
_HARD_STATE = struct.Struct(">QQQ")
_SNAPSHOT = struct.Struct(">QQ")


class RocksLog(DurableLog):
    """A log in a database. The caller owns the binding, which stays open after `close`."""

    def __init__(self, binding: Binding) -> None:
        super().__init__()
        self._binding = binding
        self._sizes = array("Q")  # size in bytes of each entry after the snapshot
        self._size_bytes = 0

    def recover(self) -> RecoveredLog:
        binding = self._binding
        for family in {LOG_FAMILY, META_FAMILY} - set(binding.families()):
            binding.create_family(family)
        self._chain = WriteChain(binding, LOG_CHAIN)
        hard_state = self._read_hard_state()
        self._snapshot = self._read_snapshot()
        self._terms = TermRuns(self._snapshot.index, self._snapshot.term)
        self._sizes, self._size_bytes = array("Q"), 0
        self._delete_covered()
        entries = self._read_entries()
        binding.sync()
        self._failure = None
        return recovered_log(hard_state, self._snapshot, entries)

    def _append(
        self,
        entries: Sequence[LogEntry],
        hard_state: tuple[int, int, int] | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        """Writes all arguments in one atomic batch. After a crash, the log therefore never contains
        new entries without their hard state, or overwritten entries next to new ones."""
        batch: list[Write] = []
        if hard_state is not None:
            value = _checked(HARD_STATE_KEY, _HARD_STATE.pack(*hard_state))
            batch.append((META_FAMILY, HARD_STATE_KEY, value))
        if snapshot is not None:
            self._take_snapshot(snapshot, batch)
        self._take_entries(entries, batch)
        if batch:
            self._chain.write(batch)
        if snapshot is not None:
            self._delete_covered()

    def _sync(self) -> None:
        self._binding.sync()

    def _compact(self, snapshot: SnapshotMeta) -> None:
        self._append((), None, snapshot)
        self._binding.sync()

    def size_bytes(self) -> int:
        """Returns the size of the entries in bytes. The size of the files is not used, because the
        store shares the files."""
        return self._size_bytes

    def _take_snapshot(self, snapshot: SnapshotMeta, batch: list[Write]) -> None:
        payload = _SNAPSHOT.pack(snapshot.index, snapshot.term) + snapshot.configuration
        batch.append((META_FAMILY, SNAPSHOT_KEY, _checked(SNAPSHOT_KEY, payload)))
        if self._terms.term_or_none(snapshot.index) == snapshot.term:
            covered = snapshot.index - self._snapshot.index
            self._size_bytes -= sum(self._sizes[:covered])
            del self._sizes[:covered]
            self._terms.start_at(snapshot.index, snapshot.term)
        else:
            # The log does not contain the snapshot's last entry, so all later entries belong to a
            # different timeline. The same batch deletes them, so that no crash can leave them
            # there.
            self._delete_after(snapshot.index, batch)
            self._sizes, self._size_bytes = array("Q"), 0
            self._terms = TermRuns(snapshot.index, snapshot.term)
        self._snapshot = snapshot

    def _take_entries(self, entries: Sequence[LogEntry], batch: list[Write]) -> None:
        if not entries:
            return
        first_index = entries[0].index
        # Overwriting an entry also deletes all entries after it. If an old entry remained after the
        # new ones, this node could win an election with a log that no other node has (etcd#22442).
        self._delete_after(entries[-1].index, batch)
        kept = first_index - self._snapshot.index - 1
        self._size_bytes -= sum(self._sizes[kept:])
        del self._sizes[kept:]
        for entry in entries:
            key = _INDEX.pack(entry.index)
            payload = _ENTRY.pack(entry.term, entry.type) + entry.data
            batch.append((LOG_FAMILY, key, _checked(key, payload)))
            self._remember(entry.index, entry.term, len(payload))

    def _remember(self, index: int, term: int, payload_bytes: int) -> None:
        size = _INDEX.size + _CRC.size + payload_bytes
        self._terms.append(index, term)
        self._sizes.append(size)
        self._size_bytes += size

    def _delete_after(self, index: int, batch: list[Write]) -> None:
        for overwritten in range(index + 1, self._terms.last_index + 1):
            batch.append((LOG_FAMILY, _INDEX.pack(overwritten), None))

    def _delete_covered(self) -> None:
        """Deletes the entries that the snapshot covers. The batch with the snapshot must be written
        first. If the node crashes in between, `recover` finds covered entries and deletes them, but
        never finds a gap."""
        start, end = _INDEX.pack(0), _INDEX.pack(self._snapshot.index + 1)
        if any(True for _ in self._binding.iterate(LOG_FAMILY, start, end)):
            self._binding.delete_range(LOG_FAMILY, start, end)

    def _read_hard_state(self) -> tuple[int, int, int]:
        payload = self._read_meta(HARD_STATE_KEY, _HARD_STATE.size)
        return _HARD_STATE.unpack_from(payload) if payload else (0, 0, 0)

    def _read_snapshot(self) -> SnapshotMeta:
        payload = self._read_meta(SNAPSHOT_KEY, _SNAPSHOT.size)
        if not payload:
            return SnapshotMeta()
        index, term = _SNAPSHOT.unpack_from(payload)
        if index == INDEX_MAX:
            raise StorageDamaged(f"no entry can follow a snapshot at {index}")
        return SnapshotMeta(index, term, payload[_SNAPSHOT.size :])

    def _read_meta(self, key: bytes, bytes_min: int) -> bytes:
        """Returns the value without its checksum, or an empty value if the key was never
        written."""
        value = self._binding.get(META_FAMILY, key)
        return b"" if value is None else _verified(key, value, bytes_min, key.decode())

    def _read_entries(self) -> list[LogRecord]:
        entries: list[LogRecord] = []
        for key, value in self._binding.iterate(LOG_FAMILY, b"", None):
            what = f"the entry after {self._terms.last_index}"
            payload = _verified(key, value, _ENTRY.size, what)
            (index,) = _INDEX.unpack(key)  # cannot fail, because the checksum also covers the key
            term, type_ = _ENTRY.unpack_from(payload)
            last_index = self._terms.last_index
            if index != last_index + 1:
                raise StorageDamaged(f"entry {index} of the log follows entry {last_index}")
            last_term = self._terms.term_or_none(last_index) or 0
            if term < last_term:
                raise StorageDamaged(
                    f"entry {index} has term {term}, lower than the previous term {last_term}"
                )
            entries.append(LogRecord(term, index, type_, payload[_ENTRY.size :]))
            self._remember(index, term, len(payload))
        return entries


def _checked(key: bytes, payload: bytes) -> bytes:
    return _CRC.pack(zlib.crc32(payload, zlib.crc32(key))) + payload


def _verified(key: bytes, value: bytes, bytes_min: int, what: str) -> bytes:
    payload = value[_CRC.size :]
    if len(payload) < bytes_min or value != _checked(key, payload):
        raise StorageDamaged(f"checksum mismatch in {what}")
    return payload
