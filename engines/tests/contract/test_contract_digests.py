"""Digests of stores in every engine: when a store computes a digest, and which state the digest
covers."""

import queue
import random
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import LogRecord
from metastore.engines.tests.engines_under_test import (
    ENGINES,
    OPEN,
    TERM,
    apply_data,
    digest_of,
    every_binding,
    install,
    run,
    run_each,
    run_internal,
    save,
)
from metastore.engines.tests.state_machine import random_entries
from metastore.transport.protocol.schema import (
    Op,
    encode_batch,
    encode_internal,
    encode_request,
    put,
)

CHECK = encode_internal(TERM, [(Op.CHECK,)])


def fill(store: Any, seed: int, count: int = 120) -> None:
    for term, data in random_entries(seed, count):
        apply_data(store, data, term)


def put_entry(index: int, value: bytes = b"v") -> LogRecord:
    return LogRecord(TERM, index, 0, encode_batch([encode_request([put(b"k", value)])]))


@pytest.mark.parametrize("open_store", ["memory"], indirect=True)
@pytest.mark.parametrize("seed", range(2))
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
    run_internal(store, (Op.CHECK,))
    run_each(store, *(put(b"%04d" % place, b"w") for place in range(0, 1000, 7)))
    run(store, (Op.COMPACT, store.revision, True))
    while store.compact_step(100):
        pass
    assert reported.get(timeout=30) == digest_of(other)


def test_the_digest_is_the_same_after_a_restart_and_a_compaction(open_store: OPEN) -> None:
    one, other = open_store("one"), open_store("other")
    for store in (one, other):
        fill(store, 11)
        run(store, (Op.COMPACT, store.revision - 5, False))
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
    apply_data(store, encode_internal(TERM - 1, [(Op.CHECK,)]), TERM)
    run_internal(store, (Op.CHECK,))
    assert reported.get(timeout=30).applied.index == 2
    assert reported.empty()


def test_a_check_entry_without_a_digest_callback_is_ignored(store: Any) -> None:
    run_internal(store, (Op.CHECK,))
    run(store, put(b"k", b"v"))
    assert digest_of(store).applied.index == 3


def test_a_check_entry_is_ignored_while_another_digest_is_computed(store: Any) -> None:
    """Otherwise, a log with many CHECK entries would start a thread for each of them."""
    reported: queue.Queue[Any] = queue.Queue()
    chance = random.Random(5)
    run_each(store, *(put(chance.randbytes(8), b"") for _ in range(3000)))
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
    run_internal(store, (Op.CHECK,))
    open_store("one")  # closes the first store
    assert reported.empty()
