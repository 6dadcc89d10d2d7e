"""A Raft server: a node ID with one data directory, which can change machines.

See docs/internals/membership.md#a-server-is-an-id-and-a-directory.
"""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import cast

from msgspec.structs import force_setattr

from integration.simulator.machine.disk import PowerLost
from integration.simulator.machine.environment import Networks
from integration.simulator.machine.node import SimulatedNode, Watchers
from integration.simulator.network import ProcessorConditions, SimulatedPeers
from integration.simulator.quorums import Seat
from integration.simulator.simulation import Simulation
from metastore.node.member_record import Membership
from metastore.node.raft.model import RaftRole
from metastore.node.runtime.loop import NodeLoop
from metastore.node.settings.schema import Settings

WAKE_S_MAX = 0.005  # several messages then share a turn, which makes a run faster


class Server(SimulatedNode):
    """`member_id` is the node ID in the cluster. `node_id`, by which the simulator knows a node,
    also counts the directories of that member: 302 is the second directory of member 3."""

    def __init__(
        self,
        simulation: Simulation,
        number: int,
        settings: Settings,
        networks: Networks,
        watchers: Watchers,
    ) -> None:
        numbered = replace(settings, node_id=number)
        super().__init__(simulation, numbered, networks, ProcessorConditions(), watchers)
        self.settings = settings
        self.member_id = settings.node_id
        # The simulated times of its last move, and of the start and end of its last freeze.
        self.moved_s = self.froze_s = self.woke_s = -math.inf
        self.transports: set[SimulatedPeers] = set()  # one for each of its processes so far
        self.replay_turn_s = 0.0  # the longest pause between two turns of a replay
        self.has_small_appends = False
        self.known = Membership()  # the newest committed member list that its last process had
        self.after_turns: list[Callable[[Server], None]] = []
        # Ends the process when the disk reaches the operation that `cut_power_after` has planned.
        self.on_interrupted: Callable[[], None] = self.lose_power

    def __repr__(self) -> str:
        return str(self.node_id)

    @property
    def is_awake(self) -> bool:
        return self.loop is not None and not self.is_asleep

    @property
    def leads(self) -> bool:
        return self.loop is not None and self.real.core.role is RaftRole.LEADER

    @property
    def is_synced(self) -> bool:
        """Whether a power loss would keep all that was written to the log."""
        folder = "rocksdb/database" if self.settings.engine == "rocksdb" else "wal"
        return self.disk.is_synced(self.settings.data_dir / folder)

    @property
    def seat(self) -> Seat:
        return Seat(self.member_id, self.directory_id)

    def is_in(self, membership: Membership) -> bool:
        return self.seat.is_in(membership)

    def _after_turn(self, loop: NodeLoop) -> None:
        self.known = loop.node.cluster.own_membership.newest
        self.transports.add(cast(SimulatedPeers, loop.node.sockets.peers))
        delay_s = self.replay_turn_s if loop.node.is_replaying else 0.0
        self._processor.wake_s_max = WAKE_S_MAX + delay_s
        if self.has_small_appends:
            force_setattr(loop.node.core.config, "max_append_bytes", 1)
            loop.node.core.raft.tracker.count_max = 2
        super()._after_turn(loop)
        for observe in self.after_turns:
            observe(self)

    def _on_error(self, error: BaseException) -> None:
        if isinstance(error, PowerLost):
            self.on_interrupted()
        else:
            if self.loop is not None:
                self.known = self.real.cluster.own_membership.newest
            self.disk.calm()  # the node is about to close its files
            super()._on_error(error)
