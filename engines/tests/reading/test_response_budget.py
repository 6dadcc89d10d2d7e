"""Tests the limits of a reply, and that both engines encode it in the same way."""

from pathlib import Path
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines.contract import StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.meter import BudgetExceeded, Meter
from metastore.engines.reading.ranges import EncodedRecords
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.engines_under_test import ALL, run, run_each
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    CompareResult,
    CompareTarget,
    LeaseGrant,
    LeaseTimeToLive,
    ListLeases,
    Operation,
    SortOrder,
    SortTarget,
)
from metastore.transport.protocol.rules import FRAMING_BYTES, SLICE_KEYS
from metastore.transport.protocol.schema import (
    compare,
    delete_range,
    encode_request,
    encode_results,
    filtered_range,
    put,
    range_,
    txn,
)

KEYS = SLICE_KEYS * 2  # so that the last slice is a full one
VALUE = b"v" * 90
KEY_BYTES = 4
BYTES = KEYS * (KEY_BYTES + len(VALUE) + FRAMING_BYTES)


@pytest.fixture
def full(store: Any) -> Any:
    """Keys 0000, 0001 and so on."""
    run(store, *[put(b"%04d" % number, VALUE) for number in range(KEYS)])
    return store


def read(store: Any, budget: Meter | None, *operations: Operation) -> Any:
    return unpack(store.read(encode_request(operations), budget))


@pytest.mark.parametrize("revision", [0, KEYS + 1])
@pytest.mark.parametrize("limit", [0, 1, SLICE_KEYS, SLICE_KEYS + 1, KEYS - 1, KEYS, KEYS + 1])
def test_a_range_within_the_budget_returns_the_same_as_without_a_budget(
    full: Any, limit: int, revision: int
) -> None:
    run_each(full, put(b"0100", b"newer"))
    operation = range_(*ALL, limit=limit, revision=revision)
    budget = Meter(2 * BYTES, 2 * KEYS)
    assert read(full, budget, operation) == read(full, None, operation)


def test_a_reply_over_the_budget_of_bytes_or_keys_is_refused(full: Any) -> None:
    everything = range_(*ALL)
    size = len(full.read(encode_request([everything]), Meter(BYTES, KEYS)))
    assert size < BYTES
    headers = 100  # larger than everything in the reply except the records
    for budget in (Meter(size - headers, KEYS), Meter(BYTES, KEYS - 1)):
        with pytest.raises(BudgetExceeded):
            read(full, budget, everything)


def test_all_operations_of_a_request_share_one_response_budget(full: Any) -> None:
    everything, one = range_(*ALL), range_(b"0001")
    for operations in ([everything, one], [one, everything], [txn([], [everything, one])]):
        with pytest.raises(BudgetExceeded):
            read(full, Meter(BYTES, KEYS), *operations)


@pytest.mark.parametrize("target", [CompareTarget.VERSION, CompareTarget.VALUE])
def test_keys_compared_by_a_transaction_count_towards_the_budget(full: Any, target: int) -> None:
    operand = VALUE if target == CompareTarget.VALUE else 1
    operation = txn([compare(target, CompareResult.EQUAL, b"\0", operand, b"\0")])
    (answer,) = read(full, Meter(BYTES, KEYS), operation)
    assert answer[2] is True
    with pytest.raises(BudgetExceeded):
        read(full, Meter(work_max=KEYS * rules.KEY_WORK), operation, operation)


def test_lists_of_leases_and_of_lease_keys_count_towards_the_budget(full: Any) -> None:
    run(full, LeaseGrant(7, 60), put(b"leased", b"", lease=7))
    for listing in (ListLeases(), LeaseTimeToLive(7, True)):
        assert read(full, Meter(10 * FRAMING_BYTES, 0), listing)
        with pytest.raises(BudgetExceeded):
            read(full, Meter(10 * FRAMING_BYTES, 0), *[listing] * 10)


def test_values_do_not_count_towards_the_budget_of_a_keys_only_range(full: Any) -> None:
    budget = Meter(BYTES - KEYS * len(VALUE), KEYS)
    (answer,) = read(full, budget, range_(*ALL, keys_only=True))
    assert [kv[:2] for kv in answer[2][:2]] == [(b"0000", b""), (b"0001", b"")]
    assert len(answer[2]) == KEYS


def test_all_keys_examined_by_a_sorted_range_count_towards_the_budget(full: Any) -> None:
    newest = filtered_range(
        range_(*ALL, limit=1), sort_order=SortOrder.DESCEND, sort_target=SortTarget.MOD
    )
    (answer,) = read(full, Meter(BYTES, KEYS), newest)
    assert [kv[0] for kv in answer[2]] == [b"%04d" % (KEYS - 1)]
    with pytest.raises(BudgetExceeded):
        read(full, Meter(BYTES, KEYS - 1), newest)


def test_a_log_entry_is_applied_without_a_budget_after_a_refused_read(full: Any) -> None:
    with pytest.raises(BudgetExceeded):
        read(full, Meter(BYTES, 1), range_(*ALL))
    _, answer = run(full, put(b"0000", b""), range_(*ALL))
    assert len(answer[2]) == KEYS


RECORDS = [(b"k%d" % number, b"v" * number, number + 2, number + 2, 1, 0) for number in range(300)]
EVERYTHING = (b"\x00", b"\x00")


def filled(store: Any) -> Any:
    run_each(store, *(put(key, value) for key, value, *_ in RECORDS), delete_range(b"k7"))
    return store


def test_bytes_that_are_not_a_record_never_reach_a_reply() -> None:
    with pytest.raises(StorageDamaged):
        EncodedRecords([encode_results(RECORDS[0]), b"something else"])


@pytest.mark.rocksdb
def test_both_engines_send_the_same_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "SLICE_KEYS", 7)
    stores = [
        filled(MemoryStore(tmp_path / "memory", node_id=1)),
        filled(RocksStore(tmp_path / "rocksdb", node_id=1)),
    ]
    try:
        for request in (
            [range_(*EVERYTHING)],
            [range_(*EVERYTHING, limit=14), range_(b"k1"), range_(b"k2", b"k3", limit=1)],
            [range_(*EVERYTHING, keys_only=True, limit=5)],
            [range_(b"x", b"y"), range_(b"y", b"x")],
            [txn([], [range_(b"k1", b"k2")])],
        ):
            replies = {
                store.read(encode_request(request), Meter(1 << 20, 1_000)) for store in stores
            }
            assert len(replies) == 1
        for store in stores:
            for budget in (Meter(1 << 20, 298), Meter(30_000, 1_000)):
                with pytest.raises(BudgetExceeded):
                    store.read(encode_request([range_(*EVERYTHING)]), budget)
    finally:
        for store in stores:
            store.close()


@pytest.mark.parametrize("limit", [1, SLICE_KEYS, SLICE_KEYS + 1])
def test_the_key_after_the_limit_does_not_count_towards_the_budget(full: Any, limit: int) -> None:
    operation = range_(*ALL, limit=limit)
    assert read(full, Meter(BYTES, limit), operation) == read(full, None, operation)
    with pytest.raises(BudgetExceeded):
        read(full, Meter(BYTES, limit - 1), operation)
