"""A node whose log comes from another bootstrap of the cluster, because of mistakes at its first
start.

nemesis.py uses this module as a fault. The node has the id and the peer
address of a member. Clients never reach the node. Otherwise they would get acknowledgements from
another cluster, and the checks could not find the written data here.
"""

import random
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from integration.simulator.cluster import SimulatedNodes, member_of
from integration.simulator.machine.environment import Networks
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import ClientNetwork, Links, PeerNetwork, address_of
from integration.simulator.simulation import Violation
from integration.simulator.snapshot_network import SnapshotNetwork
from metastore.client import ops
from metastore.node.raft.model import RaftRole
from metastore.node.settings.values import ListedMember
from metastore.node.storage.identity import LostData, OtherBootstrap, RemovedFromCluster
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel

_BEYOND = 1000  # machine numbers above this are not among the endpoints of clients
WRITES_MAX = 60


class MistakenNode:
    """A node that was started with a wrong member list. `bootstrap` gives it its own log.
    `meet` starts the node among the real members, and `end` removes it. The steps of the node raise
    Violation if the real members accept the node."""

    def __init__(self, cluster: SimulatedNodes, node_id: int, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._has_ended = False
        simulation = cluster.simulation
        conditions = cluster.network
        links = Links()
        self._separate_networks = Networks(
            PeerNetwork(simulation, conditions, links),
            ClientNetwork(simulation, conditions, links),
            SnapshotNetwork(simulation, conditions, links),
        )
        settings = cluster.nodes[node_id].settings
        unused = str(settings.binds._replace(client=address_of(_BEYOND + node_id, "client")))
        settings = replace(settings, address=unused, listen=unused, join=())
        self.node = SimulatedNode(
            simulation, settings, self._separate_networks, cluster.processor, MistakenNodeWatcher()
        )
        # Separate from the random numbers of the real node.
        self.node.rng = random.Random(rng.getrandbits(64))
        self.node.disk = self.node.disk.__class__(random.Random(rng.getrandbits(64)))

    def bootstrap(self) -> None:
        """Starts the node with a member list that names only itself."""
        self._set_members([member_of(self.node.node_id)])
        self.node.forget_identity()
        self.node.start()

    def write(self) -> None:
        """Adds entries to the log of the node, so that its indexes and terms overlap with those of
        the real log."""
        if self.node.loop is not None:
            for number in range(self._rng.randrange(1, WRITES_MAX)):
                request = schema.encode_request([ops.put(f"mistaken/{number}", "lost")])
                frame = envelope.Request(1, ReadLevel.LINEARIZABLE, request).encode()
                clients: Any = self.node.real.sockets.clients
                clients.arrive(b"nobody who waits", [frame])

    def meet(self) -> None:
        """Starts the node again, with the correct member list and among the real members."""
        if self._has_ended:
            return
        self.node.kill()
        self.node.move_to(self._cluster.networks)
        self._set_members([member_of(node_id) for node_id in self._cluster.nodes])
        self.node.start()

    def end(self) -> None:
        self._has_ended = True
        self.node.kill()

    def _set_members(self, members: Sequence[ListedMember]) -> None:
        self.node.settings = replace(self.node.settings, members=tuple(members))


class MistakenNodeWatcher:
    """Implements node.Watchers. The node may be the leader of itself, but of no other node."""

    def __init__(self) -> None:
        self._origin = 0

    def on_start(self, node: SimulatedNode) -> None:
        bootstrap = node.real.cluster.own_membership.log_bootstrap
        self._origin = bootstrap.origin if bootstrap is not None else 0

    def on_turn(self, node: SimulatedNode) -> None:
        core, bootstrap = node.real.core, node.real.cluster.own_membership.log_bootstrap
        if bootstrap is None or bootstrap.origin != self._origin:
            raise Violation(f"node {node.node_id} took the log of another bootstrap")
        voters = core.raft.configuration.all_voters
        if core.role is RaftRole.LEADER and voters != {node.node_id}:
            raise Violation(f"node {node.node_id} of another bootstrap leads {sorted(voters)}")

    def on_appending(self, node: SimulatedNode, job: Any) -> None:
        """Does nothing, because the log belongs only to this node."""

    def on_durable(self, node: SimulatedNode, messages: Any) -> None:
        """Does nothing, because the log belongs only to this node."""

    def on_end(self, node: SimulatedNode, error: BaseException | None) -> None:
        refusals = (OtherBootstrap, LostData, RemovedFromCluster)
        if error is not None and not isinstance(error, refusals):
            raise Violation(f"node {node.node_id} of another bootstrap ended: {error!r}") from error
