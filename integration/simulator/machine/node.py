"""One simulated machine with its disk and clock, and the real node that runs on it.

Uses environment.py. cluster.py creates several machines. The node process ends by a kill, by a
loss of power, or on its own. The data that the disk kept is available at the next start.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial, partialmethod
from typing import Any, Protocol

from msgspec import structs

from integration.simulator.machine.disk import SimulatedDisk
from integration.simulator.machine.environment import (
    Networks,
    SimulatedEnvironment,
    SimulatedWork,
)
from integration.simulator.network import ProcessorConditions, machine_of
from integration.simulator.options import draw_node_settings
from integration.simulator.simulation import SimulatedProcess, Simulation
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.node.logs import Logger
from metastore.node.membership.enrollment import Enrolled, alone_or_none
from metastore.node.raft.messages import StorageAppend
from metastore.node.runtime.loop import NodeLoop
from metastore.node.runtime.node import Node
from metastore.node.settings.checks import with_node_id
from metastore.node.settings.schema import Settings
from metastore.node.storage.disk import Append
from metastore.node.storage.identity import Identity
from metastore.transport.lease_marks import RecordLocksInterface
from metastore.transport.peers.peer_header import RESTORED_DIRECTORY_ID_MAX


class QuietLogger(Logger):
    """Passes the lines of a node to `write`, except debug lines. By default, it drops all."""

    def __init__(self, write: Callable[[str], None] = lambda line: None) -> None:
        self._write = write

    def _add(self, is_wanted: bool, event: str, /, **fields: Any) -> None:
        if is_wanted:
            self._write(" ".join([event, *(f"{name}={value}" for name, value in fields.items())]))

    administration = partialmethod(_add, True, "administration")
    debug = partialmethod(_add, False)
    info = warning = error = exception = partialmethod(_add, True)


type OpenEngine = Callable[[SimulatedNode, SimulatedProcess], tuple[Store, DurableLog]]


class Watchers(Protocol):
    """Checks that run after each step of a node."""

    def on_start(self, node: SimulatedNode) -> None: ...
    def on_turn(self, node: SimulatedNode) -> None: ...
    def on_appending(self, node: SimulatedNode, job: Append) -> None: ...
    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None: ...
    def on_end(self, node: SimulatedNode, error: BaseException | None) -> None: ...


def open_engine(node: SimulatedNode, process: SimulatedProcess) -> tuple[Store, DurableLog]:
    """Opens the engine as node/process.py does, but on the simulated disk of the machine."""
    disk, path = node.disk, node.settings.data_dir
    work = SimulatedWork(process, node.rng)
    if node.settings.engine == "rocksdb":
        database = disk.binding(path / "rocksdb" / "database")
        rocks = RocksStore(
            path / "rocksdb", node_id=node.node_id, binding=database, files=disk.files, work=work
        )
        return rocks, rocks.raft_log
    store = MemoryStore(path / "snapshots", node_id=node.node_id, files=disk.files, work=work)
    return store, WriteAheadLog(path / "wal", files=disk.files)


SLOW_STORES = 0.3  # the share of starts after which a node applies its backlog in many turns


class SimulatedNode:
    """Call `start` while the node does not run. Call `kill`, `sleep` and `wake` while the node
    runs."""

    def __init__(
        self,
        simulation: Simulation,
        settings: Settings,
        networks: Networks,
        processor: ProcessorConditions,
        watchers: Watchers,
        *,
        open_engine: OpenEngine = open_engine,
        logger: Logger | None = None,
    ) -> None:
        self.simulation = simulation
        self.node_id = settings.node_id
        self.settings = settings
        self.rng = simulation.rng(f"node {self.node_id}")
        self.disk = SimulatedDisk(simulation.rng(f"disk {self.node_id}"))
        self.loop: NodeLoop | None = None
        self.process: SimulatedProcess | None = None
        self.starts = 0
        self.disk_errors_at_start = 0
        self.lease_marks: RecordLocksInterface | None = None  # set for the node of a folder
        self.has_mixed_settings = False  # whether each start draws some settings anew
        self._copied_starts = 0  # gives each copy of a disk its own, higher incarnations
        self.ended_by: BaseException | None = None  # the error that ended the last process, if any
        self.identity = self._new_identity()
        self._networks = networks
        self._processor = processor
        self._watchers = watchers
        self._open_engine = open_engine
        self._logger = logger if logger is not None else QuietLogger()
        self._rate = 1.0 + self.rng.uniform(-1.0, 1.0) * processor.drift_max
        self._offset_s = self.rng.uniform(0.0, 1000.0)
        self._turn_is_due = False
        self._next_turn_s = -1.0

    def _new_identity(self) -> Identity:
        settings = self.settings
        return Identity(
            settings.cluster_id,
            settings.configured_node_id,
            settings.engine,
            directory_id=RESTORED_DIRECTORY_ID_MAX + 1 + self.rng.getrandbits(62),
        )

    def forget_identity(self) -> None:
        """Creates a new identity. Call this after the settings have changed and the disk was
        replaced."""
        self.identity = self._new_identity()

    def move_to(self, networks: Networks) -> None:
        """Uses these networks from the next start on."""
        self._networks = networks

    def clock(self) -> float:
        """Returns the time of this machine's clock in seconds."""
        return self._offset_s + self._rate * self.simulation.now

    def jump(self, seconds: float) -> None:
        """Moves the clock forward by `seconds`, as after a pause of the whole machine."""
        self._offset_s += seconds
        self._wake_loop()

    @property
    def machine(self) -> int:
        """The number of the machine in the networks, which changes with the node's address."""
        return machine_of(self.settings.binds.peer)

    @property
    def directory_id(self) -> int:
        return self.identity.directory_id

    @property
    def is_running(self) -> bool:
        return self.process is not None

    @property
    def is_asleep(self) -> bool:
        return self.process is not None and self.process.is_asleep

    @property
    def real(self) -> Node:
        """The real node that runs on this machine. Raises RuntimeError if the node does not run."""
        if self.loop is None:
            raise RuntimeError(f"node {self.node_id} does not run")
        return self.loop.node

    # Its process

    def start(self) -> None:
        """Starts the node. If the start fails, the node is stopped and `ended_by` contains the
        error. Raises RuntimeError if the node already runs."""
        if self.process is not None:
            raise RuntimeError(f"node {self.node_id} runs already")
        self.starts += 1
        self.disk_errors_at_start = self.disk.errors_count
        if self.has_mixed_settings:
            rng = self.simulation.rng(f"settings {self.node_id}/{self.starts}")
            self.settings = replace(self.settings, **draw_node_settings(rng))
        self.ended_by = None
        self.identity = structs.replace(
            self.identity, incarnation=self._copied_starts + self.starts
        )
        self._start_process(self._begin)

    def _start_process(self, begin: Callable[[], None]) -> None:
        self.process = process = SimulatedProcess(
            self.simulation, f"node {self.node_id}", self._on_error
        )
        self._turn_is_due, self._next_turn_s = False, -1.0
        process.after(0.0, begin, "starts")

    def _begin(self, enrolled: Enrolled | None = None) -> None:
        """Opens the node, as node/opening.py does."""
        process = self.process
        if process is None:
            return
        enrolled = enrolled or alone_or_none(self.settings, self.identity)
        initial_members = () if enrolled is None else enrolled.initial_members
        if enrolled is not None:
            self.identity = structs.replace(
                self.identity, node_id=enrolled.node_id, joined=enrolled.joins
            )
        store, raft_log = self._open_engine(self, process)
        environment = SimulatedEnvironment(
            self.machine,
            self._networks,
            self.disk,
            process,
            self.clock,
            random.Random(self.rng.getrandbits(64)),
            on_arrival=self._wake_loop,
            on_appending=lambda job: self._watchers.on_appending(self, job),
            on_durable=lambda done: self._watchers.on_durable(self, done),
        )
        environment.lease_marks = self.lease_marks
        identity, logger = self.identity, self._logger
        settings = with_node_id(self.settings, identity.node_id)
        loop = NodeLoop(
            Node(
                settings,
                identity,
                store,
                raft_log,
                None,
                logger,
                environment,
                initial_members,
                note_confirmed=self._note_confirmed,
            )
        )
        rng = self.simulation.rng(f"slow store {self.node_id}/{self.starts}")
        if rng.random() < SLOW_STORES:
            # A turn takes no simulated time, so the node would never stop in the middle of a
            # backlog. Without any time, it applies one group of entries per turn, or
            # deletes one key.
            loop.node.replication.effects.applying_s_per_turn = 0.0
            loop.node.replication.effects.slice_keys = 1
        policy, scale = loop.node.replication.snapshot_saver.policy, self._processor.floors_scale
        policy.replay_s_min *= scale
        policy.stop_gain_s_min *= scale
        loop.node.services.retention.limit_bytes_min *= scale
        self.identity = structs.replace(self.identity, has_log=not loop.node.is_enrolling)
        self.loop = loop
        loop.begin()
        self._watchers.on_start(self)
        self._after_turn(loop)

    def _note_confirmed(self, digest: int) -> None:
        self.identity = structs.replace(self.identity, confirmed_list=digest)

    def _wake_loop(self) -> None:
        if self.process is not None and self.loop is not None and not self._turn_is_due:
            self._turn_is_due = True
            delay_s = self.rng.random() * self._processor.wake_s_max
            self.process.after(delay_s, self._turn, "turns")

    def _turn(self) -> None:
        loop = self.loop
        if loop is None:
            return
        self._turn_is_due = False
        loop.turn()
        self._watchers.on_turn(self)
        if loop.enrolled is not None and not loop.node.serving.requests.is_stopping:
            loop.end()
            self._die()
            self._start_process(partial(self._begin, loop.enrolled))
        elif loop.is_stopped:
            self._finish(None)
        else:
            self._after_turn(loop)

    def _after_turn(self, loop: NodeLoop) -> None:
        if loop.has_more or loop.node.sockets.clients.has_more:  # type: ignore[attr-defined]
            self._wake_loop()
        next_turn_s = loop.next_turn_s
        if next_turn_s != self._next_turn_s and self.process is not None:
            self._next_turn_s = next_turn_s
            delay_s = max(0.0, next_turn_s - self.clock()) / self._rate
            self.process.after(delay_s + 1e-9, lambda: self._on_time(next_turn_s), "tick")

    def _on_time(self, next_turn_s: float) -> None:
        if next_turn_s == self._next_turn_s:  # otherwise a turn since then has set another time
            self._wake_loop()

    # Ends

    def kill(self) -> None:
        """Ends the process as SIGKILL does. The page cache of the machine survives."""
        self._exit()
        self.disk.kill()

    def lose_power(self) -> None:
        """Cuts the power of the machine. Data that was not synced may be lost."""
        self._die()
        self.disk.lose_power()

    def stop(self) -> None:
        """Asks the node to stop as SIGTERM does. The node hands over the leadership and exits."""
        if self.loop is not None:
            self.loop.request_stop()

    def wipe(self) -> None:
        """Replaces the disk with an empty one. The node gets another directory id and keeps its
        node id."""
        self._die()
        self.disk = SimulatedDisk(self.simulation.rng(f"disk {self.node_id}/{self.starts}"))
        self.identity = self._new_identity()

    def copy_disk_of(self, other: SimulatedNode) -> None:
        """Replaces the disk with a copy of that of another machine, which may be running."""
        self.kill()
        self.disk = other.disk.copy(random.Random(self.rng.getrandbits(64)))
        self.identity = other.identity
        self._copied_starts = other.identity.incarnation + self.rng.getrandbits(28)

    def sleep(self) -> None:
        if self.process is not None:
            self.process.sleep()

    def wake(self) -> None:
        if self.process is not None:
            self.process.wake()

    def _exit(self) -> None:
        """Ends the process on a machine that continues, so the peers notice the end."""
        self._die()
        self._networks.peers.reset_all_to(self.machine)

    def _die(self) -> None:
        """Ends the process at once. None of its scheduled events run."""
        process, loop = self.process, self.loop
        if process is None:
            return
        process.end()
        self.process = self.loop = None
        if loop is not None:
            for part in (loop.node.sockets.peers, loop.node.sockets.clients):
                part.close()
            loop.node.sockets.receiver.close()
            loop.node.sockets.sender.close()

    def _on_error(self, error: BaseException) -> None:
        """Handles an error of the process. The process ends as node/process.py ends it."""
        if getattr(error, "is_simulated", False):  # the machine lost its power
            self.lose_power()
            self._watchers.on_end(self, error)
            return
        self._finish(error)

    def _finish(self, error: BaseException | None) -> None:
        loop = self.loop
        self.ended_by = error
        try:
            if loop is not None:
                loop.end()
        except Exception as failure:  # closing a broken disk fails again
            self.ended_by = self.ended_by or failure
        self._exit()
        self.disk.kill()
        self._watchers.on_end(self, error)
