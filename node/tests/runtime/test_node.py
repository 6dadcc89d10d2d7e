"""A real node and its applied state: leases, watches, compaction and the quarantine."""

import gc
import weakref
from collections.abc import Iterator
from pathlib import Path
from queue import Queue
from typing import Any

import pytest

from metastore.node.runtime.system_environment import SystemEnvironment
from metastore.node.settings.sources import load
from metastore.node.tests.driven_node import ManualEnvironment, Runtime
from metastore.node.tests.sole_node import DIRECTORY, Bench
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import (
    Canceled,
    Events,
    Watched,
    WatchRequest,
)
from metastore.transport.protocol.operations import (
    LeaseGrant,
    LeaseTimeToLive,
    Operation,
    QuarantineChange,
)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    bench = Bench(tmp_path)
    yield bench
    bench.loop.end()


def grant(lease: int, ttl_s: int) -> Operation:
    return LeaseGrant(lease, ttl_s)


def test_a_sole_member_registers_only_with_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a recovery, the former members may still run, and would refuse this node."""
    sources = []

    def make_registrar(
        self: ManualEnvironment, _: int, __: object, addresses: Any, *___: Any
    ) -> Any:
        sources.append(addresses)
        return self.bind_sockets()

    monkeypatch.setattr(ManualEnvironment, "make_registrar", make_registrar)
    node = Runtime(load(["--data-dir", str(tmp_path), "--node-id", "1"], {}), tmp_path)
    (addresses,) = sources
    own = addresses()
    node.cluster.leader_search.asked_first = ["tcp://former-member:1"]
    assert addresses() == own


def test_the_keys_of_an_expired_lease_are_deleted_and_a_watch_gets_the_event(bench: Bench) -> None:
    bench.do(grant(7, 10), schema.put(b"k", b"v", lease=7))
    bench.environment.replies.clear()
    bench.send(WatchRequest(3, b"k", b"", 0, 0, 100))
    bench.tick()
    assert bench.keys() == [b"k"]
    bench.environment.now_s += 10.1
    bench.tick()
    assert bench.keys() == []
    kinds = [type(frame) for frame in bench.environment.replies]
    assert kinds == [Watched, Events]


def test_the_time_to_live_follows_the_clock_of_the_node(bench: Bench) -> None:
    bench.do(grant(7, 10))
    bench.environment.now_s += 4
    ((_, _, *times, _),) = [[*row, None] for row in bench.do(LeaseTimeToLive(7, False))]
    assert times[:2] == [6, 10]


def test_a_restarted_node_restores_its_leases_with_their_remaining_time(
    tmp_path: Path,
) -> None:  # F4
    """The leader writes checkpoints of the remaining times, and a node that reads them after a
    restart continues from the last one."""
    first = Bench(tmp_path)
    first.do(grant(7, 100))
    first.environment.now_s += 50
    first.tick()
    saved: Queue[Exception | None] = Queue()
    first.node.store.save_snapshot(saved.put)
    assert saved.get(timeout=30) is None
    first.loop.end()
    again = Bench(tmp_path, is_started=False)
    assert again.node.services.leases.remaining_s(7) == 50
    again.loop.end()


def test_old_revisions_are_compacted_and_then_physically_deleted(bench: Bench) -> None:
    for number in range(40):
        bench.do(schema.put(b"k", b"%d" % number))
    store, before = bench.node.store, bench.node.store.size_bytes
    bench.tick()
    assert store.compacted_revision == store.revision - 10
    bench.run_until(lambda: store.size_bytes < before / 2)


def test_a_quarantined_node_cancels_its_watches_and_refuses_new_ones_until_the_quarantine_is_lifted(
    bench: Bench,
) -> None:
    bench.send(WatchRequest(1, b"k", b"", 0, 0, 10))
    bench.propose(QuarantineChange(1, DIRECTORY, True))
    bench.send(WatchRequest(2, b"k", b"", 0, 0, 10))
    ended = [frame for frame in bench.environment.replies if isinstance(frame, Canceled)]
    assert [frame.request_id for frame in ended] == [1, 2]
    assert all("a new data_dir" in frame.reason for frame in ended)
    bench.propose(QuarantineChange(1, DIRECTORY, False))
    bench.send(WatchRequest(3, b"k", b"", 0, 0, 10))
    assert isinstance(bench.environment.replies[-1], Watched)


def test_the_garbage_collector_leaves_out_the_state_of_an_installed_snapshot(bench: Bench) -> None:
    """The collector would visit every key while all threads wait."""
    gc.unfreeze()
    bench.node.on_installed(bench.node.cluster.members.membership.encode())
    try:
        assert gc.get_freeze_count() > 0
    finally:
        gc.unfreeze()


def test_garbage_is_freed_before_the_remaining_objects_are_excluded_from_collection() -> None:
    class Cycle:
        pass

    gc.disable()
    one: Any = Cycle()
    one.itself = one
    dead = weakref.ref(one)
    del one
    SystemEnvironment().tidy_memory()
    gc.enable()
    gc.unfreeze()
    assert dead() is None
