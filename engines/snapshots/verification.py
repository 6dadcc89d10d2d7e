"""Verifies that a snapshot file can be loaded, without keeping its records in memory.

The meta rows are checked by the code that loads them, so the verifier cannot accept rows that the
loader refuses.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from metastore.engines.contract import StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.leases.leased_keys import Attached
from metastore.engines.records import mark_newest
from metastore.engines.snapshots.snapshot_format import (
    BLOCK_ITEMS_MAX,
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
)
from metastore.engines.state import load_tables


def verify(path: Path, files: Files, pause: Callable[[], None] = lambda: None) -> SnapshotHeader:
    """Reads the whole file to verify it, and returns its header. Calls `pause` between pieces of
    work. Raises OSError, and StorageDamaged if the file is damaged or its content is invalid."""
    with SnapshotReader(path, files) as reader, reporting_invalid_content(path):
        header = reader.header
        # By revision, the sum of the hashes of its changed keys. It stands for the set of keys.
        sums: dict[int, int] = {}
        in_use: set[int] = set()  # IDs of the leases that existing keys are attached to
        for record, is_newest in mark_newest(_with_pauses(reader.versions(), pause)):
            key, _, _, revision, version, lease = record
            if revision >= header.compacted_revision:
                sums[revision] = sums.get(revision, 0) + hash(key)
            if lease and version and is_newest:
                in_use.add(lease)
        for revision, keys in _with_pauses(reader.order(), pause):
            if revision in sums and sums[revision] != sum(map(hash, keys)):
                raise ValueError(f"the key order of revision {revision} does not match its changes")
        attached: Attached = ((lease, []) for lease in _with_pauses(in_use, pause))
        scalars = load_tables(_with_pauses(reader.meta_rows(), pause), attached=attached).scalars
        check_revisions(header, scalars.revision, scalars.compacted_revision)
    return header


def check_revisions(header: SnapshotHeader, revision: int, compacted_revision: int) -> None:
    """Raises ValueError unless these revisions of the meta rows match the header."""
    if (revision, compacted_revision) != (header.revision, header.compacted_revision):
        raise ValueError(f"{header} does not match the meta rows: revision {revision}")


@contextmanager
def reporting_invalid_content(path: Path) -> Iterator[None]:
    """Converts the errors caused by invalid content with correct checksums to StorageDamaged."""
    try:
        yield
    except StorageDamaged, OSError, WritingStopped:
        raise
    except Exception as error:
        raise StorageDamaged(f"{path}: {type(error).__name__}: {error}") from error


def _with_pauses[T](items: Iterable[T], pause: Callable[[], None]) -> Iterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % BLOCK_ITEMS_MAX == 0:
            pause()
