"""Reads and writes etcd's snapshot file: a bbolt database, followed by its SHA-256 (32 bytes).

This module detects such files and checks their hash before any content is used. A new file gets its
final name only when it is complete.
"""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedRandom
from pathlib import Path
from typing import BinaryIO, cast

from metastore.base.atomic_files import written_aside
from metastore.engines.contract import StorageDamaged
from metastore.node.offline.contents import Progress
from metastore.node.offline.etcd.bolt import (
    META_BYTES,
    PAGE_BYTES_MAX,
    PAGE_SIZES,
    decode_meta_or_none,
)

HASH_BYTES = 32
_BLOCK_BYTES = 512  # the size of a database is a multiple of this; etcdctl detects the hash by it
_READ_BYTES = 1 << 20


def is_etcd_snapshot(path: Path) -> bool:
    """Returns whether the file begins like a bbolt database, with a valid first or second meta
    page. Does not check the rest of the file. Raises OSError if the file cannot be read."""
    with path.open("rb") as file:
        start = file.read(PAGE_BYTES_MAX + META_BYTES)
    offsets = (0, *PAGE_SIZES)
    return any(decode_meta_or_none(start[offset : offset + META_BYTES]) for offset in offsets)


def check_hash(path: Path, progress: Progress) -> None:
    """Raises StorageDamaged if the hash is missing or wrong. Raises OSError if the file cannot be
    read."""
    size_bytes = path.stat().st_size
    if size_bytes % _BLOCK_BYTES != HASH_BYTES:
        raise StorageDamaged(
            f"{path}: {size_bytes} bytes: an etcd snapshot is a database and {HASH_BYTES} bytes "
            "with its hash; this one was cut, or was copied out of a data directory "
            "(--skip-hash-check takes it as it is)"
        )
    digest, hashed_bytes, total_bytes = hashlib.sha256(), 0, size_bytes - HASH_BYTES
    with path.open("rb", buffering=0) as file:
        while hashed_bytes < total_bytes:
            piece = file.read(min(_READ_BYTES, total_bytes - hashed_bytes))
            if not piece:
                raise StorageDamaged(f"{path}: the file became shorter while it was read")
            digest.update(piece)
            hashed_bytes += len(piece)
            progress("hash", hashed_bytes, total_bytes)
        stored_digest = file.read(HASH_BYTES)
    if digest.digest() != stored_digest:
        raise StorageDamaged(f"{path}: its SHA-256 is not the one at its end: it is damaged")


@contextmanager
def new_snapshot_file(path: Path) -> Iterator[BinaryIO]:
    """Opens a file to write the database into. At the end of the block, the hash is appended, and
    the file is synced and renamed to `path`. If the block fails, no new file remains. Raises
    OSError."""
    with written_aside(path) as file:
        yield file
        file.flush()
        file.seek(0)
        file.write(hashlib.file_digest(cast(BufferedRandom, file), "sha256").digest())
