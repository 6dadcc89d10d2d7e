"""A state that was replaced by a snapshot is freed immediately, but in small steps."""

import gc
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.memory import records as records_module
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.memory.store import MemoryStore
from metastore.engines.tests.engines_under_test import OPEN, install, run
from metastore.engines.tests.record_changes import put as put_record
from metastore.transport.protocol.schema import put

DEADLINE_S = 30.0


@pytest.fixture
def no_collector() -> Iterator[None]:
    """Disables the cyclic garbage collector. A node excludes its state from this collector."""
    gc.disable()
    yield
    gc.enable()


def wait_until_done(store: MemoryStore) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while store._work.count("dissolver"):
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.mark.usefixtures("no_collector")
def test_a_replaced_state_is_freed_without_the_garbage_collector(
    open_store: OPEN, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target")
    run(source, put(b"new", b""))
    gone = weakref.ref(target._state)
    install(source, target, tmp_path / "received")
    assert gone() is None


def replaced(tmp_path: Path) -> tuple[MemoryStore, MemoryStore, MemoryRecords]:
    """Returns a store that sends a snapshot, a store that receives it, and the records of the
    second store. The snapshot will replace these records."""
    source = MemoryStore(tmp_path / "source", node_id=1)
    target = MemoryStore(tmp_path / "target", node_id=2)
    run(source, put(b"new", b""))
    run(source, put(b"newer", b""))
    run(target, *(put(b"k%d" % number, b"") for number in range(5)))
    return source, target, target._records


def test_replaced_records_are_kept_until_a_running_hash_is_finished(tmp_path: Path) -> None:
    source, target, before = replaced(tmp_path)
    may_end, has_ended = threading.Event(), threading.Event()
    target._start("hasher", lambda: may_end.wait(DEADLINE_S), lambda _: has_ended.set())
    install(source, target, tmp_path / "received")
    wait_until_done(target)
    assert len(before) == 5
    may_end.set()
    assert has_ended.wait(DEADLINE_S)
    assert len(before) == 0


def test_a_store_that_closes_does_not_wait_for_work_on_a_replaced_state(tmp_path: Path) -> None:
    source, target, before = replaced(tmp_path)
    target._state.keys.compaction_pauses += 1
    install(source, target, tmp_path / "received")
    target.close()
    assert len(before) == 5


class Clock:
    """Replaces the module `time`, with a different sleep function."""

    def __init__(self, sleep: Any) -> None:
        self.sleep = sleep


def test_replaced_records_are_freed_in_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeing a million records at once would block every thread for longer than a heartbeat
    interval."""
    records, left = MemoryRecords(), list[int]()
    for number in range(10):
        put_record(records, b"k%d" % number, number + 2)
    monkeypatch.setattr(records_module, "DISSOLVED_AT_ONCE", 4)
    monkeypatch.setattr(records_module, "time", Clock(lambda _: left.append(len(records))))
    records.dissolve()
    assert left == [6, 2, 0]
    assert list(records.changes(0, 99)) == records.select(b"", None, 0) == []
