"""A whole simulated cluster: machines, the networks between them, and the checks after each step.

Tests, seeded runs (run.py) and metastore.testing use this class. The cluster does not run on its
own. The owner of the Simulation must run the steps.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from integration.simulator.checkers import StandingCheckers
from integration.simulator.machine.environment import Networks
from integration.simulator.machine.node import OpenEngine, SimulatedNode, open_engine
from integration.simulator.network import (
    PORTS,
    ClientNetwork,
    Links,
    NetworkConditions,
    PeerNetwork,
    ProcessorConditions,
    address_of,
)
from integration.simulator.simulation import Simulation
from integration.simulator.snapshot_network import SnapshotNetwork
from metastore.node.logs import Logger
from metastore.node.raft.model import RaftRole
from metastore.node.settings.checks import complete
from metastore.node.settings.schema import Settings
from metastore.node.settings.values import ListedMember

CLUSTER_ID = 0x51A1


def member_of(node_id: int, role: str = "voter") -> ListedMember:
    peer, client, status, snapshot = (address_of(node_id, name) for name in PORTS)
    return ListedMember(node_id, peer, client, status, snapshot, role=role)


class SimulatedNodes:
    """`nodes` contains the nodes by id. `start` starts all initial members."""

    def __init__(
        self,
        simulation: Simulation,
        *,
        size: int = 3,
        engine: str = "memory",
        network: NetworkConditions | None = None,
        processor: ProcessorConditions | None = None,
        options: dict[str, Any] | None = None,
        mixed_settings: bool = False,
        open_engine: OpenEngine = open_engine,
        logger_of: Callable[[int], Logger | None] = lambda node_id: None,
    ) -> None:
        """`options` are settings of every node, by name. For `mixed_settings`, see Options."""
        self.simulation = simulation
        self.network = network if network is not None else NetworkConditions()
        self.processor = processor if processor is not None else ProcessorConditions()
        self.links = Links()
        self.networks = Networks(
            PeerNetwork(simulation, self.network, self.links),
            ClientNetwork(simulation, self.network, self.links),
            SnapshotNetwork(simulation, self.network, self.links),
        )
        self.checkers = StandingCheckers()
        self.initial_members = list(range(1, size + 1))
        self.nodes: dict[int, SimulatedNode] = {}
        self._options = {
            "engine": engine,
            "insecure": True,
            "log_level": "error",
            **(options or {}),
        }
        self._last_id = size
        # The id of the node whose disk was lost, until the node has recovered; otherwise 0.
        self.lost_disk = 0
        self.lost_directory = 0
        self._mixed_settings = mixed_settings
        self._open_engine = open_engine
        self._logger_of = logger_of
        for node_id in self.initial_members:
            self._add(self._settings(node_id, tuple(map(member_of, self.initial_members)), ()))

    def _settings(
        self,
        node_id: int,
        members: Sequence[ListedMember],
        join: Sequence[str],
        role: str = "voter",
    ) -> Settings:
        member = member_of(node_id, role)
        settings = Settings(
            node_id=node_id,
            data_dir=Path("/data"),
            cluster_id=CLUSTER_ID,
            members=tuple(members),
            join=tuple(join),
            role=role,
            address=str(member.addresses),
        )
        return complete(replace(settings, **self._options), {})

    def _add(self, settings: Settings) -> SimulatedNode:
        node = SimulatedNode(
            self.simulation,
            settings,
            self.networks,
            self.processor,
            self.checkers,
            open_engine=self._open_engine,
            logger=self._logger_of(settings.node_id),
        )
        node.has_mixed_settings = self._mixed_settings
        self.nodes[settings.node_id] = node
        return node

    def start(self) -> None:
        """Starts the nodes one after the other, at random moments within a tick. Otherwise all
        nodes would always tick at the same moment. Real machines do not do this, and errors that
        depend on the order would stay hidden."""
        rng = self.simulation.rng("starts")
        for node in self.nodes.values():
            if not node.is_running:
                node.start()
                self.simulation.run_for(rng.uniform(0.0, node.settings.tick_ms / 1000))

    def join(self, node_id: int, role: str = "voter") -> SimulatedNode:
        """Starts a node that is not an initial member. The node asks the existing members to admit
        it."""
        places = [address_of(other, "client") for other in self.nodes]
        node = self._add(self._settings(node_id, (), places, role))
        node.start()
        return node

    def next_id(self) -> int:
        """Returns a node id that was never used before."""
        self._last_id += 1
        return self._last_id

    def may_lose_a_disk(self, node: SimulatedNode) -> bool:
        """Returns whether the cluster can lose the disk of this node. Raft tolerates one lost disk
        at a time if at least three voters are configured. The node with the previous lost disk must
        be a voter again and have caught up."""
        leader = self.leader_or_none()
        if leader is None or leader is node:
            return False
        raft = leader.real.core.raft
        configuration = raft.configuration
        if len(configuration.voters) < 3 or configuration.voters_outgoing:
            return False
        if raft.pending_change_index > raft.log.last_applied:
            return False  # the pending change may reduce three voters to two
        record = leader.real.cluster.own_membership.applied.get(node.node_id)
        if record is None or record.directory_id != node.directory_id:
            return False  # the cluster would not detect that the node returns with another disk
        return not self.misses_a_disk() and node.node_id in configuration.voters

    def misses_a_disk(self) -> bool:
        """Returns whether a disk was lost and its node has not recovered yet."""
        leader = self.leader_or_none()
        if self.lost_disk and (leader is None or not self._has_recovered(leader)):
            return True
        self.lost_disk = 0
        return False

    def _has_recovered(self, leader: SimulatedNode) -> bool:
        """Returns whether the node with the lost disk is a voter again and has all committed
        entries."""
        node = self.nodes.get(self.lost_disk)
        if node is None or node.loop is None or node.directory_id == self.lost_directory:
            return node is None
        record = leader.real.cluster.own_membership.applied.get(self.lost_disk)
        if record is not None and record.directory_id == self.lost_directory:
            return False  # the leader's match index is still that of the lost disk
        votes = self.lost_disk in leader.real.core.raft.configuration.voters
        match_index = leader.real.core.match_index_or_none(self.lost_disk)
        # Before the first commit, a node that has received nothing must not count as recovered.
        return votes and (match_index or 0) >= max(1, self.checkers.last_committed)

    def note_lost_disk(self, node: SimulatedNode) -> None:
        self.lost_disk, self.lost_directory = node.node_id, node.directory_id

    def forget(self, node: SimulatedNode) -> None:
        """Removes a node that was permanently removed from the cluster."""
        del self.nodes[node.node_id]

    def give_new_disk(self, node_id: int) -> SimulatedNode:
        """Replaces the disk of a machine with an empty one. Its settings change only if they
        do not name the present members."""
        node = self.nodes[node_id]
        if list(self.nodes) != self.initial_members:
            places = [address_of(other, "client") for other in self.nodes if other != node_id]
            node.settings = self._settings(node_id, (), places, node.settings.role)
        node.wipe()
        self.checkers.forget_disk(node_id)
        return node

    # Looking

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of all nodes."""
        return [address_of(node_id, "client") for node_id in self.nodes]

    def running(self) -> list[SimulatedNode]:
        return [node for node in self.nodes.values() if node.loop is not None]

    def leader_or_none(self) -> SimulatedNode | None:
        """Returns the running leader with the highest term, or None if there is no leader."""
        leaders = [n for n in self.running() if n.real.core.role is RaftRole.LEADER]
        return max(leaders, key=lambda n: n.real.core.term, default=None)

    def has_settled(self) -> bool:
        """Returns whether the leader has applied an entry of its term, and all running nodes have
        applied the same entries. Paused nodes do not count."""
        leader = self.leader_or_none()
        if leader is None or leader.is_asleep:
            return False
        core = leader.real.core
        applied = leader.real.store.applied
        return applied.term == core.term and all(
            node.loop is not None  # otherwise it is still starting
            and node.real.store.last_applied == applied.index
            and node.real.core.term == core.term
            for node in self.nodes.values()
            if node.is_running and not node.is_asleep
        )

    def settle(self, limit_s: float = 60.0) -> None:
        """Runs steps until `has_settled` returns True. Raises TimeoutError after `limit_s`
        simulated seconds."""
        if not self.simulation.run_until(self.has_settled, limit_s):
            raise TimeoutError(f"the cluster did not settle in {limit_s} simulated seconds")
