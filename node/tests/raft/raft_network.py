"""A network of cores in memory, for tests. Contains no tests.

    network = Network.of(3)             # messages arrive at once; no PreVote, no CheckQuorum
    network.campaign(1); network.propose(1, b"x"); network.isolate(3); network.heal()

    network = Network.bootstrapped(seed=1)  # messages take a tick; Raft's properties are checked
    network.elect(1); network.try_change(1, "l4"); network.kill(2); network.catch_up()

Time passes only in `pass_ticks` and in the functions that wait. Messages can be lost, duplicated or
delayed. Servers can be killed (with or without losing unsynced data) or paused. All random
events follow from the seed. A voter without a server is a hole: messages to it are lost.
"""

import heapq
import itertools
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from metastore.node.raft.messages import InstallSnapshot, Message
from metastore.node.raft.model import (
    ConfigurationChange,
    ConfigurationState,
    HardState,
    ProposalDropped,
    RaftError,
    Snapshot,
    Transition,
)
from metastore.node.tests.raft.change_group import changes
from metastore.node.tests.raft.raft_checks import Broken, Checks
from metastore.node.tests.raft.raft_server import Server

PROTECTIONS: dict[str, Any] = {"pre_vote": True, "check_quorum": True, "step_down_on_removal": True}
# The settings of a real node, but with fewer heartbeats than ticks to save time.
AS_A_NODE: dict[str, Any] = {
    **PROTECTIONS,
    "disable_proposal_forwarding": True,
    "heartbeat_ticks": 3,
}
TICKS_MAX = 400  # limit for a wait that should succeed
# Tests need far fewer. A higher number means that two nodes send each other messages without end.
DELIVERIES_MAX = 100_000


class Network:
    """Servers by id, and the links between them. Two leaders in one term raise Broken."""

    def __init__(self, *servers: Server, seed: int = 0) -> None:
        self.servers = {server.id: server for server in servers}
        self.random = random.Random(seed)
        self.checks = Checks()
        self.now = 0
        self.delivered: list[Message] = []
        self.copies = 1  # how often each message is delivered, one copy directly after another
        self._is_bootstrapped = False
        self._make_server: Callable[..., Server] = Server
        self._settings: dict[str, Any] = {}
        self._in_flight: list[tuple[int, int, Message]] = []
        self._numbers = itertools.count()  # orders the messages that are due in the same tick
        self._proposals = itertools.count(1)
        self.heal()

    @classmethod
    def of(cls, count: int, *, holes: Sequence[int] = (), **settings: Any) -> Network:
        """Returns a network of the voters 1 to `count`, with empty logs."""
        voters = range(1, count + 1)
        return cls(
            *(Server(node, voters=voters, **settings) for node in voters if node not in holes)
        )

    @classmethod
    def with_logs(cls, *logs: Sequence[int] | None, **settings: Any) -> Network:
        """Returns a network with one voter per log, from id 1 on. None is a hole."""
        voters = range(1, len(logs) + 1)
        return cls(
            *(
                Server(node, voters=voters, log=log, **settings)
                for node, log in zip(voters, logs, strict=True)
                if log is not None
            )
        )

    @classmethod
    def as_nodes(cls, count: int, seed: int = 0, **settings: Any) -> Network:
        """Like `of`, but with the settings of a real node, and election timeouts from a seed."""
        ids, settings = range(1, count + 1), AS_A_NODE | settings
        return cls(
            *(Server(n, voters=ids, random=random.Random(seed * 100 + n), **settings) for n in ids)
        )

    @classmethod
    def bootstrapped(
        cls,
        seed: int = 0,
        voters: Sequence[int] = (1, 2, 3),
        *,
        learners: Sequence[int] = (),
        server: Callable[..., Server] = Server,
        **settings: Any,
    ) -> Network:
        """Returns a cluster whose members start from a common snapshot, as real nodes do.

        A message takes at least one tick, the sender of a snapshot learns whether it arrived, and
        all checks of raft_checks.py run. `server` can be a faulty driver.
        """
        network = cls(seed=seed)
        network._is_bootstrapped, network._make_server = True, server
        network._settings = PROTECTIONS | settings
        configuration = ConfigurationState(voters=tuple(voters), learners=tuple(learners))
        first = Snapshot(1, 1, configuration)
        for node_id in (*voters, *learners):
            network.add(node_id, snapshot=first, hard_state=HardState(1, 0, 1))
        return network

    def __getitem__(self, node_id: int) -> Server:
        return self.servers[node_id]

    # Servers

    def add(self, node_id: int, **contents: Any) -> Server:
        """Adds a server with a new data directory, which is empty without `contents`."""
        settings = self._settings | contents
        server = self.servers[node_id] = self._make_server(node_id, voters=(), **settings)
        server.watcher = self.checks
        return server

    def kill(self, *node_ids: int, power: bool = True) -> None:
        for node_id in node_ids:
            self.servers[node_id].stop(power=power)

    def restart(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.servers[node_id].start()

    # Links

    def cut(self, one: int, other: int) -> None:
        """Cuts both directions."""
        self._cut |= {(one, other), (other, one)}

    def drop(self, sender: int, to: int) -> None:
        """Cuts one direction."""
        self._cut.add((sender, to))

    def isolate(self, node_id: int) -> None:
        self._isolated.add(node_id)

    def ignore(self, message_class: type[Message]) -> None:
        self._ignored.add(message_class)

    def partition(self, *groups: Iterable[int]) -> None:
        """Allows messages only within each group, and removes all other cuts. A server that is in
        no group is isolated.
        """
        kept = {pair for group in groups for pair in itertools.permutations(group, 2)}
        self._cut = set(itertools.permutations(self.servers, 2)) - kept

    def heal(self) -> None:
        """Removes all faults of the links."""
        self._cut: set[tuple[int, int]] = set()
        self._isolated: set[int] = set()
        self._ignored: set[type[Message]] = set()
        # Called for every message. If it returns False, the message is dropped.
        self.filter: Callable[[Message], bool] = lambda message: True
        self.loss = self.doubling = 0.0  # probabilities
        self.delay_max = 0  # ticks

    # Events

    def campaign(self, node_id: int) -> None:
        """Lets the node start an election, as after an election timeout."""
        self.servers[node_id].core.campaign()
        self.settle()

    def propose(self, node_id: int, data: bytes = b"somedata") -> None:
        """Proposes data on the node. Raises the exceptions of the node."""
        self.servers[node_id].core.propose(data)
        self.settle()

    def beat(self, node_id: int) -> None:
        """Lets the node send heartbeats if it leads. Its election timer does not advance."""
        self.servers[node_id].core.beat()
        self.settle()

    def tick(self, node_id: int, count: int = 1) -> None:
        """Advances the clock of this node only."""
        for _ in range(count):
            self.servers[node_id].tick()
            self.settle()

    def change(self, node_id: int, change: ConfigurationChange) -> None:
        self.servers[node_id].core.propose_change(change)
        self.settle()

    def try_propose(self, node_id: int, data: str) -> bool:
        """Proposes data on a node. Returns whether the node appended it."""
        return self._try(node_id, lambda: self.servers[node_id].core.propose(data.encode()))

    def try_change(
        self, node_id: int, text: str, *, transition: Transition = Transition.AUTO
    ) -> bool:
        """Proposes a change such as "v4 r1" on a node. Returns whether the node appended it."""
        change = ConfigurationChange(tuple(changes(text)), transition)
        return self._try(node_id, lambda: self.servers[node_id].core.propose_change(change))

    def _try(self, node_id: int, request: Callable[[], None]) -> bool:
        if not self.servers[node_id].leads:
            return False
        try:
            request()
        except ProposalDropped:
            return False
        self.work(self.servers[node_id])
        self._deliver_due()
        return True

    # Messages

    def send(self, *messages: Message) -> None:
        """Sends messages, which may name any sender, and calls settle()."""
        for message in messages:
            self._send(message)
        self.settle()

    def settle(self) -> None:
        """Lets all servers work and delivers messages until none is due. No time passes."""
        for server in self.running:
            self.work(server)
        self._deliver_due()

    def work(self, server: Server) -> None:
        """Lets one server do its work, and sends its messages."""
        for message in server.read():
            self._send(message)
            if self.random.random() < self.doubling:
                self._send(message)
        if self._is_bootstrapped and server.is_running:
            self.checks.observe(server)

    def _send(self, message: Message) -> None:
        if message.to not in self.servers:
            return
        late = self.random.randrange(self.delay_max + 1) if self.delay_max else 0
        self._queue(int(self._is_bootstrapped) + late, message)

    def _queue(self, ticks: int, message: Message) -> None:
        heapq.heappush(self._in_flight, (self.now + ticks, next(self._numbers), message))

    def _deliver_due(self) -> None:
        for _ in range(DELIVERIES_MAX):
            if not self._in_flight or self._in_flight[0][0] > self.now:
                return
            _, _, message = heapq.heappop(self._in_flight)
            server = self.servers[message.to]
            if server.is_running and server.is_paused:
                self._queue(1, message)  # it waits in the socket, as for a real process
                continue
            arrived = server.is_running and self._arrives(message) and self._deliver(message)
            if self._is_bootstrapped and isinstance(message, InstallSnapshot):
                self._report_snapshot(message, arrived)
        raise AssertionError(f"the network is not quiet after {DELIVERIES_MAX} deliveries")

    def _arrives(self, message: Message) -> bool:
        return (
            (message.sender, message.to) not in self._cut
            and not self._isolated & {message.sender, message.to}
            and self.random.random() >= self.loss
            and type(message) not in self._ignored
            and self.filter(message)
        )

    def _deliver(self, message: Message) -> bool:
        """Returns whether the core accepted the message. A refused one counts as lost."""
        server, is_accepted = self.servers[message.to], False
        for _ in range(self.copies):
            self.delivered.append(message)
            with suppress(RaftError):
                server.step(message)
                is_accepted = True
        self.work(server)
        return is_accepted

    def _report_snapshot(self, message: InstallSnapshot, arrived: bool) -> None:
        sender = self.servers[message.sender]
        if sender.is_running:
            sender.core.report_snapshot(message.to, arrived)
            if not sender.is_paused:
                self.work(sender)

    # Time

    def pass_ticks(self, count: int = 1) -> None:
        """In each tick, advances all running servers and delivers the messages that are due."""
        for _ in range(count):
            self.now += 1
            for server in self.running:
                server.tick()
                self.work(server)
            self._deliver_due()
            for server in self.running:
                self.checks.check_one_leader(server)
            if self._is_bootstrapped:
                self.checks.compare(one for one in self.servers.values() if one.is_running)

    def wait(self, until: Callable[[], bool], what: str, ticks_max: int = TICKS_MAX) -> int:
        """Runs ticks until the condition is true and returns their number. Raises Broken after
        `ticks_max` ticks.
        """
        for ticks in range(ticks_max + 1):
            if until():
                return ticks
            self.pass_ticks()
        raise Broken(f"not within {ticks_max} ticks: {what} ({self})")

    def decide(self, ticks_max: int) -> int:
        """Proposes new data to all nodes that regard themselves as leader, until a leader has
        applied it. Returns the number of ticks.
        """
        data = b"%d" % next(self._proposals)
        return self.wait(lambda: self._decides(data), "something new is decided", ticks_max)

    def _decides(self, data: bytes) -> bool:
        for server in self.running:
            if not server.leads:
                continue
            if any(entry.data == data for entry in server.applied):
                return True
            if data not in server.data:
                with suppress(ProposalDropped):  # e.g. during a leadership transfer
                    self.propose(server.id, data)
        return False

    def elect(self, node_id: int) -> Server:
        """Makes a node start an election now, and waits until it leads."""
        server = self.servers[node_id]
        server.core.campaign()
        self.work(server)
        self.wait(lambda: server.leads and server.core.raft.has_committed_in_term, "an election")
        return server

    def transfer(self, to: int) -> None:
        """Transfers the leadership and waits until the new leader leads."""
        leader = self.leader
        if leader is not None:
            leader.core.transfer_leadership(to)
            self.work(leader)
        self.wait(lambda: self.servers[to].leads, f"node {to} leads")

    def catch_up(self, *node_ids: int) -> None:
        """Waits until these members, or all running ones, have applied all entries of the
        leader."""
        self.wait(lambda: self._has_caught_up(node_ids), "all as far as the leader")

    def _has_caught_up(self, node_ids: Sequence[int]) -> bool:
        leader = self.leader
        if leader is None or leader.applied_index != leader.core.last_index:
            return False
        awaited = [self.servers[node] for node in node_ids or leader.core.raft.tracker.ids]
        return all(
            server.applied_index == leader.applied_index
            for server in awaited
            if server.is_running and not server.is_paused
        )

    # Inspection

    @property
    def running(self) -> list[Server]:
        """The servers that are neither killed nor paused."""
        return [one for one in self.servers.values() if one.is_running and not one.is_paused]

    @property
    def leader(self) -> Server | None:
        """The leader with the highest term."""
        leaders = [server for server in self.servers.values() if server.leads]
        return max(leaders, key=lambda server: server.core.term, default=None)

    def __str__(self) -> str:
        return "; ".join(
            f"{server.id} {server.core.role.value if server.is_running else 'down'} "
            f"term {server.core.term} commit {server.core.commit_index}/{server.core.last_index} "
            f"{server.members}"
            for server in self.servers.values()
        )
