"""A range read returns the same bytes on both engines, although one does not decode its records."""

from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.reading import ranges
from metastore.engines.reading.ranges import EncodedRecords
from metastore.engines.reading.response_budget import BudgetExceeded, ResponseBudget
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.tests.engines_under_test import run_each
from metastore.transport.protocol.schema import (
    delete_range,
    encode_request,
    encode_results,
    put,
    range_,
    txn,
)

RECORDS = [(b"k%d" % number, b"v" * number, number + 2, number + 2, 1, 0) for number in range(300)]
EVERYTHING = (b"\x00", b"\x00")


def filled(store: Any) -> Any:
    run_each(store, *(put(key, value) for key, value, *_ in RECORDS), delete_range(b"k7"))
    return store


def test_bytes_that_are_not_a_record_never_reach_a_reply() -> None:
    with pytest.raises(StorageDamaged):
        EncodedRecords().add([encode_results(RECORDS[0]), b"something else"])


def test_both_engines_send_the_same_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranges, "SLICE_KEYS", 7)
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
                store.read(encode_request(request), ResponseBudget(1 << 20, 1_000))
                for store in stores
            }
            assert len(replies) == 1
        for store in stores:
            for budget in (ResponseBudget(1 << 20, 298), ResponseBudget(30_000, 1_000)):
                with pytest.raises(BudgetExceeded):
                    store.read(encode_request([range_(*EVERYTHING)]), budget)
    finally:
        for store in stores:
            store.close()
