"""Backups that are exported to etcd snapshots, and nodes that are restored from etcd snapshots."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.base.external_sort import ExternalSorter
from metastore.engines.auth.tables import User
from metastore.engines.contract import LogRecord, SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.records import KeyValue, record_bytes
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    SnapshotReader,
    write_snapshot,
)
from metastore.engines.state import State
from metastore.engines.store import Store
from metastore.etcd.protocol.messages import auth
from metastore.node.member_record import Membership
from metastore.node.storage.identity import open_data_directory
from metastore.node.tests.data_directories import (
    CLUSTER_ID,
    LEASE,
    NODE_ID,
    TERM,
    make_backup,
    quiet,
)
from metastore.offline.etcd import buckets, export, importing
from metastore.offline.etcd.bolt import BoltReader, BoltWriter, check_hash, is_etcd_snapshot
from metastore.offline.etcd.export import export_snapshot
from metastore.offline.etcd.importing import import_snapshot
from metastore.offline.restore import RestoreRefused, opened_engine
from metastore.offline.tests import etcd_snapshots as etcd
from metastore.offline.tests.etcd_snapshots import KEYS, LEASES, make
from metastore.offline.verify import Integrity, verify_directory, verify_file
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.operations import LeaseTimeToLive, Operation
from metastore.transport.protocol.results import Code

ENGINES = pytest.mark.parametrize("engine", ["memory", "rocksdb"])


def contents(path: Path) -> tuple[Any, ...]:
    """Returns the content of a snapshot without sessions and without positions in the log. One such
    position is the entry that last renewed a lease."""
    with SnapshotReader(path, Files()) as reader:
        versions = list(reader.versions())
        order = [(revision, list(keys)) for revision, keys in reader.order()]
        facts = [fact for fact in reader.meta_rows() if not fact[0].startswith((b"reply", b"sess"))]
        header = reader.header
    facts = [(n, v[:8] + v[16:] if n.startswith(b"lease/") else v) for n, v in facts]
    return header.revision, header.compacted_revision, versions, order, without_size(facts)


def without_size(facts: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Removes the fact that contains the size of the store, because a restore computes it again."""
    return [fact for fact in facts if fact[0] != b"scalars"]


def record(key: bytes, revision: int, version: int = 1, create: int = 0, **more: Any) -> KeyValue:
    return (
        key,
        more.get("value", b"v%d" % revision),
        create or revision,
        revision,
        version,
        more.get("lease", 0),
    )


def grave(key: bytes, revision: int) -> KeyValue:
    return (key, b"", 0, revision, 0, 0)


VERSIONS = [
    record(b"a", 2),
    record(b"a", 5, 2, 2),
    record(b"a", 9, 3, 2),
    record(b"b", 5),
    grave(b"b", 7),
    record(b"b", 9),
    record(b"c", 3),
    grave(b"c", 5),
    record(b"leased", 8, lease=LEASE),
]
ORDER = [(5, [b"c", b"a", b"b"]), (9, [b"b", b"a"])]


def own_backup(path: Path, compacted: int = 2) -> Path:
    state = State(MemoryRecords())
    state.leases.add(LEASE, 100)
    state.auth.put_role("root", ())
    state.auth.put_role("r", ((0, b"a", b""), (2, b"k", b"\0"), (1, b"p", b"q")))
    state.auth.put_user("root", User(b"$2b$10$hash", 3, ("root",)))
    state.auth.put_user("cert", User(b"", 3, ("r", "root")))
    state.auth.enable(b"")
    state.auth.revision = 3
    state.keys.revision, state.keys.compacted_revision = 9, compacted
    header = SnapshotHeader(SnapshotMeta(40, 4, Membership().encode()), 9, compacted)
    order = [one for one in ORDER if one[0] >= compacted]
    write_snapshot(path, Files(), header, VERSIONS, order, state.meta_rows())
    return path


@pytest.mark.parametrize("run_bytes", [1, 32 << 20])
@pytest.mark.parametrize("compacted", [0, 2, 5, 6, 8, 9])
def test_a_backup_exported_to_an_etcd_snapshot_can_be_imported_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compacted: int, run_bytes: int
) -> None:
    for module in (export, importing):
        monkeypatch.setattr(
            module, "ExternalSorter", lambda folder: ExternalSorter(folder, run_bytes=run_bytes)
        )
    backup = own_backup(tmp_path / "backup", compacted)
    export_snapshot(backup, tmp_path / "etcd", quiet)
    check_hash(tmp_path / "etcd", quiet)
    imported = import_snapshot(tmp_path / "etcd", tmp_path / "back", quiet)
    assert contents(tmp_path / "back") == contents(backup)
    assert imported.header.meta == SnapshotMeta(40, 4, Membership().encode())
    names = {path.name for path in tmp_path.iterdir()}
    assert names == {"backup", "etcd", "back"}


@ENGINES
def test_the_backup_of_a_node_keeps_its_keys_and_leases_in_an_etcd_snapshot(
    tmp_path: Path, engine: str
) -> None:
    backup = make_backup(tmp_path / "backup", tmp_path / "old", engine)
    export_snapshot(backup, tmp_path / "etcd", quiet)
    import_snapshot(tmp_path / "etcd", tmp_path / "back", quiet)
    *others, facts = contents(backup)
    without_owners = [(name, value.removesuffix(b"@")) for name, value in facts]  # etcd has none
    assert contents(tmp_path / "back") == (*others, without_owners)


def test_exported_changes_of_one_revision_keep_their_order_and_mark_deletions(
    tmp_path: Path,
) -> None:
    export_snapshot(own_backup(tmp_path / "backup"), tmp_path / "etcd", quiet)
    with BoltReader(tmp_path / "etcd") as reader:
        found = [(buckets.decode_revision(name), value) for name, value in reader.items(b"key")]
        places = [place for place, _ in found]
        assert places == sorted(places)
        assert [place for place in places if place[0] == 5] == [
            (5, 0, True),
            (5, 1, False),
            (5, 2, False),
        ]
        assert dict(found)[5, 0, True] == b"\x0a\x01c"  # only the key
        known = dict(reader.items(b"meta"))
        assert known[b"finishedCompactRev"] == buckets.encode_revision(2, 0)
        assert known[b"consistent_index"] == buckets.U64.pack(40)
        assert set(reader.buckets) >= {b"members", b"members_removed", b"cluster", b"alarm"}


def test_the_export_of_a_truncated_backup_fails_and_creates_no_file(tmp_path: Path) -> None:
    backup = own_backup(tmp_path / "backup")
    backup.write_bytes(backup.read_bytes()[:-3])
    with pytest.raises(StorageDamaged):
        export_snapshot(backup, tmp_path / "etcd", quiet)
    assert [path.name for path in tmp_path.iterdir()] == ["backup"]


# Restoring


@contextmanager
def opened(path: Path, engine: str = "memory") -> Iterator[Store]:
    directory = open_data_directory(path, CLUSTER_ID, NODE_ID, engine)
    with opened_engine(path, directory.identity) as (store, _):
        yield store
    directory.close()


def ask(store: Store, *operations: Operation) -> Sequence[Any]:
    return unpack(store.read(schema.encode_request(operations)))


@ENGINES
def test_restored_keys_keep_their_revisions_versions_history_and_leases(
    tmp_path: Path, engine: str
) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS, lease=LEASES)
    made = make(snapshot, tmp_path / "new", engine)
    assert (made.revision, made.compacted_revision, made.key_count) == (7, 0, 4)
    with opened(tmp_path / "new", engine) as store:
        ((_, revision, items, _, _),) = ask(store, schema.range_(b"\0", b"\0"))
        assert (revision, store.live_bytes) == (7, sum(map(record_bytes, items)))
        assert items == (
            (b"a", b"2", 2, 4, 2, 0),
            (b"b", b"2", 7, 7, 1, LEASE),
            (b"s", b"1", 5, 5, 1, 0),
            (b"t", b"1", 5, 5, 1, 0),
        )
        ((_, _, before, _, _),) = ask(store, schema.range_(b"\0", b"\0", revision=3))
        assert [item[:2] for item in before] == [(b"a", b"1"), (b"b", b"1")]
        changes = [(event[0], event[3], event[4]) for event, _ in store.history(1, 7)]
        assert changes[3:6] == [(b"t", 5, 1), (b"s", 5, 1), (b"b", 6, 0)]
        ((_, _, left_s, granted_s, keys),) = ask(store, LeaseTimeToLive(LEASE, True))
        assert (left_s, granted_s, keys) == (100, 100, (b"b",))
    verdicts = {finding.verdict for finding in verify_directory(tmp_path / "new", quiet)}
    assert verdicts == {Integrity.OK}
    assert not list((tmp_path / "new").glob("*.state"))


@ENGINES
def test_a_restored_node_continues_above_the_revision_and_log_index_of_etcd(
    tmp_path: Path, engine: str
) -> None:
    make(etcd.write(tmp_path / "etcd", KEYS, lease=LEASES), tmp_path / "new", engine)
    with opened(tmp_path / "new", engine) as store:
        assert store.applied.index == 21
        assert store.timeline.keeps_revision
        data = schema.encode_batch([schema.encode_request([schema.put(b"n", b"")])])
        (applied,) = store.apply([LogRecord(TERM + 2, store.last_applied + 1, 0, data)])
        assert unpack(applied.replies[0])[0][1] == 8


def test_the_history_is_compacted_if_the_restore_raises_the_revision(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS, lease=LEASES)
    made = make(snapshot, tmp_path / "new", bump_revision=100)
    assert (made.revision, made.compacted_revision, made.key_count) == (107, 107, 4)


@pytest.mark.parametrize("kind", ["compacted", "scheduled"])
def test_a_finished_or_scheduled_compaction_of_etcd_is_kept(tmp_path: Path, kind: str) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS, lease=LEASES, meta=etcd.meta(**{kind: 6}))
    assert make(snapshot, tmp_path / "new").compacted_revision == 6
    with opened(tmp_path / "new") as store:
        ((code, text),) = ask(store, schema.range_(b"a", revision=5))
        assert (code, text) == (Code.OUT_OF_RANGE, "COMPACTED")
        ((_, _, items, _, _),) = ask(store, schema.range_(b"\0", b"\0", revision=6))
        assert [item[0] for item in items] == [b"a", b"s", b"t"]


def test_the_revision_of_an_empty_etcd_snapshot_is_at_least_its_compacted_revision(
    tmp_path: Path,
) -> None:
    snapshot = etcd.write(tmp_path / "etcd", [], meta=etcd.meta(compacted=50))
    assert make(snapshot, tmp_path / "new").revision == 50
    empty = etcd.write(tmp_path / "empty", [])
    assert make(empty, tmp_path / "other").revision == 1


def test_the_empty_row_of_a_bumped_revision_is_valid_only_if_it_is_compacted(
    tmp_path: Path,
) -> None:
    keys = [etcd.put(b"a", b"1", 2), (buckets.encode_revision(100, 0), b"")]
    bumped = etcd.write(tmp_path / "bumped", keys, meta=etcd.meta(scheduled=100))
    made = make(bumped, tmp_path / "new")
    assert (made.revision, made.key_count) == (100, 1)
    with pytest.raises(StorageDamaged):
        make(etcd.write(tmp_path / "damaged", keys), tmp_path / "other")


def test_a_key_whose_lease_is_missing_is_restored_without_a_lease(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS)
    assert make(snapshot, tmp_path / "new").keys_without_lease == 1
    with opened(tmp_path / "new") as store:
        ((_, _, items, _, _),) = ask(store, schema.range_(b"b"))
        assert items == ((b"b", b"2", 7, 7, 1, 0),)
    assert {finding.verdict for finding in verify_directory(tmp_path / "new", quiet)} == {
        Integrity.OK
    }


def test_only_the_last_change_of_a_key_in_one_revision_is_restored(tmp_path: Path) -> None:
    keys = [
        etcd.put(b"k", b"1", 2),
        etcd.deletion(b"k", 3),
        etcd.put(b"o", b"1", 3, place=1),
        etcd.put(b"k", b"2", 3, place=2),
    ]
    make(etcd.write(tmp_path / "etcd", keys), tmp_path / "new")
    with opened(tmp_path / "new") as store:
        assert [event[:2] for event, _ in store.history(3, 3)] == [(b"o", b"1"), (b"k", b"2")]


def refused(snapshot: Path, tmp_path: Path, **options: Any) -> str:
    with pytest.raises((StorageDamaged, RestoreRefused)) as caught:
        make(snapshot, tmp_path / "new", **options)
    left = tmp_path / "new"
    assert not left.exists() or {path.name for path in left.iterdir()} <= {"lock"}
    return str(caught.value)


def test_an_etcd_snapshot_with_a_wrong_hash_is_refused(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS)
    data = bytearray(snapshot.read_bytes())
    data[-40] ^= 1
    snapshot.write_bytes(data)
    assert "SHA-256" in refused(snapshot, tmp_path)
    (finding,) = verify_file(snapshot, quiet)
    assert finding.verdict is Integrity.DAMAGED


def test_a_truncated_etcd_snapshot_is_refused(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS)
    snapshot.write_bytes(snapshot.read_bytes()[:-7])
    assert "was truncated" in refused(snapshot, tmp_path)


def test_a_database_without_a_hash_is_accepted_only_with_skip_hash_check(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS, has_hash=False)
    assert "restore --skip-hash-check" in refused(snapshot, tmp_path)
    assert make(snapshot, tmp_path / "new", skip_hash_check=True).key_count == 4


@pytest.mark.parametrize(
    ("keys", "others", "problem"),
    [
        ([(b"\0" * 16, b"")], {}, "17 bytes"),
        ([(b"\0" * 17, b"")], {}, "not a revision"),
        ([(b"\xff" * 8 + b"_" + bytes(8), b"")], {}, "not a revision"),
        ([(buckets.encode_revision(2, 0), b"\xff")], {}, "parsing message"),
        ([(buckets.encode_revision(3, 0), etcd.put(b"k", b"", 2)[1])], {}, "has revision 2"),
        ([etcd.put(b"k", b"", 2, create=3)], {}, "has revision 2"),
        ([etcd.put(b"k", b"", 2, version=0)], {}, "version 0"),
        ([etcd.put(b"k", b"", 2, version=-1)], {}, "negative revision"),
        ([etcd.put(b"", b"", 2)], {}, "empty key"),
        ([etcd.put(bytes(rules.KEY_BYTES_MAX + 1), b"", 2)], {}, "delete it in etcd"),
        ([], {"authUsers": [(b"u", b"\xff")]}, "parsing message"),
        ([], {"lease": [(b"12345678", etcd.lease(5, 9)[1])]}, "a different"),
        ([], {"lease": [(b"12345678", b"\xff")]}, "parsing message"),
        ([], {"meta": [(b"consistent_index", b"\xff" * 8)]}, "not a valid integer"),
        ([], {"meta": [(b"finishedCompactRev", b"12")]}, "17 bytes"),
        (
            [],
            {"authUsers": [(b"u", auth.User(name=b"other").SerializeToString())]},
            "different name",
        ),
        (
            [],
            {
                "authRoles": [
                    (
                        b"r",
                        auth.Role(name=b"r", keyPermission=[{"permType": 7}]).SerializeToString(),
                    )
                ]
            },
            "unknown permission",
        ),
        (
            [],
            {"authUsers": [(b"\xff", auth.User(name=b"\xff").SerializeToString())]},
            "not valid UTF-8",
        ),
        ([], {"auth": [(b"authRevision", b"1")]}, "not a valid integer"),
    ],
)
def test_an_etcd_snapshot_with_invalid_records_is_refused_with_the_reason(
    tmp_path: Path, keys: etcd.Items, others: dict[str, etcd.Items], problem: str
) -> None:
    snapshot = etcd.write(tmp_path / "etcd", keys, **others)
    assert problem in refused(snapshot, tmp_path)
    assert str(snapshot) in refused(snapshot, tmp_path)
    (finding,) = verify_file(snapshot, quiet)
    assert finding.verdict is Integrity.DAMAGED


def test_a_bbolt_database_of_another_program_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "file"
    with path.open("wb+") as file:
        writer = BoltWriter(file)
        writer.bucket(b"other", [(b"a", b"b")])
        writer.finish()
    etcd.seal(path)
    assert "not an etcd database" in refused(path, tmp_path)


def test_an_etcd_snapshot_with_too_high_a_log_index_is_refused(tmp_path: Path) -> None:
    snapshot = etcd.write(tmp_path / "etcd", KEYS, meta=etcd.meta(index=(1 << 63) - 1))
    assert "64-bit limit" in refused(snapshot, tmp_path)


def test_more_leases_than_a_cluster_may_have_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importing, "LEASES_MAX", 1)
    leases = [etcd.lease(1, 10), etcd.lease(2, 10)]
    assert "more than 1 leases" in refused(etcd.write(tmp_path / "e", [], lease=leases), tmp_path)


def test_only_files_with_a_bbolt_header_are_recognized_as_etcd_snapshots(tmp_path: Path) -> None:
    assert not is_etcd_snapshot(make_backup(tmp_path / "backup", tmp_path / "old"))
    (tmp_path / "empty").write_bytes(b"")
    assert not is_etcd_snapshot(tmp_path / "empty")
    snapshot = etcd.write(tmp_path / "etcd", KEYS)
    assert is_etcd_snapshot(snapshot)
    snapshot.write_bytes(bytes(4096) + snapshot.read_bytes()[4096:])  # one meta page is enough
    assert is_etcd_snapshot(snapshot)
    (finding,) = verify_file(etcd.write(tmp_path / "other", KEYS), quiet)
    assert finding.verdict is Integrity.OK
    assert "revision 7" in finding.message


def test_several_grants_of_one_range_are_combined(tmp_path: Path) -> None:
    role = auth.Role(name=b"r")
    for kind in (auth.Permission.READ, auth.Permission.WRITE):
        role.keyPermission.add(permType=kind, key=b"a", range_end=b"b")
    snapshot = etcd.write(tmp_path / "etcd", [], authRoles=[(b"r", role.SerializeToString())])
    make(snapshot, tmp_path / "data")
    with opened(tmp_path / "data") as store:
        assert store._state.auth.roles["r"] == ((auth.Permission.READWRITE, b"a", b"b"),)


@pytest.mark.parametrize(
    ("key", "value", "has_tags", "has_properties"),
    [
        (b"attributes/" + b"0" * 20, b"0 0  ann", True, False),
        (b"attributes/python", b"0 0  ann", False, False),
        (b"attached/" + b"0" * 20, b"0 0 3 ", True, True),
        (b"attached/python", b"0 0 3 ", False, False),
    ],
)
def test_a_restored_store_respects_tags_if_the_etcd_snapshot_has_one(
    tmp_path: Path, key: bytes, value: bytes, has_tags: bool, has_properties: bool
) -> None:
    tag = record(b"_queues/mails/#" + key, 2, value=value)
    header = SnapshotHeader(SnapshotMeta(40, 4, Membership().encode()), 3, 0)
    rows = State(MemoryRecords()).meta_rows()
    write_snapshot(tmp_path / "backup", Files(), header, [tag, record(b"later", 3)], [], rows)
    export_snapshot(tmp_path / "backup", tmp_path / "etcd", quiet)
    make(tmp_path / "etcd", tmp_path / "node")
    with opened(tmp_path / "node") as store:
        assert (store.has_tags, store._state.keys.has_properties) == (has_tags, has_properties)
