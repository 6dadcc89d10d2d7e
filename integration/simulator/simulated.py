"""A cluster in the thread of the test: real nodes and clients, simulated network, disks and time.

Use this cluster to test how a program behaves when the cluster has faults. A minute with elections
takes milliseconds, and the same seed repeats the same run. The clients are the blocking clients of
the library. While a call waits, simulated time passes. Use one thread only, and no asyncio.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from types import TracebackType

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import OUTSIDE, NetworkConditions
from integration.simulator.simulation import Simulation
from metastore import Client
from metastore.client.cluster.node_status import StatusReply
from metastore.client.core.base_client import TIMEOUT_S
from metastore.testing.nodes import Engine

START_S_MAX = 60.0


class SimulatedCluster:
    """A cluster with simulated time, network and disks. It has a leader when it is created.

    The cluster is checked after every step: each term has one leader, no committed entry is lost,
    and more. If a check fails, integration.simulator.checkers.Violation ends the test.

    Args:
        nodes: The number of initial members. They have the ids 1, 2, 3 and so on.
        seed: The same seed gives the same run.
        engine: "memory" or "rocksdb".
        delay_s: The shortest and the longest delay of a message in seconds.
        loss: The probability that a message between nodes is lost.
        duplication: The probability that a message between nodes arrives twice.
        settings: Settings of every node, with the names of docs/operations/settings.md.

    Raises:
        ValueError: An argument is invalid.
        TimeoutError: No leader is elected.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        seed: int | str = 1,
        engine: Engine = "memory",
        delay_s: tuple[float, float] = (0.0002, 0.002),
        loss: float = 0.0,
        duplication: float = 0.0,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        if nodes < 1 or not 0.0 <= loss < 1.0 or not 0.0 <= duplication <= 1.0:
            raise ValueError("a cluster has 1 node or more; probabilities are from 0.0 to 1.0")
        if not 0.0 <= delay_s[0] <= delay_s[1]:
            raise ValueError(f"delay_s = {delay_s}: expected (least, most) in seconds")
        self.simulation = Simulation(seed)
        self._network = NetworkConditions(*delay_s, loss=loss, duplication=duplication)
        self._machines = SimulatedNodes(
            self.simulation,
            size=nodes,
            engine=engine,
            network=self._network,
            options=dict(settings or {}),
        )
        self._clients: list[Client] = []
        self._machines.start()
        self.wait_for("all nodes follow a leader", self._machines.has_settled, START_S_MAX)

    def __repr__(self) -> str:
        return f"<SimulatedCluster nodes={self.node_ids} leader={self.leader()} now={self.now:.3f}>"

    def __enter__(self) -> SimulatedCluster:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Closes the clients. No other resources need to be released."""
        for client in self._clients:
            client.close()
        self._clients.clear()

    # Looking

    @property
    def now(self) -> float:
        """The simulated seconds since the start of the simulation."""
        return self.simulation.now

    @property
    def node_ids(self) -> list[int]:
        """The ids of all nodes, sorted."""
        return sorted(self._machines.nodes)

    def leader(self) -> int:
        """Returns the node id of the leader, or 0 if there is none. If several nodes act as leader,
        returns the one with the highest term."""
        leader = self._machines.leader_or_none()
        return 0 if leader is None else leader.node_id

    def status(self, node_id: int) -> StatusReply:
        """Returns what the status socket of the node would send.

        Raises:
            RuntimeError: The node does not run.
        """
        board = self._node(node_id).real.status_board
        return StatusReply(board.answer("status"))

    def client(
        self,
        name: str = "",
        *,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
    ) -> Client:
        """Returns a client of all nodes. The options are those of metastore.Client.
        The client is closed with the cluster. Its calls wait in simulated time."""
        name = name or f"client {len(self._clients) + 1}"
        client = simulated_client(
            self.simulation,
            self._machines.networks.clients,
            self._machines.endpoints,
            name,
            timeout_s=timeout_s,
            is_pinned=is_pinned,
            use_sessions=use_sessions,
        )
        self._clients.append(client)
        return client

    # Time

    def run_for(self, seconds: float) -> None:
        """Lets `seconds` of simulated time pass."""
        self.simulation.run_for(seconds)

    def wait_for(self, what: str, condition: Callable[[], bool], limit_s: float = 60.0) -> None:
        """Lets time pass until the condition is true.

        Raises:
            TimeoutError: `limit_s` simulated seconds have passed. The message contains `what`.
        """
        if not self.simulation.run_until(condition, limit_s):
            raise TimeoutError(f"waited {limit_s} simulated seconds in vain for {what}")

    def at(self, delay_s: float, action: Callable[[], None]) -> None:
        """Runs `action` after `delay_s` simulated seconds, possibly during a call of a client. The
        action itself must not wait."""
        self.simulation.after(delay_s, action, "an action of the test")

    def settle(self, limit_s: float = 60.0) -> None:
        """Lets time pass until all running nodes have applied the same entries.

        Raises:
            TimeoutError: `limit_s` simulated seconds have passed.
        """
        self._machines.settle(limit_s)

    # Trouble

    def kill(self, node_id: int) -> None:
        """Ends the node as SIGKILL does. Data that the node has written stays on its machine."""
        self._node(node_id).kill()

    def lose_power(self, *node_ids: int) -> None:
        """Cuts the power of the given nodes, or of all nodes if none are given. Data that was not
        synced to disk may be lost."""
        for node_id in node_ids or self.node_ids:
            self._node(node_id).lose_power()

    def stop(self, node_id: int) -> None:
        """Stops the node as SIGTERM does. The node hands over the leadership and exits a little
        later."""
        self._node(node_id).stop()

    def start(self, *node_ids: int) -> None:
        """Starts the given nodes, or all nodes if none are given. Nodes that already run are
        skipped."""
        for node_id in node_ids or self.node_ids:
            node = self._node(node_id)
            if not node.is_running:
                node.start()

    def pause(self, node_id: int) -> None:
        """Pauses the node as SIGSTOP does."""
        self._node(node_id).sleep()

    def resume(self, node_id: int) -> None:
        """Lets a paused node continue."""
        self._node(node_id).wake()

    def partition(self, *sides: Iterable[int]) -> None:
        """Cuts all links between the sides. A node that is on no side can still reach all nodes."""
        groups = [tuple(side) for side in sides]
        for node_id in (node_id for group in groups for node_id in group):
            self._node(node_id)
        self._machines.links.partition(*groups)

    def isolate(self, node_id: int, *, from_clients: bool = False) -> None:
        """Cuts the links between one node and all other nodes. With `from_clients`, also cuts its
        links to the clients."""
        others = [other for other in self.node_ids if other != node_id]
        self.partition([node_id], others)
        if from_clients:
            self._machines.links.partition([node_id], [OUTSIDE])

    def cut(self, source: int, target: int) -> None:
        """Cuts one direction: messages from `source` no longer reach `target`."""
        self._node(source), self._node(target)
        self._machines.links.cut(source, target)

    def heal(self) -> None:
        """Restores all links. Messages are no longer lost or duplicated."""
        self._machines.links.heal()
        self._network.loss = self._network.duplication = 0.0

    def _node(self, node_id: int) -> SimulatedNode:
        node = self._machines.nodes.get(node_id)
        if node is None:
            node_ids: Collection[int] = self.node_ids
            raise ValueError(f"there is no node {node_id}; there are {node_ids}")
        return node
