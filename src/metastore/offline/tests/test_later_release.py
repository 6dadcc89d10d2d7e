"""Data from a later release is reported as such, is never partly ignored, and stays unchanged."""

import json
import random
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from metastore.engines.contract import FromLaterRelease, LogRecord, StorageDamaged
from metastore.engines.memory import segments
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.snapshots import snapshot_format
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.raft.model import ConfigurationChange, EntryType
from metastore.node.storage.identity import open_data_directory
from metastore.node.storage.recovery import recover
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    LAST_INDEX,
    NODE_ID,
    TERM,
    findings,
    fingerprint,
    make_backup,
    make_directory,
    quiet,
)
from metastore.offline.recover import open_recovery
from metastore.offline.restore import (
    initial_members_in,
    new_identity,
    opened_engine,
    restore,
)
from metastore.offline.verify import Integrity, verify_file
from metastore.transport.protocol import schema

HEADER, META = 1, 4
type Blocks = list[list[Any]]  # [kind, content]


def blocks_of(backup: Path) -> Blocks:
    data, at, blocks = backup.read_bytes(), 10, []
    while at < len(data):
        length, _, kind = struct.unpack_from("<IIB", data, at)
        blocks.append([kind, msgpack.unpackb(data[at + 9 : at + 9 + length])])
        at += 9 + length
    return blocks


def write_blocks(backup: Path, blocks: Blocks) -> None:
    backup.write_bytes(b"".join(snapshot_format.encode_blocks(map(tuple, blocks))))


def restore_into(path: Path, backup: Path, engine: str = "memory") -> None:
    restore(backup, path, new_identity(CLUSTER_ID, 1, engine), initial_members_in("1"), quiet)


def verdicts(path: Path) -> set[Integrity]:
    return {finding.verdict for finding in findings(path)} - {Integrity.OK}


# Backups


def with_row(prefix: bytes, change: Callable[[bytes], bytes]) -> Callable[[Blocks], None]:
    """Changes the first meta row with this prefix, or adds a row of this name."""

    def apply(blocks: Blocks) -> None:
        rows = dict(dict(blocks)[META])
        name = next((name for name in rows if name.startswith(prefix)), prefix)
        rows[name] = change(rows.get(name, b""))
        dict(blocks)[META][:] = sorted(rows.items())

    return apply


def replaced(packed: bytes, position: int, value: object) -> bytes:
    fields = msgpack.unpackb(packed)
    fields[position] = value
    return bytes(msgpack.packb(fields))


def with_member_list_format(blocks: Blocks) -> None:
    header = dict(blocks)[HEADER]
    header[2] = msgpack.packb([99, "zones"])


LATER_BACKUPS: dict[str, Callable[[Blocks], None]] = {
    "meta row": with_row(b"zone/a", bytes),
    "auth row": with_row(b"auth/group/a", bytes),
    "alarm": with_row(b"scalars", lambda value: replaced(value, 4, [99])),
    "lease flag": with_row(b"lease/", lambda value: value[:24] + b"\x80" + value[25:]),
    "member list": with_member_list_format,
    "block": lambda blocks: blocks.insert(-1, [99, []]),
}


@pytest.mark.parametrize("change", [*LATER_BACKUPS, "format"])
def test_a_later_backup_is_neither_ok_nor_damaged(tmp_path: Path, change: str) -> None:
    backup = make_backup(tmp_path / "backup", tmp_path / "data")
    if change == "format":
        backup.write_bytes(backup.read_bytes()[:8] + b"\x63\0 another layout")
    else:
        LATER_BACKUPS[change](blocks := blocks_of(backup))
        write_blocks(backup, blocks)
    (found,) = verify_file(backup, quiet)
    assert found.verdict is Integrity.NEWER
    with pytest.raises(FromLaterRelease, match="keep the data"):
        restore_into(tmp_path / "new", backup)


def places(content: list[Any]) -> Iterator[tuple[list[Any], int]]:
    for position, item in enumerate(content):
        yield content, position
        if isinstance(item, list):
            yield from places(item)


@pytest.mark.extended
@pytest.mark.parametrize("engine", ["memory", pytest.param("rocksdb", marks=pytest.mark.long)])
def test_a_backup_is_ok_only_if_it_can_be_restored(tmp_path: Path, engine: str) -> None:
    """Changes each value of a backup in turn, and keeps the checksums correct."""
    original = make_backup(tmp_path / "original", tmp_path / "data", engine)
    backup, choose, intact = tmp_path / "backup", random.Random(1).choice, 0
    for number, _ in enumerate(places([content for _, content in blocks_of(original)])):
        blocks = blocks_of(original)
        parent, position = list(places([content for _, content in blocks]))[number]
        old = parent[position]
        if isinstance(old, int):
            candidates = [choose([0, old + 1]), -1, (1 << 64) - 1]
        else:
            candidates = [choose([old[:0], old[:-1], old + old[-1:]])]
        for parent[position] in candidates:
            write_blocks(backup, blocks)
            (found,) = verify_file(backup, quiet)
            if found.verdict is Integrity.OK:
                intact += 1
                restore_into(tmp_path / str(intact), backup, engine)
    assert intact


# Data directories


def start(path: Path) -> None:
    """Reads the directory like a node that starts, and applies its log."""
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, "memory")
    try:
        with opened_engine(path, directory.identity) as (store, log):
            last_applied = recover(log, store, ()).last_applied
            store.apply([one for one in log.recover().entries if one.index > last_applied])
    finally:
        directory.close()


def change_identity(path: Path, **fields: object) -> None:
    file = path / "identity"
    file.write_text(json.dumps(json.loads(file.read_text()) | fields))


def append_record(path: Path, kind: int, payload: bytes) -> None:
    (segment,) = (path / "wal").glob("*.segment")
    data = segment.read_bytes()
    record = segments.encode_record(kind, payload, sequence=1, start=len(data), synced=0)
    segment.write_bytes(data + record)


def add_segment(path: Path) -> None:
    payload = segments.SEGMENT_MAGIC + b"\x63\0"
    record = segments.encode_record(1, payload, sequence=2, start=0, synced=0)
    (path / "wal" / "log-0000000000000002.segment").write_bytes(record)


def append_entry(path: Path, entry_type: int, data: bytes) -> None:
    log = WriteAheadLog(path / "wal")
    log.recover()
    index = LAST_INDEX + 1
    log.append([LogRecord(TERM, index, entry_type, data)], (TERM, NODE_ID, index), None)
    log.close()


def append_operation(path: Path, *fields: object) -> None:
    append_entry(path, EntryType.NORMAL, schema.encode_batch([msgpack.packb([fields])]))


def append_member_change(path: Path) -> None:
    change = ConfigurationChange(context=msgpack.packb([99]))
    append_entry(path, EntryType.CONFIGURATION, change.encode())


LATER_DIRECTORIES: dict[str, Callable[[Path], None]] = {
    "identity format": lambda path: change_identity(path, format=99),
    "identity field": lambda path: change_identity(path, zone="a"),
    "segment format": add_segment,
    "record kind": lambda path: append_record(path, 99, b"at the end, like a torn tail"),
    "entry type": lambda path: append_entry(path, 99, b""),
    "operation": lambda path: append_operation(path, 99),
    "field of an operation": lambda path: append_operation(path, 1, b"k", b"v", 0, 0, "zone"),
    "member change": append_member_change,
}


@pytest.mark.parametrize("change", LATER_DIRECTORIES)
def test_a_later_data_directory_stops_the_node_and_is_kept(tmp_path: Path, change: str) -> None:
    path = make_directory(tmp_path / "data", "memory")
    LATER_DIRECTORIES[change](path)
    log = {file: file.read_bytes() for file in (path / "wal").iterdir()}
    assert verdicts(path) == {Integrity.NEWER}
    with pytest.raises(StorageDamaged) as raised:
        start(path)
    code, text = describe(raised.value)
    assert code is NodeExitCode.STORAGE
    assert "later release" in text
    assert text.endswith("keep the data, and upgrade MetaStore")
    assert log == {file: file.read_bytes() for file in (path / "wal").iterdir()}


def test_recovery_does_not_skip_a_later_member_change(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory", members=initial_members_in(f"{NODE_ID},9"))
    append_member_change(path)
    before = fingerprint(path)
    with pytest.raises(FromLaterRelease), open_recovery(path, NODE_ID, quiet):
        pass
    assert fingerprint(path) == before
