"""A delete is carried out in slices, and nothing shows a part of it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord, StorageFailed
from metastore.engines.records import at_once
from metastore.engines.tests.engines_under_test import (
    ALL,
    OPEN,
    TERM,
    digest_of,
    hash_of,
    install,
    run,
    save,
)
from metastore.engines.tests.state_machine import random_entries
from metastore.transport.protocol.operations import (
    Compact,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    Operation,
    SessionHeader,
    SessionOpen,
)
from metastore.transport.protocol.schema import (
    delete_range,
    encode_batch,
    encode_internal,
    encode_request,
    put,
    range_,
    txn,
)

KEYS = [b"k%d" % number for number in range(6)]
DELETE = delete_range(b"k", b"l")


def batch(*requests: Sequence[Operation]) -> bytes:
    return encode_batch([encode_request(request) for request in requests])


# The entries of one group. Each group deletes all of KEYS, one key per slice.
GROUPS = {
    "range": [batch([delete_range(b"k", b"l", prev_kv=True)])],
    "transaction": [batch([txn((), [put(b"a", b"2"), txn((), [DELETE]), range_(*ALL)])])],
    "single keys": [batch(*([delete_range(key)] for key in KEYS))],
    "revocation": [batch([LeaseRevoke(7)])],
    "expiry": [encode_internal(TERM, [LeaseExpire(7, 1)])],
    "after other changes of the same keys": [
        batch([LeaseGrant(8, 60), put(b"k0", b"2", lease=8), put(b"k", b"new", lease=8)]),
        batch([delete_range(b"k1"), put(b"k1", b"again"), put(b"gone", b"back", lease=7)]),
        batch([Compact(14, True)], [SessionOpen(1)], [SessionHeader(1, 1, 0), DELETE]),
    ],
}


def filled(store: Any) -> Any:
    leased = [put(key, b"1", lease=7) for key in KEYS]
    others = [put(b"a", b"1"), put(b"gone", b"1"), delete_range(b"gone")]
    run(store, LeaseGrant(7, 60), *leased, *others)
    save(store)
    return store


def entries_of(name: str) -> list[LogRecord]:
    return [LogRecord(TERM, index, 0, data) for index, data in enumerate(GROUPS[name], 2)]


def numbers(store: Any) -> Any:
    return store.revision, store.key_count, store.size_bytes, store.live_bytes


def everything(store: Any) -> Any:
    history = list(store.history(max(1, store.compacted_revision), store.revision + 99))
    leased = list(store._state.leases.keys_of(7))
    return store.applied, numbers(store), items_of(store), history, leased, hash_of(store)


@pytest.mark.parametrize("name", GROUPS)
def test_nothing_shows_a_part_of_a_delete(store: Any, name: str) -> None:
    filled(store).collect_events(True)
    before, history = numbers(store), list(store.history(10, store.revision))
    pauses = 0
    for _ in store.apply_in_slices(entries_of(name), 1):
        pauses += 1
        assert (store.is_applying, numbers(store), store.take_events()) == (
            True,
            before,
            ((), None),
        )
        assert [event[0] for event in store.history(10, store.revision)] == [history[0][0]]
        assert store.compact_step(100)
        for use in (
            lambda: store.read(encode_request([range_(*ALL)])),
            lambda: hash_of(store),
            lambda: save(store),
            lambda: digest_of(store),
        ):
            with pytest.raises(StorageFailed, match="in the middle of a delete"):
                use()
    assert pauses >= len(KEYS)
    assert not set(KEYS) & dict(items_of(store)).keys()


@pytest.mark.parametrize("name", GROUPS)
def test_a_restart_in_the_middle_of_a_delete_leaves_no_part_of_it(
    open_store: OPEN, name: str
) -> None:
    whole, store = filled(open_store("whole")), filled(open_store())
    before, entries = everything(store), entries_of(name)
    for pauses in range(1, len(KEYS) + 1):
        slices = store.apply_in_slices(entries, 1)
        for _ in range(pauses):
            next(slices)
        store = open_store()
        assert everything(store) == before
    assert at_once(store.apply_in_slices(entries, 1)) == whole.apply(entries)
    assert everything(store) == everything(whole)
    save(store)
    assert digest_of(open_store()) == digest_of(whole)


def test_a_snapshot_that_began_before_a_delete_contains_no_part_of_it(
    open_store: OPEN, tmp_path: Path
) -> None:
    store, target = filled(open_store()), open_store("target")
    before, meta = everything(store), store.latest_snapshot()
    slices = store.apply_in_slices(entries_of("revocation"), 1)
    next(slices)
    received = tmp_path / "received"
    received.write_bytes(store.export_snapshot(meta).read_bytes())
    target.install_snapshot(meta, received)
    assert everything(target) == before
    at_once(slices)
    install(store, target, received)
    assert everything(target) == everything(store)


def test_large_values_make_a_slice_shorter(store: Any) -> None:
    run(store, *(put(b"k%03d" % number, bytes(4_096)) for number in range(300)))
    assert len(list(store.apply_in_slices(entries_of("range"), 200))) == 2


@pytest.mark.parametrize("seed", range(3))
def test_the_size_of_the_slices_changes_no_reply_and_no_state(open_store: OPEN, seed: int) -> None:
    whole, store = open_store("whole"), open_store()
    for index, (term, data) in enumerate(random_entries(seed, 200), 1):
        entries = [LogRecord(term, index, 0, data)]
        assert at_once(store.apply_in_slices(entries, 1)) == whole.apply(entries)
    assert digest_of(store) == digest_of(whole)
