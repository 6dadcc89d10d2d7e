"""Tests the snapshots and digests of every engine."""

import queue
import random
from pathlib import Path
from queue import Queue
from types import SimpleNamespace
from typing import Any

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord, SnapshotMeta, StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots.background import GIVE_WAY_S_MAX, THROTTLE_S, BackgroundWork, Pace
from metastore.engines.tests.engines_under_test import (
    ALL,
    ENGINES,
    OPEN,
    TERM,
    apply_data,
    digest_of,
    every_binding,
    export,
    hash_of,
    install,
    read,
    run,
    run_each,
    run_internal,
    save,
)
from metastore.engines.tests.state_machine import random_entries
from metastore.transport.protocol.operations import Compact, ComputeDigest
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import (
    delete_range,
    encode_batch,
    encode_internal,
    encode_request,
    put,
    range_,
    txn,
)


def state_of(store: Any) -> Any:
    first = max(store.compacted_revision, 1)
    history = list(store.history(first, store.revision))
    return store.applied, items_of(store), history, hash_of(store)


# Saving


@every_binding
def test_a_reopened_store_contains_at_least_the_entries_of_its_snapshot(open_store: OPEN) -> None:
    store = open_store()
    entries = [
        LogRecord(2, index, 0, encode_batch([encode_request([put(b"k%d" % index, b"v")])]))
        for index in range(2, 8)
    ]
    store.skip(1, 1, b"members")
    store.apply(entries[:4])
    meta = save(store)
    assert meta == store.latest_snapshot() == SnapshotMeta(5, 2, b"members")
    store.apply(entries[4:])
    expected = state_of(store)
    again = open_store()
    assert again.latest_snapshot() == meta
    assert 5 <= again.last_applied <= 7
    again.apply([entry for entry in entries if entry.index > again.last_applied])
    assert state_of(again) == expected


@every_binding
def test_a_snapshot_contains_the_configuration_of_the_last_applied_entry(
    open_store: OPEN, tmp_path: Path
) -> None:  # D3 (ii)
    store, target = open_store(), open_store("target")
    store.skip(1, 1, b"old members")
    run(store, put(b"k", b"v"))
    store.skip(3, 4, b"new members")
    assert save(store) == SnapshotMeta(3, 4, b"new members")
    assert install(store, target, tmp_path / "received") == target.applied
    assert target.applied.configuration == b"new members"
    assert open_store().applied == SnapshotMeta(3, 4, b"new members")


@pytest.mark.long
def test_a_snapshot_excludes_entries_applied_while_the_snapshot_is_written(
    open_store: OPEN, tmp_path: Path
) -> None:
    store, target = open_store(), open_store("target")
    run(store, *(put(b"k%04d" % place, b"oldest") for place in range(1000)))
    run(store, *(put(b"k%04d" % place, b"old") for place in range(3000)))
    expected = state_of(store)
    done: queue.Queue[Exception | None] = queue.Queue()
    meta = store.save_snapshot(done.put)
    run(store, *(put(b"k%04d" % place, b"new") for place in range(3000)))
    run(store, delete_range(*ALL))
    run(store, Compact(store.revision, True))
    while store.compact_step(100):
        pass
    assert done.get(timeout=30) is None
    received = export(store, meta, tmp_path / "received")
    target.prepare_snapshot(meta, received)
    target.install_snapshot(meta, received)
    assert state_of(target) == expected
    assert target.key_count == 3000


def test_a_snapshot_that_is_not_there_cannot_be_exported(store: Any) -> None:
    run(store, put(b"k", b"v"))
    save(store)
    for meta in (SnapshotMeta(5, 1), SnapshotMeta(1, 9)):
        with pytest.raises(FileNotFoundError, match=f"no snapshot {meta.index}"):
            store.export_snapshot(meta)


@pytest.mark.parametrize("is_received", [False, True])
def test_a_damaged_snapshot_file_is_not_exported_and_the_next_file_is_intact(
    open_store: OPEN, tmp_path: Path, is_received: bool
) -> None:
    """All receivers would refuse the damaged file, and a backup of it would be useless."""
    source = store = open_store("source")
    run(source, put(b"k", b"v"))
    if is_received:
        store = open_store("target")
        install(source, store, tmp_path / "received")
    meta = save(source)
    file = store.export_snapshot(meta)
    whole = file.read_bytes()
    file.write_bytes(whole[:-9] + b"?" + whole[-8:])
    try:
        # Some engines can create the file again from their data.
        again = store.export_snapshot(meta)
    except FileNotFoundError:
        assert store.latest_snapshot() is None
        assert save(store) == meta == store.latest_snapshot()
        again = store.export_snapshot(meta)
    assert again.read_bytes() == whole


# Receiving


@pytest.mark.parametrize("to_engine", ENGINES)
def test_an_installed_snapshot_replaces_the_state_and_is_kept_after_a_restart(
    open_store: OPEN, to_engine: str, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target", engine=to_engine)
    run_each(target, put(b"old", b""), put(b"a", b"other"))
    run_each(source, put(b"a", b"1"), put(b"b", b"1"), put(b"a", b"2"), delete_range(b"b"))
    # The writes are not in key order, and one key is deleted.
    run(source, txn([], [put(b"z", b""), put(b"c", b""), delete_range(b"a"), put(b"k", b"")]))
    run(source, Compact(3, False))
    expected = state_of(source)
    meta = install(source, target, tmp_path / "received")
    for is_reopened in (False, True):
        store = open_store("target", engine=to_engine) if is_reopened else target
        assert store.latest_snapshot() == meta
        assert state_of(store) == expected
        assert read(store, range_(b"a", revision=4))[2] == ((b"a", b"2", 2, 4, 2, 0),)
        assert read(store, range_(b"a", revision=2)) == (Code.OUT_OF_RANGE, "COMPACTED")
    assert run(store, put(b"z", b"", prev_kv=True))[0][2] == (b"z", b"", 6, 6, 1, 0)
    run_each(source, put(b"z", b""), delete_range(*ALL))
    run(store, delete_range(*ALL))
    assert list(store.history(7, 8)) == list(source.history(7, 8))


def test_preparing_a_snapshot_does_not_change_the_state(open_store: OPEN, tmp_path: Path) -> None:
    source, target = open_store("source"), open_store("target")
    run_each(source, put(b"a", b"1"), put(b"b", b"2"))
    meta = save(source)
    received = export(source, meta, tmp_path / "received")
    run(target, put(b"old", b""))
    target.prepare_snapshot(meta, received)
    assert items_of(target) == [(b"old", b"")]
    assert target.latest_snapshot() is None
    run(target, put(b"older", b""))
    target.install_snapshot(meta, received)
    assert state_of(target) == state_of(source)


def test_a_snapshot_can_be_installed_after_another_snapshot_was_prepared(
    open_store: OPEN, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target")
    received = []
    for name in ("first", "second"):
        run(source, put(name.encode(), b""))
        meta = save(source)
        received.append((meta, export(source, meta, tmp_path / name)))
        target.prepare_snapshot(*received[-1])
    target.install_snapshot(*received[0])
    assert [key for key, _ in items_of(target)] == [b"first"]
    target.prepare_snapshot(*received[1])
    target.install_snapshot(*received[1])
    assert state_of(target) == state_of(source)


def test_a_damaged_or_wrong_received_snapshot_leaves_the_state_alone(
    open_store: OPEN, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target")
    run(target, put(b"old", b""))
    run_each(source, put(b"a", b"1"), put(b"b", b"2"))
    meta = save(source)
    whole = source.export_snapshot(meta).read_bytes()
    expected = state_of(target)
    received = tmp_path / "received"
    for damaged in (b"", whole[:-1], whole + b"\x00", whole[:60] + b"?" + whole[61:]):
        received.write_bytes(damaged)
        with pytest.raises(StorageDamaged, match="received"):
            target.prepare_snapshot(meta, received)
    received.write_bytes(whole)
    for wrong in (SnapshotMeta(9, 3), SnapshotMeta(2, 9), SnapshotMeta(2, 3, b"members")):
        with pytest.raises(StorageDamaged, match="expected SnapshotMeta"):
            target.prepare_snapshot(wrong, received)
    assert state_of(target) == expected
    assert target.latest_snapshot() is None
    target.prepare_snapshot(meta, received)
    target.install_snapshot(meta, received)
    assert state_of(target) == state_of(source)


def test_a_snapshot_behind_the_state_is_refused(open_store: OPEN, tmp_path: Path) -> None:  # A14
    source, target = open_store("source"), open_store("target")
    run(source, put(b"a", b"1"))
    meta = save(source)
    run_each(target, put(b"k", b"1"), put(b"k", b"2"))
    received = export(source, meta, tmp_path / "received")
    with pytest.raises(ValueError, match="behind"):
        target.install_snapshot(meta, received)
    assert target.last_applied == 2
    save(target)
    again = open_store("target")
    with pytest.raises(ValueError, match="behind"):
        again.install_snapshot(meta, received)
    assert again.last_applied == 2


# Consideration for the requests


class PauseCounter(BackgroundWork):
    pauses = 0

    def pause(self, seconds: float) -> None:
        assert 0 <= seconds <= GIVE_WAY_S_MAX
        self.pauses += 1


@pytest.mark.parametrize("engine", [MemoryStore, RocksStore])
def test_a_snapshot_and_a_hash_pause_for_the_requests(engine: Any, tmp_path: Path) -> None:
    """Without pauses, they would hold Python's lock most of the time."""
    work = PauseCounter()
    store = engine(tmp_path, node_id=1, work=work)
    try:
        run(store, *(put(b"k%04d" % number, b"") for number in range(600)))
        meta = save(store)
        store.export_snapshot(meta)
        assert work.pauses >= 5
        work.pauses = 0
        hash_of(store)
        assert work.pauses == 3
    finally:
        store.close()


def test_a_slow_snapshot_pauses_longer_until_it_must_hurry(tmp_path: Path) -> None:
    pauses: list[float] = []

    class PauseRecorder(BackgroundWork):
        def pause(self, seconds: float) -> None:
            pauses.append(seconds)

    store = MemoryStore(tmp_path, node_id=1, work=PauseRecorder())
    run(store, *(put(b"k%04d" % number, b"") for number in range(600)))
    done: Queue[Exception | None] = Queue()
    store.save_snapshot(done.put, lambda: Pace.THROTTLED if len(pauses) < 2 else Pace.NORMAL)
    assert done.get(timeout=20) is None
    store.close()
    assert pauses[:2] == [THROTTLE_S] * 2
    assert max(pauses[2:]) <= GIVE_WAY_S_MAX


def test_work_gives_way_for_as_long_as_its_last_step_took(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    fake = SimpleNamespace(sleep=pauses.append, thread_time=lambda: computed_s)
    monkeypatch.setattr("metastore.engines.snapshots.background.time", fake)
    work, computed_s = BackgroundWork(), 0.0
    for step_s in (0.0002, 5, 0.0003):
        computed_s += step_s
        work.give_way()
    assert pauses == pytest.approx([0.0002, GIVE_WAY_S_MAX, 0.0003])


CHECK = encode_internal(TERM, [ComputeDigest()])


def fill(store: Any, seed: int, count: int = 120) -> None:
    for term, data in random_entries(seed, count):
        apply_data(store, data, term)


def put_entry(index: int, value: bytes = b"v") -> LogRecord:
    return LogRecord(TERM, index, 0, encode_batch([encode_request([put(b"k", value)])]))


@pytest.mark.parametrize("open_store", ["memory"], indirect=True)
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.rocksdb
def test_every_engine_has_the_same_digest_of_the_same_log(open_store: OPEN, seed: int) -> None:
    digests = []
    for engine in ENGINES:
        store = open_store(f"{engine}-{seed}", engine=engine)
        fill(store, seed)
        digests.append(digest_of(store))
    assert len(set(digests)) == 1


def test_a_digest_excludes_the_entries_after_its_check_in_the_same_batch(open_store: OPEN) -> None:
    """The store applies the CHECK and the entries before and after it in one batch."""
    reported: queue.Queue[Any] = queue.Queue()
    store, other = open_store("one"), open_store("other")
    store.report_digests(reported.put)
    store.apply([put_entry(1), LogRecord(TERM, 2, 0, CHECK), put_entry(3, b"w"), put_entry(4)])
    digest = reported.get(timeout=30)
    assert (digest.applied.index, digest.applied.term) == (2, TERM)
    other.apply([put_entry(1)])
    assert digest_of(other) == digest
    assert (store.last_applied, store.revision) == (4, 4)


def test_entries_applied_during_the_computation_do_not_change_a_digest(open_store: OPEN) -> None:
    reported: queue.Queue[Any] = queue.Queue()
    store, other = open_store("one"), open_store("other")
    for each in (store, other):
        run_each(each, *(put(b"%04d" % place, b"v") for place in range(1000)))
    store.report_digests(reported.put)
    run_internal(store, ComputeDigest())
    run_each(store, *(put(b"%04d" % place, b"w") for place in range(0, 1000, 7)))
    run(store, Compact(store.revision, True))
    while store.compact_step(100):
        pass
    assert reported.get(timeout=30) == digest_of(other)


def test_the_digest_is_the_same_after_a_restart_and_a_compaction(open_store: OPEN) -> None:
    one, other = open_store("one"), open_store("other")
    for store in (one, other):
        fill(store, 11)
        run(store, Compact(store.revision - 5, False))
    while one.compact_step(1):
        pass
    save(one)
    one = open_store("one")
    assert digest_of(one) == digest_of(other)


@every_binding
def test_a_store_that_installed_a_snapshot_has_the_digest_of_the_source(
    open_store: OPEN, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target")
    fill(source, 12)
    fill(target, 13, 20)
    install(source, target, tmp_path / "received")
    assert digest_of(target) == digest_of(source)


def test_a_check_entry_of_a_deposed_leader_creates_no_digest(store: Any) -> None:
    reported: queue.Queue[Any] = queue.Queue()
    store.report_digests(reported.put)
    apply_data(store, encode_internal(TERM - 1, [ComputeDigest()]), TERM)
    run_internal(store, ComputeDigest())
    assert reported.get(timeout=30).applied.index == 2
    assert reported.empty()


def test_a_check_entry_without_a_digest_callback_is_ignored(store: Any) -> None:
    run_internal(store, ComputeDigest())
    run(store, put(b"k", b"v"))
    assert digest_of(store).applied.index == 3


def test_a_check_entry_is_ignored_while_another_digest_is_computed(store: Any) -> None:
    """Otherwise, a log with many CHECK entries would start a thread for each of them."""
    reported: queue.Queue[Any] = queue.Queue()
    rng = random.Random(5)
    run_each(store, *(put(rng.randbytes(8), b"") for _ in range(3000)))
    store.report_digests(reported.put)
    first = store.last_applied + 1
    store.apply([LogRecord(TERM, first + place, 0, CHECK) for place in range(20)])
    assert reported.get(timeout=30).applied.index == first
    assert digest_of(store).applied.index == first + 20
    assert reported.empty()


def test_closing_a_store_stops_a_digest(open_store: OPEN) -> None:
    reported: queue.Queue[Any] = queue.Queue()
    store = open_store("one")
    run_each(store, *(put(b"%05d" % place, b"") for place in range(3000)))
    store.report_digests(reported.put)
    run_internal(store, ComputeDigest())
    open_store("one")  # closes the first store
    assert reported.empty()
