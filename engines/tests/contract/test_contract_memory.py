"""No request in the log needs much memory."""

from typing import Any

import pytest

from metastore.engines import store as stores
from metastore.engines.contract import LogRecord
from metastore.engines.records import at_once
from metastore.engines.tests.engines_under_test import ALL, TERM, run
from metastore.transport.protocol import rules
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    ExtendedPut,
    Flag,
    LeaseGrant,
    LeaseTimeToLive,
    Operation,
    SessionOpen,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import (
    delete_range,
    encode_batch,
    encode_request,
    put,
    range_,
    txn,
)

LARGE = bytes(1_000)
KEYS = (b"k1", b"k2", b"k3")
MARK = put(b"mark", b"")


@pytest.fixture(autouse=True)
def _room_for_two_of_three_values(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "READ_BYTES_MAX", 2_500)
    monkeypatch.setattr(stores, "PILED_UP_BYTES_MAX", 2_100)
    run(store, LeaseGrant(7, 60), SessionOpen(9), put(b"a", b""))
    run(store, *(put(key, LARGE) for key in KEYS), put(b"z" + LARGE, b"", lease=7))


def batch(*requests: list[Operation]) -> bytes:
    return encode_batch([encode_request(request) for request in requests])


TOO_MUCH = {
    "ranges": [range_(b"k1")] * 3,
    "old ranges": [range_(b"k1", b"l", revision=3)] * 3,
    "new value": [put(b"new", LARGE), *[range_(b"new")] * 3],
    "previous values": [put(key, b"", prev_kv=True) for key in KEYS],
    "kept values": [put(key, b"", ignore_value=True) for key in KEYS],
    "extended puts": [ExtendedPut(key, b"", 0, Flag.PREV_KV, 0) for key in KEYS],
    "deletes": [delete_range(key, prev_kv=True) for key in KEYS],
    "values behind a deleted key": [delete_range(b"a"), *[range_(*ALL, limit=1)] * 3],
}


@pytest.mark.parametrize(
    "operations",
    [*TOO_MUCH.values(), [LeaseTimeToLive(7, True)] * 3],
    ids=[*TOO_MUCH, "keys of a lease"],
)
def test_only_the_operation_that_reads_too_much_is_refused(
    store: Any, operations: list[Operation]
) -> None:
    *done, refused, marked = run(store, *operations, MARK)
    assert {result[0] for result in done} == {Code.OK}
    assert refused[0] == Code.INVALID_ARGUMENT
    assert marked[1] == done[-1][1] + 1


@pytest.mark.parametrize("name", TOO_MUCH)
def test_a_transaction_that_reads_too_much_writes_nothing(store: Any, name: str) -> None:
    before = store.revision
    first, *others = TOO_MUCH[name]
    ((_, message),) = run(store, txn((), [MARK, first, txn((), others)]))
    assert Reason.READS_TOO_MUCH.name in message
    assert store.revision == before


def test_keys_that_a_transaction_has_deleted_cost_its_ranges_nothing(store: Any) -> None:
    assert run(store, txn((), [delete_range(b"k", b"l"), range_(*ALL)]))[0][0] == Code.OK


def test_a_group_of_entries_ends_when_it_has_read_much(store: Any) -> None:
    entries = [LogRecord(TERM, index, 0, batch([MARK, range_(b"k1")])) for index in range(3, 13)]
    assert len(at_once(store.apply_in_slices(entries, 100))) == 3
    assert store.last_applied == 5
    assert len(store.apply(entries[3:])) == 7


def test_replaced_values_make_a_slice_shorter(store: Any) -> None:
    run(store, put(b"a", bytes(100_000)))
    assert list(store.apply_in_slices([LogRecord(TERM, 4, 0, batch([put(b"a", b"")]))], 2))


@pytest.mark.parametrize("is_transaction", [False, True])
def test_replaced_values_do_not_pile_up_in_memory(store: Any, is_transaction: bool) -> None:
    store.collect_events(True)
    puts = [put(key, b"") for key in KEYS]
    entry = LogRecord(TERM, 3, 0, batch([txn((), puts)] if is_transaction else puts))
    assert list(store.apply_in_slices([entry], 0))
    events, unreported = store.take_events()
    assert ([record[0] for record, _ in events], unreported) == ([b"k3"], (b"k1", b"k2"))
