"""A watch receives every event once, in order and in complete revisions, or the error that events
were compacted.

The test compares random histories, watches, credits, pauses, reconnections and snapshots with a
simple model of the key space.
"""

import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import pytest

from metastore.engines.memory.store import MemoryStore
from metastore.engines.mvcc import key_space as mvcc
from metastore.engines.records import MOD
from metastore.engines.watches import frames as watch_frames
from metastore.engines.watches.watched_ranges import is_in_range
from metastore.node.services import watch_service
from metastore.node.tests.watchers import PROGRESS_TICKS, Bench, commit, install
from metastore.transport.protocol.envelope import (
    Cancel,
    Canceled,
    Credit,
    Events,
    Watched,
    WatchEvent,
    WatchFlag,
    WatchRequest,
    decode_event_list,
)
from metastore.transport.protocol.operations import Compact, Operation, Put, Txn
from metastore.transport.protocol.schema import delete_range, put, txn

KEYS = [b"a", b"b", b"c", b"d"]
RANGES = [(b"a", b""), (b"c", b""), (b"\0", b"\0"), (b"b", b"d"), (b"b", b"\0"), (b"e", b"f")]
STEPS = 300
VIEWERS_MAX = 12
ENOUGH = 1_000


class Model:
    """All events by revision, computed without the store."""

    def __init__(self) -> None:
        self.live: dict[bytes, Any] = {}
        self.revisions: dict[int, list[WatchEvent]] = {}
        self.revision = 1
        self.compacted = 0

    def apply(self, operation: Operation) -> None:
        events: list[WatchEvent] = []
        nested = operation.success if type(operation) is Txn else [operation]
        for one in nested:
            self._apply(one, events)
        if events:
            self.revision += 1
            self.revisions[self.revision] = events

    def _apply(self, operation: Operation, events: list[WatchEvent]) -> None:
        revision = self.revision + 1
        if type(operation) is Put:
            key, value = operation.key, operation.value
            old = self.live.get(key)
            create, version = (old[2], old[4] + 1) if old else (revision, 1)
            self.live[key] = (key, value, create, revision, version, 0)
            events.append((self.live[key], old))
            return
        key, range_end = operation.key, operation.range_end
        for found in sorted(it for it in self.live if is_in_range(it, (key, range_end))):
            events.append(((found, b"", 0, revision, 0, 0), self.live.pop(found)))

    def seen(self, revision: int, viewer: Viewer) -> list[WatchEvent]:
        seen: list[WatchEvent] = []
        for record, old in self.revisions.get(revision, ()):
            filtered = WatchFlag.NO_PUT if record[4] else WatchFlag.NO_DELETE
            is_inside = is_in_range(record[0], (viewer.key, viewer.range_end))
            if is_inside and not viewer.flags & filtered:
                seen.append((record, old if viewer.flags & WatchFlag.PREV_KV else None))
        return seen


@dataclass(eq=False)
class Viewer:
    """A client with one watch that tracks what it must receive."""

    identity: bytes
    key: bytes
    range_end: bytes
    flags: int
    next_revision: int
    credit: int
    number: int = 1
    is_confirmed: bool = False
    fragments: list[WatchEvent] = field(default_factory=list)

    def reconnect(self, identity: bytes, credit: int) -> bytes:
        """Returns the frame with which the client resumes its watch on a new connection."""
        self.identity, self.credit, self.number = identity, credit, self.number + 1
        self.is_confirmed = False
        self.fragments = []
        return WatchRequest(
            self.number, self.key, self.range_end, self.next_revision, self.flags, credit
        ).encode()


class World:
    def __init__(self, seed: int, directory: Path) -> None:
        self.rng = random.Random(seed)
        self.directory = directory
        self.bench = Bench(directory / "store")
        self.wire = self.bench.wire
        self.model = Model()
        self.viewers: list[Viewer] = []
        self.clients = 0
        self.events_seen = self.fragments_seen = self.canceled = 0

    def operation(self) -> Operation:
        rng = self.rng
        key = rng.choice(KEYS)
        value = bytes(rng.choice((0, 10, 150)))
        match rng.randrange(6):
            case 0:
                return delete_range(key)
            case 1:
                return delete_range(*rng.choice(RANGES))
            case 2:
                keys = rng.sample(KEYS, rng.randint(1, 4))
                return txn(
                    [],
                    [put(it, value) if rng.random() < 0.7 else delete_range(it) for it in keys],
                )
        return put(key, value)

    def step(self) -> None:
        rng, watching_ = self.rng, self.bench.watching
        match rng.randrange(16):
            case 0 | 1 if len(self.viewers) < VIEWERS_MAX:
                self.begin()
            case 2 if self.viewers:
                self.reconnect(rng.choice(self.viewers))
            case 3 | 4 if self.viewers:
                self.give_credit(rng.choice(self.viewers), rng.randint(1, 3))
            case 5 if self.viewers:
                self.wire.slow ^= {rng.choice(self.viewers).identity}
            case 6:
                watching_.tick()
            case 7 | 8:
                watching_.flush()
            case 9 if self.model.revision > self.model.compacted + 1 and rng.random() < 0.15:
                self.model.compacted = rng.randint(self.model.compacted + 1, self.model.revision)
                is_physical = rng.random() < 0.5
                self.bench.commit(Compact(self.model.compacted, is_physical))
            case 11:
                self.bench.store.compact_step(2)
            case 10 if rng.random() < 0.15:
                self.install_from_one_ahead()
            case _:
                operation = self.operation()
                self.model.apply(operation)
                self.bench.commit(operation)
        self.check_arrivals()

    def begin(self) -> None:
        rng = self.rng
        self.clients += 1
        start = rng.choice((0, rng.randint(1, self.model.revision + 5)))
        flags = rng.choice((0, 1, 2, 4, 6))
        key, range_end = rng.choice(RANGES)
        viewer = Viewer(b"%d" % self.clients, key, range_end, flags, start, 0)
        self.viewers.append(viewer)
        self.open(viewer, viewer.identity)

    def open(self, viewer: Viewer, identity: bytes) -> None:
        frame = viewer.reconnect(identity, self.rng.choice((0, 1, 3, 30)))
        if not viewer.next_revision:
            viewer.next_revision = self.model.revision + 1
        self.bench.ask(frame, identity)

    def reconnect(self, viewer: Viewer) -> None:
        """Drops all frames in transit. The old connection is closed, or remains open without its
        watch.
        """
        self.wire.take(viewer.identity)
        self.clients += 1
        if self.rng.random() < 0.5:
            self.wire.gone.add(viewer.identity)
            self.wire.slow.discard(viewer.identity)
        elif viewer.identity not in self.wire.slow:
            self.bench.ask(Cancel(viewer.number).encode(), viewer.identity)
            self.wire.take(viewer.identity)
        self.open(viewer, b"%d" % self.clients)

    def give_credit(self, viewer: Viewer, count: int) -> None:
        viewer.credit += count
        self.bench.ask(Credit(viewer.number, count).encode(), viewer.identity)

    def install_from_one_ahead(self) -> None:
        """Installs a snapshot of another replica that has applied more entries."""
        directory = self.directory / f"ahead-{self.model.revision}-{self.clients}"
        ahead = MemoryStore(directory, node_id=2)
        install(self.bench.store, ahead, directory / "down")
        for _ in range(self.rng.randint(0, 8)):
            operation = self.operation()
            self.model.apply(operation)
            commit(ahead, operation)
        install(ahead, self.bench.store, directory / "up")
        ahead.close()
        self.bench.watching.publish()

    def check_arrivals(self) -> None:
        for viewer in list(self.viewers):
            for frame in self.wire.take(viewer.identity):
                self.check_frame(viewer, cast(Any, frame))

    def check_frame(self, viewer: Viewer, frame: Watched | Events | Canceled) -> None:
        assert frame.request_id == viewer.number
        if isinstance(frame, Watched):
            assert not viewer.is_confirmed
            viewer.is_confirmed = True
            return
        assert viewer.is_confirmed
        if isinstance(frame, Canceled):
            assert frame.reason == ""
            assert viewer.next_revision < frame.compact_revision <= self.model.compacted
            self.viewers.remove(viewer)
            self.canceled += 1
            return
        events = decode_event_list(frame.events)
        if frame.events:
            assert viewer.credit > 0
            viewer.credit -= 1
            self.events_seen += len(events)
        whole = [*viewer.fragments, *events]
        expected: list[WatchEvent] = []
        for revision in range(viewer.next_revision, frame.revision + 1):
            expected += self.model.seen(revision, viewer)
        if frame.is_fragment or (viewer.fragments and not frame.events):
            next_ = max(viewer.next_revision, frame.revision + 1)
            parts = expected + self.model.seen(next_, viewer)
            assert same(whole, parts[: len(whole)], self.model.compacted)
            self.fragments_seen += frame.is_fragment
            viewer.fragments = whole
            return
        assert same(whole, expected, self.model.compacted)
        viewer.fragments = []
        viewer.next_revision = max(viewer.next_revision, frame.revision + 1)

    def finish(self) -> None:
        """Checks that all clients receive all events when they have enough room and credit."""
        self.wire.slow.clear()
        for viewer in list(self.viewers):
            self.give_credit(viewer, ENOUGH)
        self.bench.tick(PROGRESS_TICKS)
        self.bench.flush()
        self.check_arrivals()
        for viewer in self.viewers:
            self.bench.ask_progress(viewer.number, viewer.identity)
        self.check_arrivals()
        for viewer in self.viewers:
            assert viewer.next_revision > self.model.revision
            assert not viewer.fragments
        self.bench.store.close()


def same(left: list[WatchEvent], right: list[WatchEvent], compacted: int) -> bool:
    """Returns whether the events are equal, except for previous versions that were compacted."""
    return len(left) == len(right) and all(
        ours == theirs or (ours[0] == theirs[0] and ours[1] is None and ours[0][MOD] <= compacted)
        for ours, theirs in zip(left, right, strict=True)
    )


@pytest.mark.extended
@pytest.mark.parametrize("first_seed", range(0, 40, 10))
def test_every_watch_receives_each_event_once_or_is_canceled_by_a_compaction(
    first_seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_frames, "FRAME_BYTES", 400)
    monkeypatch.setattr(watch_service, "FLUSH_EVENTS_MAX", 20)
    monkeypatch.setattr(watch_service, "SLICE_EVENTS_MAX", (1, 2, 5, 5)[first_seed // 10])
    monkeypatch.setattr(mvcc, "EVENTS_MAX", first_seed // 10)
    monkeypatch.setattr(watch_service, "SEND_FRAMES_MAX", 6)
    worlds = [World(seed, tmp_path / str(seed)) for seed in range(first_seed, first_seed + 10)]
    for world in worlds:
        for _ in range(STEPS):
            world.step()
        world.finish()
    # Otherwise the test would prove nothing.
    assert sum(world.events_seen for world in worlds) > 1_000
    assert sum(world.fragments_seen for world in worlds) > 10
    assert sum(world.canceled for world in worlds) > 10
