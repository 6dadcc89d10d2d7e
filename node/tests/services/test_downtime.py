"""A sole node counts the time in which it was stopped against leases, and never counts too much."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration.support.store_contents import items_of
from metastore.base import system
from metastore.base.decoding import unpack
from metastore.client import ops
from metastore.node.raft.model import RaftRole
from metastore.node.runtime.system_environment import SystemEnvironment
from metastore.node.tests.driven_node import Runtime, ask
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.auth_ops import UserHeader
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import (
    LeaseKeepAlive,
    LeaseStamp,
    SharedLeaseGrant,
    Stamp,
)

HOUR_S = 3600
KEY = ops.put("key", "v", ttl_s=60)
LOCK = (SharedLeaseGrant(7, 10), schema.put(b"lock", b"v", lease=7))
KEEP_ALIVE = LeaseKeepAlive(7)
both_engines = pytest.mark.parametrize("machine", ["memory", "rocksdb"], indirect=True)


class Machine:
    """Runs one node after the other on the same data."""

    def __init__(self, folder: Path, *flags: str) -> None:
        self.folder, self.flags = folder, flags
        self.bench = Bench(folder, *flags)

    def restart(self, after_s: float, *, reboots: bool = False, jump_s: float = 0) -> None:
        """Stops the node, and starts it again. Meanwhile, the wall clock jumps by `jump_s`."""
        self.open_again(after_s, reboots=reboots, jump_s=jump_s)
        self.bench.loop.begin()
        self.bench.do(schema.range_(b"any"))

    def open_again(self, after_s: float, *, reboots: bool = False, jump_s: float = 0) -> None:
        self.bench.environment.wait(after_s)
        boot_id, uptime_ms, wall_ms = self.bench.environment.stamp()
        if reboots:  # or another machine, whose uptime can have any value
            boot_id, uptime_ms = boot_id + 1, uptime_ms + 10**9
        clocks = Stamp(boot_id, uptime_ms, wall_ms + int(jump_s * 1000))
        self.bench.loop.end()
        self.bench = Bench(self.folder, *self.flags, is_started=False, clocks=clocks)

    def keys_after(self, seconds: float = 0) -> list[bytes]:
        self.bench.environment.wait(seconds)
        self.bench.tick()
        return self.bench.keys()


@pytest.fixture(params=["memory"])
def machine(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Machine]:
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    machine = Machine(
        tmp_path / "data", f"--engine={request.param}", "--snapshot-trailing-entries=0"
    )
    yield machine
    machine.bench.loop.end()


@pytest.mark.parametrize("level", list(ReadLevel))
def test_the_first_read_finds_no_overdue_key(machine: Machine, level: ReadLevel) -> None:
    machine.bench.do(KEY, ops.put("stays", "v", ttl_s=2 * HOUR_S))
    machine.open_again(HOUR_S)
    bench = machine.bench
    bench.loop.begin()
    bench.send(envelope.Request(1, level, schema.encode_request([schema.range_(b"\0", b"\0")])))
    bench.run_until(lambda: bool(bench.environment.replies))
    ((_, _, records, *_),) = unpack(bench.environment.replies[0].results)
    assert [record[0] for record in records] == [b"stays"]


def test_the_first_write_finds_no_overdue_key(machine: Machine) -> None:
    machine.bench.do(KEY)
    machine.open_again(HOUR_S)
    machine.bench.loop.begin()
    machine.bench.run_until(lambda: machine.bench.node.core.role is RaftRole.LEADER)
    machine.bench.do(ops.put("key", "new", if_absent=True))
    assert items_of(machine.bench.node.store) == [(b"key", b"new")]


def test_a_key_keeps_the_rest_of_its_time(machine: Machine) -> None:
    machine.bench.do(schema.txn([], [KEY], []))
    machine.restart(40)
    assert machine.keys_after(19.9) == [b"key"]
    assert machine.keys_after(1.2) == []


@both_engines
def test_many_short_runs_add_up_across_snapshots(machine: Machine) -> None:
    machine.bench.do(ops.put("key", "v", ttl_s=3))
    for _ in range(7):
        machine.restart(0.4)
        machine.bench.do(ops.put("other", "v"))
        machine.bench.node.replication.snapshot_saver.save_now()
        machine.bench.run_until(
            lambda: machine.bench.node.replication.snapshot_saver._saving is None
        )
    assert machine.bench.node.store.latest_snapshot() is not None
    assert machine.bench.keys() == [b"key", b"other"]
    machine.restart(0.4)
    assert machine.bench.keys() == [b"other"]


@both_engines
def test_the_files_of_a_killed_node_have_the_time(machine: Machine, tmp_path: Path) -> None:
    machine.bench.do(KEY)
    machine.folder = shutil.copytree(machine.folder, tmp_path / "as of the reply")
    machine.restart(61)
    assert machine.bench.keys() == []


def test_the_time_is_synced_before_the_reply(make_runtime: Callable[..., Runtime]) -> None:
    node = make_runtime()
    node.lead()
    ask(node, 1, schema.encode_request([KEY]))
    node.turn()
    (append,) = node.disk.jobs
    _, (stamp,) = schema.decode_internal_or_none(
        schema.decode_batch(append.message.entries[1].data)
    )
    assert type(stamp) is LeaseStamp


def test_a_cluster_of_three_records_no_time(make_runtime: Callable[..., Runtime]) -> None:
    node = make_runtime((1, 2, 3))
    node.lead()
    node.acknowledge()
    before = node.core.last_index
    ask(node, 1, schema.encode_request([KEY]))
    node.turn()
    assert node.core.last_index == before + 1


@both_engines
def test_a_lock_counts_from_its_last_renewal(machine: Machine) -> None:
    machine.bench.do(*LOCK)
    assert machine.keys_after(9) == [b"lock"]
    machine.bench.do(KEEP_ALIVE)
    machine.restart(9.9)
    assert machine.bench.do(KEEP_ALIVE)[0][2] == 10
    machine.restart(10.1)
    assert machine.bench.keys() == []


@pytest.mark.parametrize("jump_s", [HOUR_S, -HOUR_S])
def test_the_wall_clock_has_no_effect_without_a_reboot(machine: Machine, jump_s: int) -> None:
    machine.bench.do(KEY, *LOCK)
    machine.restart(1, jump_s=jump_s)
    assert machine.bench.keys() == [b"key", b"lock"]
    machine.restart(60)
    assert machine.bench.keys() == []


@both_engines
def test_the_wall_clock_ends_a_key_after_a_reboot_but_no_lock(machine: Machine) -> None:
    machine.bench.do(KEY, *LOCK)
    machine.restart(1, reboots=True, jump_s=HOUR_S)
    assert machine.keys_after(9) == [b"lock"]
    machine.restart(1.1)
    assert machine.bench.keys() == []


def test_a_key_expires_although_a_reboot_has_set_the_clock_back(machine: Machine) -> None:
    machine.bench.do(KEY)
    machine.restart(1, reboots=True, jump_s=-1000 * HOUR_S)
    assert machine.bench.keys() == [b"key"]
    machine.restart(61)
    assert machine.bench.keys() == []


@both_engines
def test_a_lease_of_the_etcd_api_gets_its_time_again_as_in_etcd(machine: Machine) -> None:
    machine.bench.do(UserHeader("", 1, 0), ops.lease_grant(10, 7), LOCK[1])
    machine.bench.do(KEY)
    machine.restart(HOUR_S)
    assert machine.keys_after(9.9) == [b"lock"]


def test_two_starts_in_one_boot_can_compare_their_clocks() -> None:
    first, second = SystemEnvironment().stamp(), SystemEnvironment().stamp()
    assert first.boot_id == second.boot_id
    assert 0 <= second.uptime_ms - first.uptime_ms < 60_000


def test_each_start_counts_as_a_reboot_if_the_system_names_no_boot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(system, "boot_name", bytes)
    assert SystemEnvironment().stamp().boot_id != SystemEnvironment().stamp().boot_id
