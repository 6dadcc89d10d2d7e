"""Simulates copied disks and wrong lists on the machines of one member list.

The machines of nemesis.py share one log from the start. Here, each begins empty, with a store of
its own, or with a copy of an image. The main property is: at most one store of a member list
acknowledges writes. run.py plays a deployment after some of its runs.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from integration.simulator.cluster import CLUSTER_ID, member_of
from integration.simulator.machine.environment import Networks
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import (
    ClientNetwork,
    Links,
    NetworkConditions,
    PeerNetwork,
    ProcessorConditions,
    address_of,
)
from integration.simulator.simulation import Simulation, Violation
from integration.simulator.snapshot_network import SnapshotNetwork
from integration.support.store_contents import items_of
from metastore.client import ops
from metastore.node.raft.messages import StorageAppend
from metastore.node.settings.checks import complete
from metastore.node.settings.schema import Settings
from metastore.node.storage.disk import Append
from metastore.node.storage.identity import CopiedDirectory, OtherBootstrap
from metastore.transport.protocol import envelope, schema

SPARE, IMAGE, NOWHERE = 10, 11, 12  # machines outside the list
WRITE_S = 0.1  # for the reply to a write
CHOICE_S = 6.0  # after which no empty machine is about to join a store
WAIT_S_MAX = 60.0


class Deployment:
    """`machines` has the machines by their numbers, and `listed` the numbers in the member list.
    `play` draws all steps from the seed. Tests can also take single steps."""

    def __init__(
        self,
        simulation: Simulation,
        size: int,
        engine: str = "memory",
        trace: Callable[[str], None] = lambda line: None,
    ) -> None:
        self.simulation = simulation
        self.listed = list(range(1, size + 1))
        self.links = Links()
        self._engine = engine
        self.trace = trace
        self._rng = simulation.rng("deployment")
        conditions = NetworkConditions()
        self.networks = Networks(
            PeerNetwork(simulation, conditions, self.links),
            ClientNetwork(simulation, conditions, self.links),
            SnapshotNetwork(simulation, conditions, self.links),
        )
        self.machines = {
            number: SimulatedNode(
                simulation,
                replace(self._settings(number, ()), node_id=number),
                self.networks,
                ProcessorConditions(),
                self,
            )
            for number in (*self.listed, SPARE, IMAGE)
        }
        self._writes = 0
        self._acknowledged: set[bytes] = set()  # by nodes that have the member list

    def _settings(self, number: int, listed: Sequence[int]) -> Settings:
        settings = Settings(
            data_dir=Path("/data"),
            cluster_id=CLUSTER_ID,
            engine=self._engine,
            members=tuple(replace(member_of(n), node_id=at) for at, n in enumerate(listed, 1)),
            address=str(member_of(number).addresses),
            insecure=True,
            log_level="error",
        )
        return complete(settings, {})

    # Single steps

    def start(self, number: int, listed: Sequence[int] | None = None) -> SimulatedNode:
        """Starts a machine, or restarts it. By default, it gets the right list."""
        listed = self.listed if listed is None else listed
        self.trace(f"machine {number} starts with the list {list(listed)}")
        machine = self.machines[number]
        machine.kill()
        machine.settings = self._settings(number, listed)
        machine.start()
        return machine

    def run_alone(self, number: int) -> None:
        """Runs a machine without a list, until its store has a write that no other one has."""
        machine = self.start(number, ())
        self.wait("a single node serves", lambda: bool(self.write([number])))
        machine.kill()

    def copy(self, source: int, target: int) -> None:
        self.trace(f"the disk of machine {source} is copied to machine {target}")
        self.machines[target].copy_disk_of(self.machines[source])

    def write(self, numbers: Sequence[int] | None = None) -> list[int]:
        """Sends a write to each machine, and returns those that acknowledge it. Raises Violation
        if one of them has the member list, and lacks an acknowledged write of that list."""
        connect = partial(self.networks.clients.connect, "writer")
        channels = {n: connect(address_of(n, "client")) for n in numbers or self.listed}
        self.simulation.run_for(WRITE_S / 10)
        self._writes += 1
        keys = {number: b"%d/%d" % (self._writes, number) for number in channels}
        for number, channel in channels.items():
            request = schema.encode_request([ops.put(keys[number], "")])
            channel.send([envelope.Request(1, envelope.ReadLevel.LINEARIZABLE, request).encode()])
        self.simulation.run_for(WRITE_S)
        serving = []
        for number, channel in channels.items():
            replies = [envelope.decode_node_frame(frames[0]) for frames in channel.receive()]
            channel.close()
            if any(isinstance(reply, envelope.Results) for reply in replies):
                serving.append(number)
                self._check_acknowledgement(self.machines[number], keys[number])
        return serving

    def _check_acknowledgement(self, machine: SimulatedNode, key: bytes) -> None:
        if machine.loop is None or machine.settings.members != tuple(map(member_of, self.listed)):
            return
        if missing := self._acknowledged - _keys(machine):
            raise Violation(
                f"two stores of one member list acknowledge writes: machine {machine.node_id} "
                f"lacks {sorted(missing)[:3]}"
            )
        self._acknowledged.add(key)

    def forget_writes(self) -> None:
        """Allows the loss of all writes so far, as in a restore."""
        self._acknowledged.clear()

    def wait(self, what: str, is_done: Callable[[], bool]) -> None:
        """Raises Violation if the condition does not become true."""
        end_s = self.simulation.now + WAIT_S_MAX
        while not is_done():
            if self.simulation.now > end_s:
                raise Violation(f"{WAIT_S_MAX:.0f} s passed in vain until {what}")
            self.simulation.run_for(0.3)

    def is_one_cluster(self) -> bool:
        """Returns whether all listed machines are ready voters with the same keys."""
        machines = [self.machines[number] for number in self.listed]
        return all(
            machine.loop is not None
            and not machine.real.waits_for()
            and len(machine.real.cluster.members.membership.voter_ids) == len(machines)
            and _keys(machine) == _keys(machines[0])
            for machine in machines
        )

    # A whole run

    def play(self) -> None:
        """Raises Violation."""
        self._prepare_disks()
        for number in self._rng.sample(self.listed, len(self.listed)):
            self.start(number)
            self._pass_time()
        for _ in range(self._rng.randint(2, 10)):
            self._disturb()
            self._pass_time()
        self._repair()
        self._copy_a_member()
        self._put_back_the_image()

    def _prepare_disks(self) -> None:
        self.run_alone(IMAGE)
        for number in self.listed:
            past = self._rng.choice(("empty", "empty", "alone", "image", "image, then alone"))
            if "image" in past:
                self.copy(IMAGE, number)
            if "alone" in past:
                self.run_alone(number)

    def _pass_time(self) -> None:
        self.simulation.run_for(self._rng.choice((0.0, 0.3, 2.0)) * self._rng.random())
        self.write()

    def _disturb(self) -> None:
        number = self._rng.choice(self.listed)
        what = self._rng.choice(("restart", "power", "partition", "heal", "wrong list"))
        self.trace(f"{what}, machine {number}")
        if what == "restart":
            self.start(number)
        elif what == "power":
            self.machines[number].lose_power()
        elif what == "partition":
            side = self._rng.sample(self.listed, len(self.listed) // 2)
            self.links.partition(side, set(self.listed).difference(side))
        elif what == "heal":
            self.links.heal()
        else:
            mistyped = self._rng.choice([n for n in self.listed if n != number])
            self.start(number, [NOWHERE if n == mistyped else n for n in self.listed])

    def _repair(self) -> None:
        """Does what the messages say: keeps one store, and empties the machines of the others."""
        self.links.heal()
        machines = [self.start(number) for number in self.listed]
        self.simulation.run_for(CHOICE_S)
        running = [machine for machine in machines if machine.loop is not None]
        if not running:
            raise Violation("the stores have stopped each other")
        lists = [machine.real.cluster.members.membership for machine in running]
        kept = max(lists, key=lambda membership: len(membership.active_ids))
        peers = [member.peer for member in kept.members if member.node_id in kept.active_ids]
        for machine in machines:
            if machine.settings.own_member.peer not in peers:
                machine.wipe()
                self.start(machine.node_id)
        self._demand_one_cluster()

    def _copy_a_member(self) -> None:
        """The copy may reach only the original, or only the other members."""
        original = self._rng.choice(self.listed)
        others = [number for number in self.listed if number != original]
        self.copy(original, SPARE)
        self.links.partition([SPARE], self._rng.choice(([], [original], others)))
        copy = self.start(SPARE, [SPARE if n == original else n for n in self.listed])
        self.wait("a copy stops", lambda: isinstance(copy.ended_by, CopiedDirectory))
        self.links.heal()
        self._demand_one_cluster()

    def _put_back_the_image(self) -> None:
        """As when a container is created again, and its folder is not on a volume."""
        number = self._rng.choice(self.listed)
        self.copy(IMAGE, number)
        machine = self.start(number)
        self.wait("an old copy stops", lambda: bool(self.write()) and not machine.is_running)
        machine.wipe()
        self.start(number)
        self._demand_one_cluster()

    def _demand_one_cluster(self) -> None:
        self.wait("a write succeeds", lambda: bool(self.write()))
        self.wait("all machines are one cluster", self.is_one_cluster)

    # The checks after each step of a node; see machine.node.Watchers.

    def on_start(self, node: SimulatedNode) -> None:
        """Does nothing. The checks of a single log do not apply to several stores."""

    def on_turn(self, node: SimulatedNode) -> None:
        """Does nothing, as `on_start`."""

    def on_appending(self, node: SimulatedNode, job: Append) -> None:
        """Does nothing, as `on_start`."""

    def on_durable(self, node: SimulatedNode, messages: Sequence[StorageAppend]) -> None:
        """Does nothing, as `on_start`."""

    def on_end(self, node: SimulatedNode, error: BaseException | None) -> None:
        self.trace(f"machine {node.node_id} ends: {error!r}")
        if not isinstance(error, CopiedDirectory if node.node_id == SPARE else OtherBootstrap):
            raise Violation(f"machine {node.node_id} ended: {error!r}") from error


def _keys(machine: SimulatedNode) -> set[bytes]:
    return {key for key, _ in items_of(machine.real.store)}
