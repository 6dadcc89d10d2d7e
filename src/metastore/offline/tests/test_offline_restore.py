"""`restore` makes the data directory of a member of a new cluster from a backup. If `restore`
fails, it leaves no data."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.auth.authorizer import DENIED
from metastore.engines.auth.tables import TOKEN_ROW, AuthTables, StoredToken, User
from metastore.engines.contract import LogRecord, RecoveredLog, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.leases.table import LEASE_ROW
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.meta_rows import SCALARS_ROW, decode_scalars
from metastore.engines.snapshots.snapshot_format import SnapshotReader, write_snapshot
from metastore.engines.store import Store
from metastore.node.storage.identity import DataDirectoryForeign, open_data_directory, read_identity
from metastore.node.storage.recovery import recover
from metastore.node.tests.bootstrap import initial_members
from metastore.node.tests.data_directories import (
    CONTENTS,
    ENGINES,
    LAST_INDEX,
    LEASE,
    REVISION,
    SESSION,
    TERM,
    damage,
    fingerprint,
    make_backup,
    make_directory,
    quiet,
)
from metastore.offline.restore import (
    Restored,
    RestoreRefused,
    new_identity,
    opened_engine,
    restore,
)
from metastore.offline.verify import Integrity, verify_directory
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import CredentialsGet, ListUsers, TokenHeader, UserHeader
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    SessionHeader,
)
from metastore.transport.protocol.results import Code

NEW_CLUSTER = 99
MEMBERS = (1, 2, 3)
BASE_INDEX = LAST_INDEX + 1
engines = pytest.mark.parametrize("engine", ENGINES)


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    made: Path = make_backup(tmp_path / "backup", tmp_path / "old")
    return made


def make(
    backup: Path, path: Path, engine: str = "memory", node_id: int = 1, **options: int
) -> Restored:
    identity = new_identity(NEW_CLUSTER, node_id, engine)
    return restore(backup, path, identity, initial_members(MEMBERS), quiet, **options)


@contextmanager
def started(path: Path, engine: str, node_id: int = 1) -> Iterator[tuple[Store, RecoveredLog]]:
    """Opens the restored directory like the start of a node."""
    directory = open_data_directory(path, NEW_CLUSTER, node_id, engine)
    with opened_engine(path, directory.identity) as (store, log):
        found = log.recover()
        log.recover = lambda: found  # type: ignore[method-assign]
        recover(log, store, initial_members(MEMBERS))
        yield store, found
    directory.close()


def ask(store: Store, *operations: Operation) -> Sequence[Any]:
    return unpack(store.read(schema.encode_request(operations)))


def run(store: Store, *operations: Operation) -> Any:
    data = schema.encode_batch([schema.encode_request(operations)])
    (applied,) = store.apply([LogRecord(TERM + 2, store.last_applied + 1, 0, data)])
    return unpack(applied.replies[0])[0]


@engines
@pytest.mark.parametrize("source", ENGINES)
def test_keys_values_and_their_revisions_are_those_of_the_backup(
    tmp_path: Path, source: str, engine: str
) -> None:
    backup = make_backup(tmp_path / "backup", tmp_path / "old", source)
    made = make(backup, tmp_path / "new", engine)
    assert (made.revision, made.key_count) == (REVISION, len(CONTENTS))
    with started(tmp_path / "new", engine) as (store, _):
        ((_, _, items, _, _),) = ask(store, schema.range_(b"\0", b"\0"))
        assert {item[0]: item[1] for item in items} == CONTENTS
        assert [item[3] for item in items] == [5, 3, 6, 6, 4]
        assert [item[4] for item in items] == [2, 1, 1, 1, 1]


@engines
def test_restore_raises_the_revision_and_compacts_all_earlier_revisions(
    backup: Path, tmp_path: Path, engine: str
) -> None:
    make(backup, tmp_path / "new", engine, bump_revision=50)
    with started(tmp_path / "new", engine) as (store, _):
        assert store.revision == store.compacted_revision == REVISION + 50
        for revision in (2, REVISION, REVISION + 49):
            ((code, text),) = ask(store, schema.range_(b"a", revision=revision))
            assert (code, text) == (Code.OUT_OF_RANGE, "COMPACTED")
        assert run(store, schema.put(b"n", b"new"))[1] == REVISION + 51
        events = list(store.history(REVISION + 50, REVISION + 51))
        assert [record[:2] for record, _ in events] == [(b"n", b"new")]


@engines
def test_the_restored_log_begins_with_a_higher_index_and_term_than_the_old_one(
    backup: Path, tmp_path: Path, engine: str
) -> None:
    make(backup, tmp_path / "new", engine)
    with started(tmp_path / "new", engine) as (store, log):
        assert (log.snapshot.index, log.snapshot.term) == (BASE_INDEX, TERM + 1)
        assert log.hard_state == (TERM + 1, 0, BASE_INDEX)
        assert log.entries == ()
        assert store.applied == log.snapshot


@engines
def test_restored_leases_have_their_full_time_to_live_and_their_keys(
    backup: Path, tmp_path: Path, engine: str
) -> None:
    def checkpointed(name: bytes, value: bytes) -> bytes:
        is_lease = name.startswith(LEASE_ROW)
        return value[:16] + (3).to_bytes(8, "big") + value[24:] if is_lease else value

    used = with_facts(backup, tmp_path / "used", checkpointed)
    make(used, tmp_path / "new", engine)
    with started(tmp_path / "new", engine) as (store, _):
        (change,) = store.take_lease_changes()
        assert (change.lease, change.ttl_s) == (LEASE, 100)
        ((_, _, _, granted_s, keys),) = ask(store, LeaseTimeToLive(LEASE, True))
        assert (granted_s, keys) == (100, (b"leased",))
        run(store, LeaseRevoke(LEASE))
        assert store.key_count == len(CONTENTS) - 1


def with_facts(backup: Path, path: Path, change: Callable[[bytes, bytes], bytes]) -> Path:
    """Writes a copy of the backup with changed facts. Returns its path."""
    with SnapshotReader(backup, Files()) as reader:
        versions, order = list(reader.versions()), list(reader.order())
        facts = [(name, change(name, value)) for name, value in reader.meta_rows()]
        write_snapshot(path, Files(), reader.header, versions, order, facts)
    return path


@engines
def test_sessions_are_not_restored(backup: Path, tmp_path: Path, engine: str) -> None:
    make(backup, tmp_path / "new", engine)
    with started(tmp_path / "new", engine) as (store, _):
        reply = run(store, SessionHeader(SESSION, 1, 0), schema.put(b"a", b"again"))
        assert reply[1] == Reason.SESSION_NOT_FOUND.name


@pytest.mark.rocksdb
def test_every_member_gets_the_same_state_whatever_its_engine(backup: Path, tmp_path: Path) -> None:
    message = []
    for engine in ENGINES:
        for node_id in MEMBERS:
            path = tmp_path / f"{engine}-{node_id}"
            make(backup, path, engine, node_id)
            found = list(verify_directory(path, quiet, cluster_id=NEW_CLUSTER, node_id=node_id))
            assert {finding.verdict for finding in found} == {Integrity.OK}
            message.append([finding.message for finding in found if finding.part == "state"])
    assert len(message) == 6
    assert all(one == message[0] for one in message)


def test_the_identity_of_a_restored_directory_names_the_new_cluster_and_requires_a_log(
    backup: Path, tmp_path: Path
) -> None:
    make(backup, tmp_path / "new", node_id=3)
    identity = read_identity(tmp_path / "new" / "identity")
    assert (identity.cluster_id, identity.node_id) == (NEW_CLUSTER, 3)
    assert (identity.incarnation, identity.has_log) == (0, True)
    assert not list((tmp_path / "new").glob("*.state*"))
    with pytest.raises(DataDirectoryForeign):
        open_data_directory(tmp_path / "new", 5, 3, "memory")


# --- what is refused


def test_restore_refuses_the_directory_of_a_node_and_changes_nothing(
    backup: Path, tmp_path: Path
) -> None:
    path = make_directory(tmp_path / "new", "memory")
    before = fingerprint(path)
    with pytest.raises(DataDirectoryForeign, match="belongs to node 1 of cluster 5"):
        make(backup, path)
    assert fingerprint(path) == before


def test_restore_refuses_a_directory_with_other_files_and_changes_nothing(
    backup: Path, tmp_path: Path
) -> None:
    path = tmp_path / "new"
    path.mkdir()
    (path / "diary").write_text("mine")
    before = fingerprint(path)
    with pytest.raises(DataDirectoryForeign, match="is not empty: it contains 'diary'"):
        make(backup, path)
    assert fingerprint(path) == before


def test_restore_accepts_an_existing_empty_directory(backup: Path, tmp_path: Path) -> None:
    (tmp_path / "new" / "lost+found").mkdir(parents=True)
    make(backup, tmp_path / "new")
    assert (tmp_path / "new" / "lost+found").is_dir()


@pytest.mark.parametrize("share", [0.1, 0.5, 0.99])
def test_a_damaged_backup_is_refused_before_the_directory_is_created(
    backup: Path, tmp_path: Path, share: float
) -> None:
    damage(backup, int(backup.stat().st_size * share))
    with pytest.raises(StorageDamaged, match="before byte"):
        make(backup, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_a_backup_that_is_cut_short_is_refused(backup: Path, tmp_path: Path) -> None:
    backup.write_bytes(backup.read_bytes()[:-1])
    with pytest.raises(StorageDamaged):
        make(backup, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_a_revision_beyond_53_bits_is_refused(backup: Path, tmp_path: Path) -> None:
    with pytest.raises(RestoreRefused, match="does not fit in 53 bits"):
        make(backup, tmp_path / "new", bump_revision=(1 << 53) - REVISION)


def test_a_bump_that_overtakes_the_clock_is_refused(backup: Path, tmp_path: Path) -> None:
    with pytest.raises(RestoreRefused, match=r"ahead of the clock.*same value"):
        make(backup, tmp_path / "new", bump_revision=1 << 52)


@engines
def test_a_failed_restore_leaves_an_empty_directory(
    backup: Path, tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    import metastore.offline.restore as module

    @contextmanager
    def full(*_: Any) -> Iterator[Any]:
        with opened_engine(*_) as (store, log):
            log.recover()

            def append(*_: Any) -> None:
                raise OSError(28, "No space left on device")

            log.append = append  # type: ignore[assignment, method-assign]
            log.recover = lambda: RecoveredLog()  # type: ignore[method-assign]
            yield store, log

    monkeypatch.setattr(module, "opened_engine", full)
    with pytest.raises(OSError, match="No space"):
        make(backup, tmp_path / "new", engine)
    assert list((tmp_path / "new").iterdir()) == []
    monkeypatch.undo()
    make(backup, tmp_path / "new", engine)


def test_alarms_and_quarantines_are_not_restored(backup: Path, tmp_path: Path) -> None:
    def full(name: bytes, value: bytes) -> bytes:
        is_alarms = name == SCALARS_ROW
        if not is_alarms:
            return value
        return decode_scalars(value)._replace(alarms=(1,), quarantined=((3, 33),)).encode()

    make(with_facts(backup, tmp_path / "full", full), tmp_path / "new")
    with started(tmp_path / "new", "memory") as (store, _):
        assert (store.alarms, store.quarantined) == ((), ())


def test_the_log_is_durable_before_the_directory_has_an_identity(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[bool] = []

    def sync(log: WriteAheadLog) -> None:
        synced.append((tmp_path / "new" / "identity").exists())

    monkeypatch.setattr(WriteAheadLog, "sync", sync)
    make(backup, tmp_path / "new")
    assert synced == [False]


KEY = "k" * 40


def with_users(backup: Path, path: Path) -> Path:
    """Writes a copy of the backup with two users and authentication. Returns its path."""
    tables = AuthTables()
    tables.put_user("root", User(b"hash", 1, ("root",)))
    tables.put_user("u", User(b"hash", 2))
    tables.change((TOKEN_ROW, KEY, StoredToken("u", 2)))
    tables.enable(b"s" * 32)
    with SnapshotReader(backup, Files()) as reader:
        versions, order = list(reader.versions()), list(reader.order())
        facts = sorted([*reader.meta_rows(), *tables.meta_rows()])
        write_snapshot(path, Files(), reader.header, versions, order, facts)
    return path


def test_a_backup_with_tokens_makes_a_node_that_demands_a_secret(
    backup: Path, tmp_path: Path
) -> None:
    for file, has_secret in ((backup, False), (with_users(backup, tmp_path / "tokens"), True)):
        make(file, path := tmp_path / f"new-{has_secret}")
        assert read_identity(path / "identity").has_secret == has_secret


def test_users_and_roles_come_from_the_backup(tmp_path: Path) -> None:
    backup = with_users(make_backup(tmp_path / "plain", tmp_path / "old"), tmp_path / "backup")
    identity = new_identity(NEW_CLUSTER, 1, "memory")
    restore(backup, tmp_path / "new", identity, initial_members((1, 2, 3)), quiet)
    directory = open_data_directory(tmp_path / "new", NEW_CLUSTER, 1, "memory")
    with opened_engine(tmp_path / "new", directory.identity) as (store, _):
        for operations, expected in (
            ([ListUsers()], ("root", "u")),
            ([CredentialsGet("u")], True),
        ):
            (result,) = unpack(store.read(schema.encode_request(operations)))
            assert result[2] == expected
        denied = schema.encode_request([UserHeader("u", 1, 0), schema.range_(b"a")])
        assert unpack(store.read(denied)) == (structs.astuple(DENIED),)
        refusal = store.refusal_or_none(TokenHeader(KEY), [schema.range_(b"a")])
        assert refusal == Reason.PERMISSION_DENIED.detailed("the user 'u' may not read 'a'")
    directory.close()
