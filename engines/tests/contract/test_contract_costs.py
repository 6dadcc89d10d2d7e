"""The work budget of a request, and long reads that pause while clients write."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from metastore.engines.meter import DELETE_PACE, SEARCH_PACE, Meter
from metastore.engines.reading import local
from metastore.engines.reading.preview import Preview
from metastore.engines.records import KEY, OldPage
from metastore.engines.rocksdb.overlay import OverlaidFamily
from metastore.engines.rocksdb.records import OLD_PAGE_BYTES
from metastore.engines.tests.engines_under_test import ALL, OPEN, apply_data, install, run, run_each
from metastore.engines.tests.key_spaces import empty_keys
from metastore.transport.protocol import rules
from metastore.transport.protocol.auth_ops import ListUsers, UserAdd
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    Compact,
    LeaseGrant,
    LeaseTimeToLive,
    ListLeases,
    Operation,
)
from metastore.transport.protocol.schema import (
    compare,
    decode_results,
    delete_range,
    encode_batch,
    encode_request,
    put,
    range_,
    txn,
)

GRANT = LeaseGrant(7, 60)


def filled(store: Any) -> Any:
    """Returns the store with three keys, two of them attached to a lease."""
    run_each(store, GRANT, put(b"a", b""), put(b"b", b"", lease=7), put(b"c", b"", lease=7))
    return store


def result_of(operation: Operation, reply: bytes) -> Any:
    """Returns the only result of a reply, with named fields."""
    (result,) = decode_results([operation], reply)
    return result


def read_locally(store: Any, operation: Operation, meter: Meter | None = None) -> Any:
    return result_of(operation, store.read(encode_request([operation]), meter))


def read_in_log(store: Any, operation: Operation) -> Any:
    (reply,) = apply_data(store, encode_batch([encode_request([operation])]))
    return result_of(operation, reply)


def is_refused(store: Any, *operations: Operation) -> bool:
    return Reason.READS_TOO_MUCH.name in str(run(store, *operations))


def test_a_delete_costs_only_the_keys_that_it_returns(store: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(rules, "READ_KEYS_MAX", 2)
    assert is_refused(filled(store), delete_range(*ALL, prev_kv=True))
    assert store.key_count == 3
    assert not is_refused(store, delete_range(*ALL))


def test_a_preview_leaves_out_exactly_the_deleted_keys() -> None:
    keys, names, rng = empty_keys(), [bytes([letter]) for letter in b"abcdefghij"], random.Random(1)
    for name in names:
        keys.put(put(name, b""))
    for _ in range(500):
        spans = [(rng.choice(names), rng.choice([*names, b"", b"\0"])) for _ in range(5)]
        deleted = {
            name
            for start, end in spans
            for name in names
            if start <= name and (end == b"\0" or name < (end or start + b"\0"))
        }
        preview = Preview(keys, Meter())
        for span in spans:
            preview.add_delete(*span)
        start, end = rng.choice(names), rng.choice([*names, b"\0"])
        left = [one for one in names if start <= one and (end == b"\0" or one < end)]
        read = [one[KEY] for page in preview.pages(start, end) for one in page]
        assert read == [one for one in left if one not in deleted], spans


@pytest.mark.parametrize(
    "listing",
    [ListLeases(), LeaseTimeToLive(7, True), ListUsers()],
    ids=["leases", "keys of a lease", "users"],
)
def test_lists_of_leases_or_users_in_a_write_request_have_a_read_cost(
    store: Any, monkeypatch: Any, listing: Operation
) -> None:
    filled(store)
    run_each(store, UserAdd("u", b""))
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 10 * rules.FRAMING_BYTES)
    assert not is_refused(store, put(b"a", b""), listing)
    assert is_refused(store, put(b"a", b""), *[listing] * 10)


def test_the_time_of_a_lease_in_a_write_request_has_a_read_cost(
    store: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 100)
    assert not is_refused(filled(store), put(b"a", b""), LeaseTimeToLive(7, False))
    assert is_refused(store, put(b"a", b""), *[LeaseTimeToLive(7, False)] * 100)


def test_a_write_request_lists_no_keys_of_a_lease_once_its_work_is_used_up(
    store: Any, monkeypatch: Any
) -> None:
    filled(store)
    monkeypatch.setattr(rules, "WORK_MAX", 1)
    count = range_(*ALL, count_only=True)
    *done, listed = run(store, put(b"a", b""), count, LeaseTimeToLive(7, True))
    assert Reason.READS_TOO_MUCH.name not in str(done)
    assert Reason.READS_TOO_MUCH.name in str(listed)


class SlicedRead(NamedTuple):
    result: Any  # None if the read was abandoned
    slices_count: int


def read_in_slices(
    store: Any, operation: Operation, meanwhile: Callable[[int], None] = lambda _: None
) -> SlicedRead:
    """Reads with the shortest slices, and calls `meanwhile` in each pause."""
    slices, calls = store.begin_read([operation], Meter(slice_keys=0)), 1
    try:
        while True:
            next(slices)
            meanwhile(calls)
            calls += 1
    except StopIteration as end:
        return SlicedRead(end.value and result_of(operation, end.value), calls)


@pytest.mark.parametrize("seed", range(3))
def test_a_paused_read_shows_the_state_at_its_start(store: Any, seed: int) -> None:
    rng = random.Random(seed)

    def key() -> bytes:
        return b"%03d" % rng.randrange(300)

    def write(_: int) -> None:
        start = key()
        run(store, put(key(), key()), put(key(), b""), delete_range(start, start[:2] + b"9"))

    run(store, *[put(key(), b"") for _ in range(400)])
    old = store.revision - 100
    reads = [
        range_(b"0", b"3", revision=revision, **options)
        for revision in (0, old)
        for options in ({}, {"limit": 15}, {"count_only": True}, {"keys_only": True})
    ]
    exists = compare(0, 1, b"0", 0, b"3")
    operation = txn([exists], [*reads, *(range_(key()) for _ in range(20))])
    expected = read_locally(store, operation)
    result, calls = read_in_slices(store, operation, write)
    assert (result, calls > 20) == (expected, True)
    # The log reads old revisions in another way.
    past = range_(b"0", b"3", revision=expected.revision, limit=150)
    assert read_in_log(store, past) == read_locally(store, past)


@pytest.mark.parametrize("prefix", [b"k", b"other"], ids=["ahead of the read", "elsewhere"])
def test_writers_cannot_keep_a_paused_read_from_ending(
    store: Any, monkeypatch: Any, prefix: bytes
) -> None:
    monkeypatch.setattr(local, "VISITED_AT_ONCE", 20)
    run(store, *[put(b"k%03d" % number, b"") for number in range(150)], put(b"kz", b""))
    operation = range_(b"k", b"l", keys_only=True)
    expected = read_locally(store, operation)

    def write(pause: int) -> None:
        assert pause < 30
        run(store, *[put(prefix + b"new%02d-%03d" % (pause, n), b"") for n in range(150)])

    assert read_in_slices(store, operation, write).result == expected


def test_a_paused_read_is_abandoned_only_if_its_revision_is_compacted(store: Any) -> None:
    everything = range_(*ALL, keys_only=True)
    filled(store)
    assert read_in_slices(store, everything, lambda _: run(store, Compact(4, True))).result

    def compact(_: int) -> None:
        run(store, put(b"a", b""), Compact(store.revision + 1, True))

    assert read_in_slices(store, everything, compact).result is None


def test_writes_during_a_pause_do_not_count_against_the_budget_of_a_read(store: Any) -> None:
    operations, works = [range_(*ALL, keys_only=True)] * 3, []
    filled(store)
    for count in (0, 50):
        meter = Meter(work_max=1 << 30, slice_keys=0)
        slices = store.begin_read(operations, meter)
        next(slices)
        run(store, range_(b"a"), *[put(b"a%d" % n, b"") for n in range(count)])
        list(slices)
        works.append(meter.work_left)
    assert works[0] == works[1]


def test_an_old_range_in_the_log_costs_the_same_before_and_after_a_compaction(store: Any) -> None:
    run(store, *[put(b"%03d" % n, b"") for n in range(200)], delete_range(b"0", b"19"))
    run(store, put(b"x", b""), Compact(store.revision + 1, False), delete_range(b"195"))
    old, works = range_(*ALL, revision=store.revision - 1, limit=2), []
    for _ in range(2):
        assert read_in_log(store, old).count == 11
        works.append(store._state.keys.meter.work_left)
        store.compact_step(1_000)
    assert works[0] == works[1]


def test_a_large_range_is_counted_in_slices_while_clients_write(
    store: Any, monkeypatch: Any
) -> None:
    """One call of the node's loop must not count a million keys."""
    monkeypatch.setattr(local, "FEW_CHANGES", 20)
    monkeypatch.setattr(local, "FEW_KEYS", 5)
    run(store, *[put(b"%03d" % number, b"") for number in range(200)])
    old = store.revision
    records = store._state.keys.records
    counted, most = records.added_keys, []

    def counting(*arguments: Any) -> Any:
        most.append(arguments[-1])
        return counted(*arguments)

    monkeypatch.setattr(type(records), "added_keys", lambda _, *arguments: counting(*arguments))
    for number in range(50):
        run(store, put(b"%03d+" % number, b""), delete_range(b"%03d" % (number + 100)))

    def write(calls: int) -> None:
        run(store, put(b"%03d-" % calls, b""), delete_range(b"%03d" % calls))
        # The log also counts ranges, which must not replace the unfinished count.
        run(store, *[range_(b"%02d" % first, b"2", limit=1) for first in range(17)])

    result, calls = read_in_slices(store, range_(b"0", b"2", revision=old, limit=1), write)
    assert result.count == 200
    assert calls >= 100 // 20
    assert max(most) <= 20
    count = len(read_locally(store, range_(b"0", b"3")).rows)
    assert read_in_slices(store, range_(b"0", b"3", limit=1), write).result.count == count


def test_a_page_of_an_old_revision_is_read_in_slices_if_most_keys_are_newer(
    store: Any, monkeypatch: Any
) -> None:
    for limit, value in {"FEW_CHANGES": 3, "FEW_KEYS": 5, "VISITED_AT_ONCE": 10}.items():
        monkeypatch.setattr(local, limit, value)
    run(store, put(b"100", b"old"), put(b"200", b"old"), put(b"300", b"old"))
    old = store.revision
    run(store, *[put(b"%03d+" % number, b"") for number in range(250)])
    run(store, delete_range(b"0", b"2"))
    pages = [range_(b"0", b"9", revision=old, limit=limit) for limit in (0, 2)]
    result, calls = read_in_slices(store, txn((), pages, ()))
    assert calls >= 250 // 20
    for page, expected in zip(result.results, (3, 2), strict=True):
        assert [row[KEY] for row in page.rows] == [b"100", b"200", b"300"][:expected]
        assert (page.more, page.count) == (expected == 2, 3)


@pytest.mark.parametrize("few", [(0, 0), (0, 1_000), (1_000, 0)])
def test_a_page_of_an_old_revision_has_the_count_of_that_revision(
    store: Any, monkeypatch: Any, few: tuple[int, int]
) -> None:
    """The result must be the same whether the engine counts the keys, the later changes, or both in
    slices.
    """
    changes, keys = few
    monkeypatch.setattr(local, "FEW_CHANGES", changes or 1)
    monkeypatch.setattr(local, "FEW_KEYS", keys)
    for number in range(6):
        run_each(store, put(b"%d" % number, b""), put(b"%d" % (number // 2), b"again"))
        run_each(store, delete_range(b"%d" % (number - 2)))
    for revision in range(1, store.revision + 1):
        whole = read_locally(store, range_(b"1", b"5", revision=revision))
        page, _ = read_in_slices(store, range_(b"1", b"5", revision=revision, limit=1))
        assert page.count == len(whole.rows)


def test_a_range_that_is_read_in_pages_at_an_old_revision_is_read_once(
    store: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(local, "FEW_CHANGES", 10)
    run(store, *[put(b"%03d" % number, b"") for number in range(200)])
    records, selected = store._state.keys.records, []
    select_at = records.select_at

    def counting(*arguments: Any) -> OldPage:
        found: OldPage = select_at(*arguments)
        selected.extend(found.records)
        return found

    monkeypatch.setattr(type(records), "select_at", lambda _, *arguments: counting(*arguments))
    revision = 0
    for first in range(0, 200, 10):
        page = range_(b"%03d" % first, b"z", limit=10, revision=revision)
        budget = Meter(1 << 20, 1_000)
        result = read_locally(store, page, budget)
        assert (len(result.rows), result.count) == (10, 200 - first)
        revision = revision or store.revision
        run_each(store, *[put(b"new", b"")] * 6, *[delete_range(b"%03d" % first)] * 6)
    assert len(selected) <= 2 * 200 + 20


def test_a_refused_put_does_not_load_the_value_that_it_would_copy(
    store: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 100)
    run(store, put(b"a", bytes(1_000)))
    keys, loaded = store._state.keys, []
    get = keys.records.get

    def counting(key: bytes) -> Any:
        loaded.append(key)
        return get(key)

    monkeypatch.setattr(keys.records, "get", counting)
    monkeypatch.setattr(keys, "_get", counting)
    assert is_refused(store, *[put(b"a", b"", ignore_value=True)] * 50)
    assert loaded == [b"a"]


def test_an_old_range_in_a_write_does_not_search_the_history_of_new_keys(
    store: Any, monkeypatch: Any
) -> None:
    run(store, put(b"changed", b"old"), put(b"recreated", b"old"))
    revision, records, searched = store.revision, store._state.keys.records, []
    run(
        store,
        delete_range(b"recreated"),
        *[put(k, b"") for k in (b"changed", b"new", b"recreated")],
    )
    get_at = records.get_at

    def counting(_: Any, key: bytes, revision: int) -> Any:
        searched.append(key)
        return get_at(key, revision)

    monkeypatch.setattr(type(records), "get_at", counting)
    assert not is_refused(store, put(b"z", b""), range_(b"a", b"s", revision=revision))
    assert searched == [b"changed", b"recreated"]


def test_a_transaction_pauses_between_the_values_that_it_checks(store: Any) -> None:
    names = [b"%d" % number for number in range(5)]
    run(store, *[put(name, bytes(DELETE_PACE)) for name in names])
    keys = store._state.keys
    keys.meter.begin_slice(1)
    failing = txn((), [put(name, b"", ignore_lease=True) for name in (*names, b"missing")])
    assert len(list(keys.txn(failing))) == len(names)


def test_a_new_key_after_a_delete_needs_no_search_in_the_past(store: Any, monkeypatch: Any) -> None:
    """RocksDB would load the last past version of the preceding key, whatever its size is."""
    records, searches = filled(store)._state.keys.records, []
    monkeypatch.setattr(OverlaidFamily, "last", lambda *arguments: searches.append(arguments))
    run(store, txn((), [delete_range(b"a"), put(b"new", b"")]))
    assert records.has_tombstone(b"a", store.revision)
    assert not records.has_tombstone(b"b", store.revision)
    assert not searches


LARGE = 1 << 20


class Cost(NamedTuple):
    work: float
    pauses_count: int


def cost_of(store: Any, operation: Operation) -> Cost:
    """Returns the work of a read-only request, and the number of its pauses."""
    meter = Meter(work_max=1 << 40, slice_keys=0)
    pauses = len(list(store.begin_read([operation], meter)))
    return Cost((1 << 40) - meter.work_left, pauses)


@pytest.mark.parametrize("later", [[], [b""]], ids=["newest version", "past version"])
@pytest.mark.parametrize("open_store", ["rocksdb"], indirect=True)
def test_an_old_range_is_charged_for_the_values_that_it_skips(
    store: Any, later: list[bytes]
) -> None:
    run(store, put(b"a", b""))
    old = range_(*ALL, revision=store.revision)
    for value in (bytes(LARGE), *later):
        run_each(store, *[put(b"k%02d" % number, value) for number in range(20)])
    work, pauses = cost_of(store, old)
    assert 20 * LARGE < work < 21 * LARGE
    assert pauses > 20 * LARGE // OLD_PAGE_BYTES


def test_an_old_version_of_a_key_is_charged_for_the_newest_one(store: Any) -> None:
    run(store, put(b"a", b""), put(b"a", bytes(LARGE)))
    assert cost_of(store, range_(b"a", revision=store.revision - 1)).work > LARGE


def test_a_missing_key_at_an_old_revision_costs_as_much_as_a_search(store: Any) -> None:
    """RocksDB loads the last past version of the preceding key, whatever its size is."""
    run_each(store, put(b"a", b""), put(b"a", b""))
    old, meter = range_(b"b", revision=store.revision - 1), Meter()
    slice_left = meter.slice_left
    list(store.begin_read([old], meter))
    assert slice_left - meter.slice_left >= SEARCH_PACE
    assert cost_of(store, old).work >= rules.SEARCH_WORK


@pytest.mark.rocksdb
def test_an_old_count_is_charged_for_the_values_that_it_loads_after_a_snapshot(
    open_store: OPEN, tmp_path: Path, monkeypatch: Any
) -> None:
    """The changes in a snapshot do not say whether they have created their key."""
    monkeypatch.setattr(local, "FREE_COUNTS", 0)
    source, store = open_store("source"), open_store(engine="rocksdb")
    run_each(source, put(b"a", b""), *[put(b"k", bytes(LARGE))] * 4, put(b"k", b""))
    run(source, put(b"b", b""), delete_range(b"k"))
    install(source, store, tmp_path / "snapshot")
    records = store._state.keys.records
    assert records.added_keys(b"a", None, (3, 0), store.revision, 1_000) == (1, (4, 0))
    monkeypatch.setattr(local, "FEW_KEYS", 0)
    count = range_(b"a", b"z", revision=2, count_only=True)
    assert cost_of(store, count).work > 8 * LARGE
    assert read_locally(store, count).count == 1
