"""Power cuts on ext4, XFS and btrfs (A3, A6, A15).

After each cut, the store must start without repair, have every acknowledged write and message, and
hand out a higher fencing token. `pytest -rP` lists the file system and the step of each cut.
"""

import itertools
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from integration import ROOT, module_command
from integration.support.hardware import disk_images
from integration.support.hardware.disk_images import Machine
from integration.support.hardware.power_cuts import LEDGER, Moment, PowerCuts
from integration.support.node_processes import NodeProcesses, wait_registered
from integration.support.opened_folders import Programs, next_line
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads import ledger
from metastore.testing.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.linux, pytest.mark.timeout(1200)]

LEDGER_PROGRAM = module_command(ledger.__name__)
FREQUENT_SNAPSHOTS = [
    "env",
    "METASTORE_SNAPSHOT_ENTRIES=100",
    "METASTORE_SNAPSHOT_TRAILING_ENTRIES=20",
    f"METASTORE_ROCKSDB_WRITE_BUFFER_BYTES={1 << 20}",
]
SNAPSHOT_FILES = {"memory": "snapshots/", "rocksdb": ".sst"}


@pytest.fixture
def power(tmp_path: Path, file_system: str) -> Iterator[PowerCuts]:
    if reason := disk_images.why_not(file_system):
        pytest.skip(reason)
    if not shutil.which("gcc"):
        pytest.skip("gcc is missing")
    with closing(PowerCuts(tmp_path, file_system)) as made:
        yield made


class Load:
    """The ledger's workload on a machine. `store` and `settings` are parts of its command."""

    def __init__(
        self,
        programs: Programs,
        power: PowerCuts,
        machine: Machine,
        store: Sequence[str],
        settings: Sequence[str] = FREQUENT_SNAPSHOTS,
    ) -> None:
        self._power = power
        self._machine = machine
        write = [*LEDGER_PROGRAM, "write", str(power.ledger), *store]
        self._process = programs.start_command([*machine.enter, *power.pausing, *settings, *write])

    def run(self, rounds: int, cut_at: Moment | None = None) -> None:
        goal = ledger.rounds(self._power.ledger) + rounds

        def is_done() -> bool:
            assert self._process.poll() is None, "the workload has crashed"
            return ledger.rounds(self._power.ledger) >= goal

        self._power.run_until(self._machine, is_done, cut_at)
        if cut_at:
            self._power.cut(self._machine, "end of the run")


def folder_on_new_disk(power: PowerCuts) -> list[str]:
    return ["folder", str(power.add_disk("disk") / "app" / "data")]


def losses_of(store: Sequence[str], machine: Machine, acknowledged: Path) -> list[str]:
    check = [*LEDGER_PROGRAM, "check", acknowledged, *store]
    return disk_images.run(*machine.enter, *check).splitlines()


def assert_cut_at(power: PowerCuts, name: str) -> None:
    steps = [cut.step for cut in power.cuts]
    assert any(name in step for step in steps), f"expected a cut at {name}: {steps}"


@pytest.mark.parametrize("file_system", ["ext4", "xfs", "btrfs"])
def test_without_syncs_a_power_cut_loses_acknowledged_writes(
    programs: Programs, power: PowerCuts
) -> None:
    """The control: it shows that the other tests can fail."""
    folder = folder_on_new_disk(power)
    with power.boot() as machine:
        Load(programs, power, machine, folder, ["env", "METASTORE_SYNC=never"]).run(rounds=10)
        cut = power.cut(machine, "end of the run")
    with power.boot(cut) as machine:
        losses = losses_of(folder, machine, cut.folder / LEDGER)
    kinds = {loss.partition(":")[0] for loss in losses}
    assert kinds >= {"lost keys", "lost messages", "fencing tokens that went back"}


@pytest.mark.parametrize(
    ("file_system", "engine", "moment"),
    [
        ("btrfs", "memory", Moment.BEFORE_SYNC),
        ("ext4", "memory", Moment.AFTER_NAME_CHANGE),
        ("xfs", "rocksdb", Moment.AFTER_NAME_CHANGE),
    ],
)
def test_a_folder_survives_power_cuts_during_its_creation(
    programs: Programs, power: PowerCuts, engine: str, moment: Moment
) -> None:
    folder = [*folder_on_new_disk(power), engine]
    with power.boot() as machine:
        Load(programs, power, machine, folder).run(rounds=1, cut_at=moment)
    assert_cut_at(power, "identity")
    power.check_each(partial(losses_of, folder))


@pytest.mark.parametrize(
    ("file_system", "engine", "moment"),
    [
        ("ext4", "memory", Moment.BEFORE_SYNC),
        ("xfs", "memory", Moment.AFTER_NAME_CHANGE),
        ("btrfs", "rocksdb", Moment.BEFORE_SYNC),
    ],
)
def test_a_folder_survives_power_cuts_under_load_with_snapshots(
    programs: Programs, power: PowerCuts, engine: str, moment: Moment
) -> None:
    folder = [*folder_on_new_disk(power), engine]
    with power.boot() as machine:
        load = Load(programs, power, machine, folder)
        load.run(rounds=1)
        load.run(rounds=60, cut_at=moment)
    assert_cut_at(power, SNAPSHOT_FILES[engine])
    power.check_each(partial(losses_of, folder))


@pytest.mark.parametrize(
    ("file_system", "moment"), [("ext4", Moment.BEFORE_SYNC), ("btrfs", Moment.AFTER_NAME_CHANGE)]
)
def test_a_folder_survives_power_cuts_during_its_conversion_to_rocksdb(
    programs: Programs, power: PowerCuts, moment: Moment
) -> None:
    folder = folder_on_new_disk(power)
    with power.boot() as machine:
        Load(programs, power, machine, [*folder, "memory"]).run(rounds=30)
    with power.boot() as machine:
        Load(programs, power, machine, [*folder, "rocksdb"]).run(rounds=1, cut_at=moment)
    assert_cut_at(power, "rocksdb")
    # The next start may ask for the conversion again, or accept the engine that it finds.
    starts = itertools.cycle([[*folder, "rocksdb"], folder])
    power.check_each(lambda machine, acknowledged: losses_of(next(starts), machine, acknowledged))


@pytest.mark.parametrize(("file_system", "engine"), [("xfs", "memory"), ("ext4", "rocksdb")])
def test_any_two_of_three_nodes_that_lose_power_together_have_every_write(
    make_cluster: Callable[..., NodeProcesses], programs: Programs, power: PowerCuts
) -> None:
    cluster = make_cluster(3)
    for node_id in cluster.node_ids:
        cluster.data_dirs[node_id] = power.add_disk(f"disk-{node_id}") / "data"
    with power.boot() as machine:
        cluster.around = dict.fromkeys(cluster.node_ids, machine.enter)
        cluster.start()
        with cluster.client() as client:
            wait_registered(client, *cluster.node_ids)
        cluster.settle()
    with power.boot() as machine:
        for node_id in cluster.node_ids:
            cluster.around[node_id] = [*machine.enter, *power.pausing, *FREQUENT_SNAPSHOTS]
            cluster.launch(node_id)
        load = Load(programs, power, machine, ["cluster", *cluster.endpoints], settings=())
        load.run(rounds=3)
        load.run(rounds=30, cut_at=Moment.BEFORE_SYNC)
    assert_cut_at(power, SNAPSHOT_FILES[cluster.engine])
    late_nodes = itertools.cycle(cluster.node_ids)

    def losses_of_two_nodes(machine: Machine, acknowledged: Path) -> list[str]:
        late = next(late_nodes)
        cluster.around = dict.fromkeys(cluster.node_ids, machine.enter)
        cluster.start(*cluster.others(late))
        with cluster.client(timeout_s=ledger.TIMEOUT_S) as client:
            losses = ledger.losses(client, acknowledged)
            cluster.start(late)
            wait_for_same_hash(cluster, client.put("checked", "").revision)
        return losses

    power.check_each(losses_of_two_nodes)


@pytest.mark.parametrize("file_system", ["ext4"])
def test_a_killed_test_leaves_no_mount_or_loop_device(
    programs: Programs, tmp_path: Path, file_system: str
) -> None:
    if reason := disk_images.why_not(file_system):
        pytest.skip(reason)
    image = tmp_path / "image"
    disk_images.create_image(image, file_system)
    test = programs.start(
        f"""
        import pathlib, subprocess
        from integration.support.hardware.disk_images import running_machine

        with running_machine("{file_system}") as machine:
            machine.mount(pathlib.Path("{image}"), pathlib.Path("{tmp_path}/disk"))
            subprocess.run([*machine.enter, "sh", "-c", "echo running; exec sleep 600"])
        """,
        os.environ | {"PYTHONPATH": str(ROOT)},
    )
    assert next_line(test) == "running"
    assert disk_images.is_attached(image)
    assert not (tmp_path / "disk").is_mount()
    test.kill()
    eventually("the loop device is released", lambda: not disk_images.is_attached(image))
