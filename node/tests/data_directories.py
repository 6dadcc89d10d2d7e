"""Makes data directories of both engines for the tests of the offline tools, with the real storage
code."""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path
from queue import Queue

import pytest
from msgspec.structs import replace

from integration.support.hardware.open_directories import copy_open_directory
from metastore.engines.contract import LogRecord
from metastore.node.member_record import MemberRecord
from metastore.node.storage.identity import Identity, open_data_directory
from metastore.node.storage.recovery import recover
from metastore.node.tests.bootstrap import initial_members
from metastore.offline.restore import opened_engine
from metastore.offline.verify import CheckedPart, Integrity, verify_directory
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    CompareResult,
    CompareTarget,
    LeaseGrant,
    Operation,
    SessionHeader,
    SessionOpen,
)

ENGINES = ("memory", "rocksdb")
CLUSTER_ID = 5
NODE_ID = 1
TERM = 2
LEASE = 0x4D
SESSION = 0x51
REVISION = 8  # after all of the entries
TXN = schema.txn(
    [schema.compare(CompareTarget.VALUE, CompareResult.EQUAL, b"b", b"1")],
    [schema.put(b"c", b"yes"), schema.put(b"d", b"yes")],
    [schema.put(b"c", b"no")],
)
REQUESTS: Sequence[Sequence[Operation]] = (
    [schema.put(b"a", b"0")],
    [schema.put(b"b", b"1")],
    [LeaseGrant(LEASE, 100)],
    [schema.put(b"leased", b"l", lease=LEASE)],
    [SessionOpen(SESSION)],
    [SessionHeader(SESSION, 1, 0), schema.put(b"a", b"2")],
    [TXN],
    [schema.put(b"gone", b"x")],
    [schema.delete_range(b"gone")],
)
CONTENTS = {b"a": b"2", b"b": b"1", b"c": b"yes", b"d": b"yes", b"leased": b"l"}


def entries() -> list[LogRecord]:
    """Returns one entry for each request. The first one has index 2, because every log begins after
    index 1."""
    return [
        LogRecord(TERM, index, 0, schema.encode_batch([schema.encode_request(request)]))
        for index, request in enumerate(REQUESTS, 2)
    ]


LAST_INDEX = 1 + len(REQUESTS)


def quiet(what: str, done: int, total: int) -> None:
    pass


def make_directory(
    path: Path,
    engine: str,
    *,
    snapshot_after: int = 0,
    crashed: Path | None = None,
    members: Sequence[MemberRecord] = tuple(initial_members([NODE_ID])),
) -> Path:
    """Makes the data directory of a node that was stopped normally.

    The node saves a snapshot after `snapshot_after` entries, or none if this is 0. `crashed` is the
    path for a copy of the directory as a crash would leave it. `members` are the initial members of
    the cluster."""
    if engine == "rocksdb":
        pytest.importorskip("rocksdict")
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, engine)
    with opened_engine(path, directory.identity) as (store, log):
        recover(log, store, [_with_directory(one, directory.identity) for one in members])
        directory.note_log()
        for count, entry in enumerate(entries(), 1):
            log.append([entry], (TERM, NODE_ID, entry.index), None)
            log.sync()
            store.apply([entry])
            if count == snapshot_after:
                saved: Queue[Exception | None] = Queue()
                store.save_snapshot(saved.put)
                assert saved.get(timeout=30) is None
        if crashed is not None:
            copy_open_directory(path, crashed)
    directory.close()
    return path


def _with_directory(member: MemberRecord, identity: Identity) -> MemberRecord:
    """Lists the own directory as a bootstrap does, unless the test has named another one."""
    if member.node_id != identity.node_id or member.directory_id:
        return member
    return replace(member, directory_id=identity.directory_id)


def make_backup(path: Path, folder: Path, engine: str = "memory") -> Path:
    """Writes the backup of a node that has applied all entries. `folder` is for its data."""
    make_directory(folder, engine, snapshot_after=len(REQUESTS))
    directory = open_data_directory(folder, CLUSTER_ID, NODE_ID, engine)
    with opened_engine(folder, directory.identity) as (store, _):
        meta = store.latest_snapshot()
        assert meta is not None
        path.write_bytes(store.export_snapshot(meta).read_bytes())
    directory.close()
    return path


def fingerprint(path: Path) -> dict[str, tuple[int, str]]:
    """Returns the modification time and the content hash of every file and folder."""
    found = {}
    for file in [path, *sorted(path.rglob("*"))]:
        content = hashlib.sha256(file.read_bytes()).hexdigest() if file.is_file() else ""
        found[str(file)] = (os.stat(file).st_mtime_ns, content)
    return found


def damage(file: Path, place: int) -> None:
    """Inverts all bits of one byte."""
    data = bytearray(file.read_bytes())
    data[place] ^= 0xFF
    file.write_bytes(data)


def make_unreadable(file: Path) -> None:
    """Makes every read of the file fail with "Input/output error", even for root."""
    file.unlink()
    file.symlink_to("/proc/self/mem")


def findings(path: Path, **wanted: int) -> list[CheckedPart]:
    return list(verify_directory(path, quiet, **wanted))


def damages(path: Path) -> list[tuple[str, str]]:
    found = findings(path)
    return [(f.part, f.message) for f in found if f.verdict is Integrity.DAMAGED]
