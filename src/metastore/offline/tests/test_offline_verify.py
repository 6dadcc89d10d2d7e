"""`verify` reports damage and its position, and changes no files."""

import fcntl
import os
from pathlib import Path

import psutil
import pytest

from metastore.engines.contract import LogRecord, SnapshotMeta
from metastore.engines.memory.segments import padded_size
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.storage.identity import (
    DataDirectoryLocked,
    DataDirectoryUnusable,
    open_data_directory,
)
from metastore.node.tests.bootstrap import bootstrapped_by
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    ENGINES,
    LAST_INDEX,
    NODE_ID,
    REVISION,
    TERM,
    damage,
    damages,
    entries,
    findings,
    fingerprint,
    make_backup,
    make_directory,
    make_unreadable,
    quiet,
)
from metastore.offline.restore import opened_engine
from metastore.offline.verify import Integrity, verify_directory, verify_file

engines = pytest.mark.parametrize("engine", ENGINES)


def segment_of(path: Path) -> Path:
    (segment,) = (path / "wal").glob("*.segment")
    return segment


# --- intact directories


@engines
@pytest.mark.parametrize("snapshot_after", [0, 4])
def test_verify_reports_an_intact_directory_as_ok_and_changes_no_file(
    tmp_path: Path, engine: str, snapshot_after: int
) -> None:
    path = make_directory(tmp_path / "data", engine, snapshot_after=snapshot_after)
    before = fingerprint(path)
    found = findings(path)
    assert {finding.verdict for finding in found} == {Integrity.OK}
    parts = {finding.part for finding in found}
    assert parts == {"identity", "log", "state", "members", "consistency"} | (
        {"snapshot"} if snapshot_after else set()
    )
    assert fingerprint(path) == before


@engines
def test_verify_reports_the_revision_and_the_number_of_keys_of_the_stored_state(
    tmp_path: Path, engine: str
) -> None:
    path = make_directory(tmp_path / "data", engine, snapshot_after=len(entries()))
    (state,) = [finding for finding in findings(path) if finding.part == "state"]
    assert f"as of index {LAST_INDEX}: revision {REVISION}, compacted 0, 5 keys" in state.message
    assert "1 leases, 1 sessions" in state.message


@engines
def test_a_directory_without_any_written_data_is_ok(tmp_path: Path, engine: str) -> None:
    if engine == "rocksdb":
        pytest.importorskip("rocksdict")
    directory = open_data_directory(tmp_path / "data", CLUSTER_ID, NODE_ID, engine)
    with opened_engine(directory.path, directory.identity):
        pass
    directory.close()
    found = findings(tmp_path / "data")
    assert {finding.verdict for finding in found} == {Integrity.OK}
    assert found[-1].message == "nothing has been written yet"


@engines
def test_a_directory_with_only_an_identity_file_is_ok(tmp_path: Path, engine: str) -> None:
    """The process was killed during the first start of the node."""
    open_data_directory(tmp_path / "data", CLUSTER_ID, NODE_ID, engine).close()
    assert {finding.verdict for finding in findings(tmp_path / "data")} == {Integrity.OK}


# --- directories and files that cannot be verified


@engines
def test_a_directory_in_use_is_refused_with_the_process_that_uses_it(
    tmp_path: Path, engine: str
) -> None:
    path = make_directory(tmp_path / "data", engine)
    running = open_data_directory(path, CLUSTER_ID, NODE_ID, engine)
    with pytest.raises(DataDirectoryLocked, match=f"in use by process {os.getpid()}"):
        findings(path)
    running.close()
    assert not damages(path)


def test_a_start_waits_for_a_command_that_reads_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = make_directory(tmp_path / "data", "memory")
    walk = verify_directory(path, quiet)
    next(walk)
    monkeypatch.setattr("time.sleep", lambda seconds: list(walk))
    open_data_directory(path, CLUSTER_ID, NODE_ID, "memory").close()


def test_no_node_starts_while_its_directory_is_verified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.node.storage.identity.READERS_S_MAX", 0.0)
    path = make_directory(tmp_path / "data", "memory")
    walk = verify_directory(path, quiet)
    next(walk)
    with pytest.raises(DataDirectoryLocked, match="is being read by a command"):
        open_data_directory(path, CLUSTER_ID, NODE_ID, "memory")
    list(walk)
    open_data_directory(path, CLUSTER_ID, NODE_ID, "memory").close()


def test_two_processes_can_verify_a_directory_at_the_same_time(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    with (path / "lock").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        assert not damages(path)


def test_verify_refuses_a_path_that_does_not_exist(tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryUnusable):
        findings(tmp_path / "nowhere")


@engines
@pytest.mark.linux  # /proc/self/mem
def test_a_file_that_cannot_be_read_is_not_reported_as_damaged(tmp_path: Path, engine: str) -> None:
    path = make_directory(tmp_path / "data", engine)
    file = segment_of(path) if engine == "memory" else next(path.rglob("MANIFEST-*"))
    make_unreadable(file)
    found = findings(path)
    unreadable = [finding for finding in found if finding.verdict is Integrity.UNREADABLE]
    assert [finding.part for finding in unreadable] == ["log" if engine == "memory" else "database"]
    assert "Input/output error" in unreadable[0].message
    assert str(file) in unreadable[0].message
    assert not [finding for finding in found if finding.verdict is Integrity.DAMAGED]


def test_a_state_that_is_too_large_for_the_memory_is_not_reported_as_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = make_directory(tmp_path / "data", "memory", snapshot_after=4)

    def run_out_of_memory(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr("metastore.engines.memory.store.MemoryRecords", run_out_of_memory)
    found = [f for f in findings(path) if f.verdict is not Integrity.OK]
    assert [(f.verdict, f.part) for f in found] == [(Integrity.UNREADABLE, "state")]
    assert "MemoryError" in found[0].message


# --- identity


@engines
def test_a_directory_with_an_unexpected_cluster_or_node_id_is_reported(
    tmp_path: Path, engine: str
) -> None:
    path = make_directory(tmp_path / "data", engine)
    assert not [f for f in findings(path, cluster_id=5, node_id=1) if f.verdict.value != "ok"]
    ours = {"cluster_id": CLUSTER_ID, "node_id": NODE_ID}
    for wanted in ({"cluster_id": 6}, {"node_id": 2}):
        ((name, value),) = wanted.items()
        bad = [f.message for f in findings(path, **wanted) if f.verdict is Integrity.DAMAGED]
        assert bad == [f"belongs to {name} {ours[name]}, not {value}"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{}", "is not an identity file"),
        (None, "has no file 'identity'"),
        ("rocksdb", "rocksdb/database is missing or empty"),
        ("sqlite", "unknown engine 'sqlite'"),
    ],
)
def test_a_wrong_identity_file_is_found(tmp_path: Path, text: str | None, expected: str) -> None:
    path = make_directory(tmp_path / "data", "memory")
    identity = path / "identity"
    if text is None:
        identity.unlink()
    elif text == "{}":
        identity.write_text(text)
    else:
        identity.write_text(identity.read_text().replace('"memory"', f'"{text}"'))
    ((part, message),) = damages(path)
    assert part == "identity"
    assert expected in message


def test_a_missing_log_is_reported(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    segment_of(path).unlink()
    assert "first segment 1 is missing" in str(damages(path))
    (path / "wal" / "first-segment").unlink()
    ((part, message),) = damages(path)
    assert part == "identity"
    assert "is missing or empty" in message


def test_a_node_that_is_no_member_is_a_warning(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    identity = path / "identity"
    identity.write_text(identity.read_text().replace('"node_id": 1', '"node_id": 9'))
    warnings = [f.message for f in findings(path) if f.verdict is Integrity.WARNING]
    assert warnings == ["node 9 is not a member of the configuration in its log"]


# --- the memory engine's files


def test_a_flipped_byte_in_the_middle_of_the_log_is_found_with_its_place(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    segment = segment_of(path)
    damage(segment, 400)
    before = fingerprint(path)
    ((part, message),) = damages(path)
    assert part == "log"
    assert message.startswith(f"{segment}: byte ")
    assert "damaged record after entry" in message
    assert fingerprint(path) == before


def test_an_incomplete_record_at_the_end_of_the_log_causes_a_warning_and_is_kept(
    tmp_path: Path,
) -> None:
    path = make_directory(tmp_path / "data", "memory")
    segment = segment_of(path)
    whole = segment.stat().st_size
    with segment.open("ab") as file:
        file.write(b"\xa9MSL torn")
    before = fingerprint(path)
    found = findings(path)
    warnings = [f.message for f in found if f.verdict is Integrity.WARNING]
    assert warnings == [
        f"the next start will truncate a torn record of 9 bytes at {segment}: byte {whole}"
    ]
    assert not damages(path)
    assert fingerprint(path) == before
    assert not [file for file in psutil.Process().open_files() if file.path.startswith(str(path))]


def test_the_padding_of_a_killed_node_is_not_reported(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory")
    without_padding = findings(path)
    segment = segment_of(path)
    os.truncate(segment, padded_size(segment.stat().st_size))
    before = fingerprint(path)
    assert findings(path) == without_padding
    assert fingerprint(path) == before


def test_missing_committed_entries_at_the_end_of_the_log_are_reported(tmp_path: Path) -> None:
    path, lost = make_directory(tmp_path / "data", "memory"), LAST_INDEX + 1
    log = WriteAheadLog(path / "wal")
    log.recover()
    log.append([], (TERM, NODE_ID, lost), None)
    log.append([LogRecord(TERM, lost, 0, b"")], None, None)
    log.close()
    segment = segment_of(path)
    os.truncate(segment, segment.stat().st_size - 5)
    ((part, message),) = damages(path)
    assert part == "log"
    assert f"entries {lost} to {lost} were committed and are missing" in message


@pytest.mark.parametrize("place", [3, 60, -3])
def test_a_flipped_byte_in_a_snapshot_is_found_with_its_place(tmp_path: Path, place: int) -> None:
    path = make_directory(tmp_path / "data", "memory", snapshot_after=4)
    (snapshot,) = (path / "snapshots").iterdir()
    damage(snapshot, place)
    found = damages(path)
    assert {part for part, _ in found} == {"snapshot", "state"}
    assert all(message.startswith(f"{snapshot}: before byte ") for _, message in found)


def test_a_snapshot_file_with_a_wrong_name_is_reported(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory", snapshot_after=4)
    (snapshot,) = (path / "snapshots").iterdir()
    snapshot.rename(snapshot.with_name(f"snapshot-{9:016x}-{2:016x}.state"))
    assert ("snapshot", "is misnamed; it contains snapshot 5 of term 2") in [
        (part, message.partition(": ")[2]) for part, message in damages(path)
    ]


def test_a_missing_snapshot_is_reported_if_the_log_begins_after_it(tmp_path: Path) -> None:
    path = make_directory(tmp_path / "data", "memory", snapshot_after=4)
    log = WriteAheadLog(path / "wal")
    log.recover()
    log.compact(SnapshotMeta(5, 2, bootstrapped_by(1).encode()))
    log.close()
    assert not damages(path)
    for snapshot in (path / "snapshots").iterdir():
        snapshot.unlink()
    ((part, message),) = damages(path)
    assert part == "consistency"
    assert "the log starts after index 5" in message


# --- a backup alone


def test_a_backup_is_verified_as_a_file(tmp_path: Path) -> None:
    backup = make_backup(tmp_path / "backup", tmp_path / "data")
    (intact,) = verify_file(backup, quiet)
    assert intact.verdict is Integrity.OK
    assert f"revision {REVISION}" in intact.message
    damage(backup, backup.stat().st_size // 2)
    (bad,) = verify_file(backup, quiet)
    assert bad.verdict is Integrity.DAMAGED
    assert bad.message.startswith(f"{backup}: before byte ")
