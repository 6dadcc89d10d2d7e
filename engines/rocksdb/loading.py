"""Loads a state: from the database at startup, or from a received snapshot file.

A file is loaded into new column families, next to the data in use. The file is read as a stream, so
neither the file nor its content is ever completely in memory. The rows are written without the
write-ahead log, because a partial load is useless after a crash. A flush at the end makes the
families durable.

Column families with the same number in their names form a *generation*. The database stores the
number of the generation in use next to the applied index, so that one write changes both. All other
generations are removed at the next start at the latest.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.leases.leased_keys import LEASED_ROW, LEASED_ROWS_END, leased_row
from metastore.engines.records import KEY, LEASE, MOD, KeyValue, is_tombstone, mark_newest
from metastore.engines.rocksdb.binding import Binding, Row, Write
from metastore.engines.rocksdb.encoding import (
    UNKNOWN,
    StoreMeta,
    change_key,
    decode_store_meta,
    encode_changes,
    encode_record,
    encode_store_meta,
    past_key,
)
from metastore.engines.rocksdb.overlay import OverlaidFamily
from metastore.engines.rocksdb.records import FamilyNames, RocksRecords, family_names
from metastore.engines.snapshots.snapshot_format import SnapshotReader, WritingStopped
from metastore.engines.state import State

LOAD_BYTES = 1 << 20  # buffered rows are written to the database once they reach this size
UNDONE_AT_ONCE = 100  # the number of changes that are rolled back per database write
# This meta row exists while the database contains slices of entries that are not completely
# applied. Its value is the revision before these entries, as decimal digits.
UNFINISHED_ROW = b"unfinished"

META = "meta"  # the column family for the metadata of the store and the Raft log

_GENERATION, _APPLIED = b"store.generation", b"store.applied"
_FIRST = 1


class OpenState(NamedTuple):
    """A state, and the two parts through which it reads and changes its generation."""

    records: RocksRecords
    meta_rows: OverlaidFamily
    state: State

    def take_writes(self, table_rows: Mapping[bytes, bytes | None]) -> list[Write]:
        """Returns the writes of the batch, which the caller must write before the next read.
        `table_rows` are not read back, so they avoid the cost of the overlay."""
        writes = [*self.records.take_writes(), *self.meta_rows.take()]
        writes += [(self.meta_rows.name, name, value) for name, value in table_rows.items()]
        return writes


class Prepared(NamedTuple):
    """A received snapshot that was loaded into a generation that is not in use yet."""

    meta: SnapshotMeta
    received: Path
    generation: int
    opened: OpenState


def open_state(
    binding: Binding, names: FamilyNames, live_keys: int, *, may_write: bool = True
) -> OpenState:
    """Returns the state stored in the families `names`. `live_keys` is the number
    of live keys in them. Raises StorageDamaged if the data is damaged, and StorageFailed if the
    data cannot be read.

    The slices of an interrupted delete are undone. Without `may_write`, this happens in memory."""
    records, meta_rows = (
        RocksRecords(binding, names, live_keys),
        OverlaidFamily(binding, names.meta_rows),
    )

    def write() -> None:
        if may_write:
            binding.write([*records.take_writes(), *meta_rows.take()])

    if (revision := meta_rows.get(UNFINISHED_ROW)) is not None:
        undo_after(int(revision), records, meta_rows, write)
        meta_rows.set(UNFINISHED_ROW, None)
        write()
    state = State(records, rows_of_tables(meta_rows), meta_rows)
    state.collect_changed_rows()
    return OpenState(records, meta_rows, state)


def rows_of_tables(meta_rows: OverlaidFamily) -> Iterator[Row]:
    """Returns all meta rows except the rows of leased keys, as they are at this call."""
    return chain(
        meta_rows.iter_snapshot(b"", LEASED_ROW), meta_rows.iter_snapshot(LEASED_ROWS_END, None)
    )


def undo_after(
    revision: int,
    records: RocksRecords,
    meta_rows: OverlaidFamily,
    write: Callable[[], None],
) -> None:
    """Returns the records and the rows of leased keys to `revision`. Calls `write` in between."""
    for count, versions in enumerate(records.undo_after(revision), 1):
        for record, value in zip(versions, (None, b""), strict=True):
            if record is not None and record[LEASE]:
                meta_rows.set(leased_row(record[LEASE], record[KEY]), value)
        if count % UNDONE_AT_ONCE == 0:
            write()


def load_snapshot(
    binding: Binding,
    generation: int,
    meta: SnapshotMeta,
    received: Path,
    files: Files,
    stopped: Callable[[], bool],
) -> Prepared:
    """Loads the file `received` into new families of `generation`.

    Raises StorageDamaged if the file is damaged or does not contain the snapshot `meta`. Raises
    OSError if the file cannot be read, and StorageFailed if the database cannot be written. Raises
    WritingStopped if `stopped` returns true. After an exception, the partly loaded families
    remain."""
    names = family_names(generation)
    with SnapshotReader(received, files) as reader:
        if reader.header.meta != meta:
            raise StorageDamaged(f"{received}: contains {reader.header.meta}, expected {meta}")
        for name in names:
            binding.create_family(name)
        loader = _Loader(binding, names, reader.header.compacted_revision, stopped)
        for record, is_newest in mark_newest(reader.versions()):
            loader.add_version(record, is_newest)
        for revision, changed in reader.order():
            for position, key in enumerate(changed):
                loader.add_change(revision, position, key)
        for row, value in reader.meta_rows():
            loader.write(names.meta_rows, row, value)
        loader.finish()
        opened = open_state(binding, names, loader.live_keys)
        keys, header = opened.state.keys, reader.header
        if (keys.revision, keys.compacted_revision) != (header.revision, header.compacted_revision):
            raise StorageDamaged(
                f"{received}: meta rows at revision {keys.revision} do not match the header: "
                f"{header}"
            )
        # The size in the meta rows includes versions that were compacted but not yet deleted. The
        # file does not contain these versions, so the size in its footer is used.
        keys.size_bytes = reader.footer.version_bytes
        return Prepared(meta, received, generation, opened)


class _Loader:
    def __init__(
        self, binding: Binding, names: FamilyNames, compacted: int, stopped: Callable[[], bool]
    ) -> None:
        self.live_keys = 0
        self._binding = binding
        self._names = names
        self._compacted = compacted
        self._stopped = stopped
        self._writes: list[Write] = []
        self._writes_bytes = 0

    def add_version(self, record: KeyValue, is_newest: bool) -> None:
        """Adds one version. `is_newest` states whether this version is the newest of its key."""
        if is_newest and not is_tombstone(record):
            self.live_keys += 1
            self.write(self._names.current, record[KEY], encode_record(record))
            if record[LEASE]:
                self.write(self._names.meta_rows, leased_row(record[LEASE], record[KEY]), b"")
        else:
            position = past_key(record[KEY], record[MOD])
            self.write(self._names.past, position, encode_record(record))
        if record[MOD] >= self._compacted:
            # This row is correct if the revision has only one change. Several changes of one
            # revision overwrite each other here. The ORDER blocks later in the file then provide
            # the correct position of each change.
            self.add_change(record[MOD], 0, record[KEY])

    def add_change(self, revision: int, position: int, key: bytes) -> None:
        row = encode_changes([(revision, position, key, UNKNOWN, 0, False)])
        self.write(self._names.changes, change_key(revision, position), row)

    def write(self, family: str, key: bytes, value: bytes) -> None:
        self._writes.append((family, key, value))
        self._writes_bytes += len(key) + len(value)
        if self._writes_bytes >= LOAD_BYTES:
            self._write_out()

    def finish(self) -> None:
        self._write_out()
        self._binding.flush(self._names)

    def _write_out(self) -> None:
        if self._stopped():
            raise WritingStopped("loading the snapshot was canceled")
        self._binding.write(self._writes, wal=False)
        self._writes = []
        self._writes_bytes = 0


class Generations:
    """The generations of one open database. Only the owner thread may call a method, unless the
    method states otherwise.

    The constructor finishes changes that a crash interrupted. The constructor raises StorageDamaged
    if families of the generation in use are missing, and StorageFailed if the database cannot be
    read or written."""

    def __init__(self, binding: Binding) -> None:
        self._binding = binding
        families = set(binding.families())
        if META not in families:
            binding.create_family(META)
        number = stored_generation(binding)
        self.current = _FIRST if number is None else number
        self._newest = self.current
        names = self.names
        # Without a stored number, the database was never complete, so none of its data is kept.
        kept = () if number is None else names
        for family in sorted(families):
            if family.partition(".")[0] in FamilyNames._fields and family not in kept:
                binding.drop_family(family)
        if number is None:
            for name in names:
                binding.create_family(name)
            binding.write(self.activate(_FIRST, StoreMeta(SnapshotMeta(), 0)))
            binding.sync()
        elif missing := set(names) - families:
            raise StorageDamaged(
                f"the database is missing the column families {', '.join(sorted(missing))}"
            )

    @property
    def names(self) -> FamilyNames:
        return family_names(self.current)

    def meta(self) -> StoreMeta:
        """Returns the store's metadata as of the last batch. Raises StorageDamaged if the metadata
        is missing or malformed."""
        data = self._binding.get(META, _APPLIED)
        if data is None:
            raise StorageDamaged("the applied index is missing from the database")
        return decode_store_meta(data)

    def new(self) -> int:
        """Returns an unused generation number for loading a snapshot. Only the thread that loads
        the snapshot may call this method."""
        self._newest += 1
        return self._newest

    def drop(self, number: int) -> None:
        """Deletes a generation that is not in use. Any thread may call this method. Raises
        StorageFailed if a family cannot be deleted."""
        there = set(self._binding.families())
        for name in family_names(number):
            if name in there:
                self._binding.drop_family(name)

    def applied(self, meta: StoreMeta) -> Write:
        return META, _APPLIED, encode_store_meta(meta)

    def activate(self, number: int, meta: StoreMeta) -> list[Write]:
        """Returns the writes that put a generation into use, together with its applied index."""
        return [(META, _GENERATION, number.to_bytes(8, "big")), self.applied(meta)]


def stored_generation(binding: Binding) -> int | None:
    """Returns the number of the generation in use, or None if the database is not complete yet."""
    number = binding.get(META, _GENERATION)
    return None if number is None else int.from_bytes(number, "big")
