"""No request leaves an invalid state, or causes unlimited work, on any engine."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord
from metastore.engines.disk.files import Files
from metastore.engines.leases import leased_keys
from metastore.engines.memory.store import load_state
from metastore.engines.mvcc import key_space as mvcc
from metastore.engines.records import Sliced
from metastore.engines.tests.engines_under_test import ALL, TERM, export, read, run, save
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    Add,
    Cancel,
    Claim,
    CompareResult,
    CompareTarget,
    Ending,
    Enqueue,
    ExtendedPut,
    Flag,
    Hit,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    Settle,
)
from metastore.transport.protocol.queue_keys import BODIES, TAKEN, ready_key
from metastore.transport.protocol.results import Code, StoreOk
from metastore.transport.protocol.schema import compare, delete_range, put, range_, txn

PLACE = ready_key(b"0" * 20, 0)
LARGE_KEY = b"q/" + TAKEN + PLACE


@pytest.mark.parametrize("changes", ["put put", "put delete", "delete put", "put delete put"])
def test_a_second_change_of_a_key_supersedes_the_first_in_a_new_revision(
    store: Any, changes: str, tmp_path: Path
) -> None:
    keys: mvcc.KeySpace = store._state.keys

    def faulty_operation(_: Operation) -> Sliced[StoreOk]:
        revision = keys.revision + 1
        for number, change in enumerate(changes.split()):
            if change == "put":
                keys.put_at(put(b"key", b"%d" % number), revision)
            else:
                yield from keys.delete_range_at(delete_range(b"key"), revision)
        return StoreOk(keys.revision)

    before = run(store, put(b"key", b"old"))[0][1]
    store._state._table[Add] = faulty_operation
    run(store, Add(b"key", 1, 0))
    count = len(changes.split())
    assert (store.revision, store.repeated_changes) == (before + count, count - 1)
    expected = [(b"key", b"%d" % (count - 1))] if changes.endswith("put") else []
    assert items_of(store) == expected
    loaded = load_state(export(store, save(store), tmp_path / "snapshot"), Files())
    assert [record[:2] for record in loaded.records.select(b"", None, 0)] == expected


@pytest.mark.parametrize(
    "operation",
    [
        txn([compare(CompareTarget.VERSION, CompareResult.GREATER, LARGE_KEY, 0)]),
        txn([compare(CompareTarget.VERSION, CompareResult.EQUAL, b"q/", 0, b"r")]),
        txn([], [put(LARGE_KEY, b"", ignore_value=True), put(b"x", b"", lease=404)]),
        Add(LARGE_KEY, 1, 0),
        ExtendedPut(LARGE_KEY, b"", 0, Flag.IF_ABSENT, 0),
        Hit(b"q/", TAKEN + PLACE, 0, 1, None, 1, 0),
        Settle(b"q/", PLACE, 404, 1, Ending.DONE, 0, b""),
        range_(LARGE_KEY, count_only=True),
        range_(b"q/", b"r", count_only=True),
        range_(b"q/", b"r", limit=1, no_count=True),
    ],
    ids=lambda operation: type(operation).__name__,
)
def test_a_request_cannot_read_a_large_value_again_and_again(
    store: Any, operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "WORK_MAX", 2_500_000)
    run(store, put(b"q/a", b""), put(LARGE_KEY, bytes(1_000_000)))
    *results, last = run(store, *[operation] * 5, put(b"plain", b""))
    is_refused = [Reason.READS_TOO_MUCH.name in str(result[1]) for result in results]
    assert is_refused[:2] + is_refused[3:] == [False] * 2 + [True] * 2
    assert last[0] == Code.OK
    assert Reason.READS_TOO_MUCH.name not in str(run(store, operation))


def test_a_sequence_skips_a_limited_number_of_taken_names(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "WORK_MAX", 25 * rules.TAKEN_NAME_WORK)
    first = (store.revision + 2) * 10_000
    run(store, txn([], [put(b"q/bodies/%020d" % (first + n), b"") for n in range(100)]))
    assert run(store, Enqueue(b"q/", b"", 0, 0, 0, 0))[0][0] == Code.INVALID_ARGUMENT


@pytest.mark.parametrize("is_txn", [False, True])
def test_many_small_operations_are_applied_in_slices(store: Any, is_txn: bool) -> None:
    puts: list[Operation] = [put(b"%d" % number, b"") for number in range(100)]
    request = schema.encode_request([txn([], puts)] if is_txn else puts)
    entry = LogRecord(TERM, 1, 0, schema.encode_batch([request]))
    assert len(list(store.apply_in_slices([entry], 2))) >= 4
    assert store.key_count == 100


def test_a_lease_with_many_keys_behaves_like_a_small_one(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leased_keys, "LISTED_KEYS_MAX", 3)
    run(store, LeaseGrant(7, 60), *(put(bytes([key]), b"", lease=7) for key in b"hgfedcba"))
    save(store)
    run(store, put(b"c", b""), delete_range(b"b", b"f"), put(b"z", b"", lease=7))
    assert read(store, LeaseTimeToLive(7, True))[-1] == (b"a", b"f", b"g", b"h", b"z")
    run(store, LeaseRevoke(7))
    assert read(store, range_(*ALL, count_only=True))[-1] == 0


SPANS = [range_(b"k/", b"l%d" % number) for number in range(30)]
KEYS = [b"k/%02d" % number for number in range(30)]


@pytest.mark.parametrize(
    ("existing", "steps"),
    [
        pytest.param([], [*map(delete_range, KEYS), *SPANS], id="ranges over gaps"),
        pytest.param(
            [],
            [*(put(key, b"") for key in KEYS), *[range_(b"k/", b"l", count_only=True)] * 30],
            id="counts of own puts",
        ),
    ],
)
def test_the_reads_of_a_transaction_are_charged_with_its_own_writes(
    store: Any, existing: list[bytes], steps: list[Operation], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "WORK_MAX", 33 * rules.SEARCH_WORK)
    run(store, *(put(key, b"") for key in [b"other", *existing]))
    revision = store.revision
    assert Reason.READS_TOO_MUCH.name in run(store, txn([], steps))[0][1]
    assert store.revision == revision
    assert run(store, txn([], SPANS))[0][0] == Code.OK


def test_an_old_range_in_a_write_is_charged_for_the_later_changes(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = range_(b"a", b"b", revision=store.revision)
    run(store, *(put(key, b"") for key in KEYS))
    entry = LogRecord(TERM, 2, 0, schema.encode_batch([schema.encode_request([old])]))
    assert list(store.apply_in_slices([entry], 1))
    monkeypatch.setattr(rules, "WORK_MAX", rules.SEARCH_WORK + 20 * rules.KEY_WORK)
    assert Reason.READS_TOO_MUCH.name in run(store, old)[0]


def test_a_delete_of_long_keys_has_shorter_slices(store: Any) -> None:
    run(store, *(put((b"%d" % number).ljust(rules.KEY_BYTES_MAX), b"") for number in range(40)))
    entry = LogRecord(
        TERM, 2, 0, schema.encode_batch([schema.encode_request([delete_range(*ALL)])])
    )
    assert len(list(store.apply_in_slices([entry], 50))) >= 2


CREATORS: dict[str, Callable[[bytes], Operation]] = {
    "put": lambda key: put(key, b""),
    "put with a flag": lambda key: put(key, b"", prev_kv=True),
    "transaction": lambda key: txn([], [put(b"a", b""), txn([], [put(key, b"")])]),
    "add": lambda key: Add(key, 1, 0),
    "lock": lambda key: ExtendedPut(key, b"", 0, Flag.EXEMPT, 0),
    "put with a TTL": lambda key: ExtendedPut(key, b"", 0, 0, 60),
    "sequence": lambda key: ExtendedPut(key[:-20], b"", 0, Flag.SEQUENTIAL, 0),
}


@pytest.mark.parametrize("name", CREATORS)
def test_no_operation_creates_a_key_above_the_limit(store: Any, name: str) -> None:
    longest, revision = b"k" * rules.KEY_BYTES_MAX, store.revision
    assert Reason.KEY_TOO_LONG.name in run(store, CREATORS[name](longest + b"k"))[0]
    assert store.revision == revision
    assert run(store, CREATORS[name](longest))[0][0] == Code.OK
    assert max(len(key) for key, _ in items_of(store)) == rules.KEY_BYTES_MAX


def test_the_name_of_a_queue_leaves_room_for_its_claims(store: Any) -> None:
    longest = b"q" * (rules.KEY_BYTES_MAX - len(TAKEN + PLACE))
    queue = longest + b"q"
    run(store, put(queue + PLACE, b"0"), put(queue + BODIES + b"0" * 20, b""))
    revision, settle = store.revision, Settle(queue, PLACE, 0, 1, Ending.DONE, 0, b"")
    for operation in (
        Enqueue(queue, b"", 0, 0, 0, 0),
        Claim(queue, 1, 0, None),
        settle,
        Cancel(queue, b""),
    ):
        assert Reason.KEY_TOO_LONG.name in run(store, operation)[0]
    assert store.revision == revision
    run(store, Enqueue(longest, b"", 0, 0, 0, 0), Claim(longest, 1, 0, None))
    assert max(len(key) for key, _ in items_of(store)) == rules.KEY_BYTES_MAX


def test_the_longest_keys_of_a_rate_limit_are_within_the_limit(store: Any) -> None:
    prefix, name = b"p" * rules.HIT_PREFIX_BYTES_MAX, b"n" * rules.HIT_NAME_BYTES_MAX
    run(store, Hit(prefix, name, 1, 1000, None, 9, 0))
    assert max(len(key) for key, _ in items_of(store)) <= rules.KEY_BYTES_MAX


def test_reads_and_deletes_accept_keys_above_the_limit(store: Any) -> None:
    key = b"k" * (rules.KEY_BYTES_MAX + 1)
    absent = compare(CompareTarget.VERSION, CompareResult.EQUAL, key, 0)
    steps = [range_(key), range_(b"a", key), delete_range(key), delete_range(b"a", key)]
    assert {result[0] for result in run(store, *steps, txn([absent], steps))} == {Code.OK}
