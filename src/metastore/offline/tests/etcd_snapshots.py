"""Makes etcd snapshots for tests from the given contents, without etcd."""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from metastore.etcd.protocol.messages import leasepb, mvcc
from metastore.node.tests.bootstrap import initial_members
from metastore.node.tests.data_directories import CLUSTER_ID, LEASE, NODE_ID, quiet
from metastore.offline.etcd import buckets
from metastore.offline.etcd.bolt import BoltWriter
from metastore.offline.restore import Restored, new_identity, restore

type Items = list[tuple[bytes, bytes]]


def put(
    key: bytes,
    value: bytes,
    revision: int,
    *,
    place: int = 0,
    create: int = 0,
    version: int = 1,
    lease: int = 0,
) -> tuple[bytes, bytes]:
    record = mvcc.KeyValue(
        key=key,
        value=value,
        create_revision=create or revision,
        mod_revision=revision,
        version=version,
        lease=lease,
    )
    return buckets.encode_revision(revision, place), record.SerializeToString()


def deletion(key: bytes, revision: int, place: int = 0) -> tuple[bytes, bytes]:
    name = buckets.encode_revision(revision, place, is_deletion=True)
    return name, mvcc.KeyValue(key=key).SerializeToString()


def lease(number: int, ttl_s: int) -> tuple[bytes, bytes]:
    return buckets.LEASE_ID.pack(number), leasepb.Lease(ID=number, TTL=ttl_s).SerializeToString()


def meta(index: int = 20, term: int = 3, compacted: int = 0, scheduled: int = 0) -> Items:
    found = [(buckets.CONSISTENT_INDEX, buckets.U64.pack(index))]
    if compacted:
        found.append((buckets.FINISHED_COMPACT, buckets.encode_revision(compacted, 0)))
    if scheduled:
        found.append((buckets.SCHEDULED_COMPACT, buckets.encode_revision(scheduled, 0)))
    return [*found, (buckets.TERM, buckets.U64.pack(term))]


def write(
    path: Path, keys: Sequence[tuple[bytes, bytes]], has_hash: bool = True, **others: Items
) -> Path:
    """Writes an etcd snapshot. `others` contains the contents of further buckets by name."""
    with path.open("wb+") as file:
        writer = BoltWriter(file)
        writer.bucket(buckets.KEY, keys)
        for name, items in ({"meta": meta(), "lease": []} | others).items():
            writer.bucket(name.encode(), items)
        writer.finish()
    if has_hash:
        seal(path)
    return path


def seal(path: Path) -> None:
    """Appends the hash of the file to the file."""
    data = path.read_bytes()
    path.write_bytes(data + hashlib.sha256(data).digest())


KEYS = [
    put(b"a", b"1", 2),
    put(b"b", b"1", 3, lease=LEASE),
    put(b"a", b"2", 4, create=2, version=2),
    put(b"t", b"1", 5),
    put(b"s", b"1", 5, place=1),
    deletion(b"b", 6),
    put(b"b", b"2", 7, lease=LEASE),
]
LEASES = [lease(LEASE, 100)]


def make(snapshot: Path, path: Path, engine: str = "memory", **options: Any) -> Restored:
    if engine == "rocksdb":
        pytest.importorskip("rocksdict")
    members = initial_members([1, 2])
    identity = new_identity(CLUSTER_ID, NODE_ID, engine)
    return restore(snapshot, path, identity, members, quiet, **options)
