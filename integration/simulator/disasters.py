"""Restores and recoveries of a deployment, while a program with the real client keeps running.

The main property is: tokens only grow. Also, no lease id repeats, and the program notices each new
timeline. The steps are those of offline/, on simulated disks.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec.structs import replace

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import member_of
from integration.simulator.deployment import WAIT_S_MAX, Deployment
from integration.simulator.machine.node import SimulatedNode, open_engine
from integration.simulator.simulation import SimulatedProcess, Violation
from metastore.client.client import Client
from metastore.client.errors import Compacted, LeaseLost
from metastore.engines.contract import SnapshotMeta
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.snapshots.snapshot_format import SnapshotReader
from metastore.engines.store import Store
from metastore.node.member_record import membership_of
from metastore.node.membership.address_book import to_record
from metastore.node.settings.values import ListedMember
from metastore.offline import recover, restore
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX

type Backup = tuple[SnapshotMeta, bytes]
NOTICE_S_MAX = 7.0  # for an idle program, after the new timeline has served another one
_SOURCE, _NEW_STATE = Path("/backup/source"), Path("/backup/new")


def back_up(machine: SimulatedNode) -> Backup:
    """Kills the node, and returns the state after its whole log."""
    machine.kill()
    with _engine_of(machine) as (store, log):
        recover.apply_whole_log(store, log)
        saved: list[Exception | None] = []
        meta = store.save_snapshot(saved.append)
        machine.simulation.run_until(lambda: bool(saved), WAIT_S_MAX)
        return meta, machine.disk.read_file(store.export_snapshot(meta))


def restore_on(
    machine: SimulatedNode, node_id: int, members: Sequence[ListedMember], backup: Backup
) -> None:
    """Gives the machine a new disk, which makes it one of the `members` of a restored cluster."""
    old_meta, data = backup
    machine.wipe()
    directory_id = 1 + machine.directory_id % RESTORED_DIRECTORY_ID_MAX
    machine.identity = replace(
        machine.identity, node_id=node_id, has_log=True, directory_id=directory_id
    )
    records = [to_record(member) for member in members]
    _install(machine, data, restore.restored_meta(old_meta, records, b""))


def _install(machine: SimulatedNode, data: bytes, meta: SnapshotMeta) -> None:
    files = machine.disk.files
    machine.disk.write_file(_SOURCE, data)
    with SnapshotReader(_SOURCE, files) as reader:
        restore.write_new_timeline(reader, _NEW_STATE, files, restore.TimelineStart(meta))
    machine.disk.remove(_SOURCE)
    with _engine_of(machine) as (store, log):
        restore.install_state(store, log, meta, _NEW_STATE)


@contextmanager
def _engine_of(machine: SimulatedNode) -> Iterator[tuple[Store, DurableLog]]:
    def fail(error: BaseException) -> None:
        raise error

    process = SimulatedProcess(machine.simulation, "an offline command", fail)
    yield open_engine(machine, process)
    process.end()
    machine.disk.kill()


class Disasters:
    """The deployment must be one cluster. `play` draws all steps from the seed."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._simulation = deployment.simulation
        self._rng = self._simulation.rng("disasters")
        self._clients_count = 0
        self._token = 0  # the highest one so far
        self._lease_ids: set[int] = set()

    def client(self) -> Client:
        self._clients_count += 1
        endpoints = [member_of(number).client for number in self._deployment.listed]
        network, name = self._deployment.networks.clients, f"program {self._clients_count}"
        return simulated_client(self._simulation, network, endpoints, name, timeout_s=WAIT_S_MAX)

    def back_up(self, number: int) -> Backup:
        return back_up(self._deployment.machines[number])

    def restore(self, backup: Backup, numbers: Sequence[int]) -> None:
        """Makes these machines the members of a new cluster, one after the other."""
        self._deployment.forget_writes()
        members = [member_of(number) for number in numbers]
        for number in numbers:
            restore_on(self._deployment.machines[number], number, members, backup)
            self._simulation.run_for(self._rng.random())

    def recover(self, number: int) -> None:
        machine = self._deployment.machines[number]
        last, data = self.back_up(number)
        with _engine_of(machine) as (_, log):
            recovered = log.recover()
        lists = (membership_of(last), membership_of(last))
        origin = 1 + self._rng.getrandbits(63)
        entry = (last.index, last.term)
        meta = recover.recovered_meta(machine.identity, recovered, entry, lists, origin)
        self._deployment.forget_writes()
        _install(machine, data, meta)

    # A whole run

    def play(self) -> None:
        """Raises Violation."""
        deployment, ttl_s = self._deployment, self._rng.choice((30, 120, 600))
        with self.client() as program, program.mirror("config/") as config:
            self._work(program, ttl_s)  # the backup has the lease of the program
            backup = self.back_up(source := self._rng.choice(deployment.listed))
            deployment.start(source)
            for _ in range(self._rng.randint(2, 3)):
                deployment.wait("all machines are one cluster", deployment.is_one_cluster)
                self._play_one(program, backup, ttl_s)
                if [*config.values()] != [*program.range("config/", prefix=True).items]:
                    raise Violation("a mirror differs from the new timeline")

    def _play_one(self, program: Client, backup: Backup, ttl_s: int) -> None:
        lagging = self._rng.choice(self._deployment.listed)
        self._deployment.machines[lagging].kill()
        self._work(program, ttl_s)
        lock = program.lock("held", ttl_s=ttl_s).acquire()
        if lock is None:
            raise Violation("`acquire` without a time limit has returned no acquisition")
        self._check_token(lock.fencing_token)
        with program.watch("config/", prefix=True) as watch:
            self._lose_the_cluster(backup, lagging)
            with self.client() as other:
                self._work(other, ttl_s)
            self._simulation.run_for(NOTICE_S_MAX)
            if lock.is_held:
                raise Violation("a lock of the old timeline is still held")
            with suppress(Compacted):
                watch.get(WAIT_S_MAX)
                raise Violation("a watch of the old timeline continues")
        with suppress(LeaseLost):
            lock.release()
        self._work(program, ttl_s)
        self._simulation.run_for(1.0)

    def _lose_the_cluster(self, backup: Backup, survivor: int) -> None:
        deployment = self._deployment
        for number in deployment.listed:
            if number != survivor:
                deployment.machines[number].wipe()
        how = self._rng.choice(("recover", "restore on one machine", "restore on all"))
        deployment.trace(f"{how}; machine {survivor} has its disk")
        if how == "recover":
            self.recover(survivor)
        else:
            self.restore(backup, deployment.listed if how == "restore on all" else [survivor])
        for number in deployment.listed:
            deployment.start(number)

    def _work(self, client: Client, ttl_s: int) -> None:
        for _ in range(self._rng.randint(3, 8)):
            with client.lock("work", ttl_s=ttl_s) as lock:
                self._check_token(lock.fencing_token)
            client.put(f"config/{self._rng.randrange(20)}", str(self._token))
            for _ in range(3):
                lease_id = client.lease(ttl_s, keep_alive=False).id
                if lease_id in self._lease_ids:
                    raise Violation(f"the lease id {lease_id:x} was granted twice")
                self._lease_ids.add(lease_id)

    def _check_token(self, token: int) -> None:
        if not self._token < token < 1 << 53:
            raise Violation(f"the fencing token {token} follows {self._token}")
        self._token = token
