"""A simulated network whose members can be added and removed, with a seed for all random events.
Contains no tests.

    network = MemberNetwork(seed=1, voters=(1, 2, 3))
    leader = network.elect(1)
    network.change(1, "l4"); network.settle()

Time passes in steps. A message takes at least one step. Messages can be lost, duplicated or
delayed. Members can be killed (with or without losing unsynced data), paused, or wiped. A member
ignores another member whose data directory differs from the recorded one. The record is in
`directories`, or was received from a leader.
"""

import heapq
import json
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from change_group import changes
from member_checks import Broken, Checks
from member_server import ELECTION_TIMEOUT_TICKS, Disk, MemberServer, without_data

from metastore.node.raft.errors import ProposalDropped, RaftError
from metastore.node.raft.messages import InstallSnapshot, Message
from metastore.node.raft.model import (
    ConfigurationChange,
    ConfigurationState,
    Snapshot,
    Transition,
)

__all__ = ["Broken", "MemberNetwork", "MemberServer"]

Link = tuple[int, int]  # the data directories of sender and receiver at the time of sending
ASKED_AFTER_TICKS = 2 * ELECTION_TIMEOUT_TICKS
STEPS_MAX = 400  # limit for a wait that should succeed


class MemberNetwork:
    """Servers by id. `server` creates them, and can be a sabotaged class."""

    def __init__(
        self,
        seed: int = 0,
        voters: Sequence[int] = (1, 2, 3),
        *,
        learners: Sequence[int] = (),
        witnesses: Sequence[int] = (),
        server: Callable[..., MemberServer] = MemberServer,
        is_admission_checked: bool = True,
        is_asked: bool = True,
        **settings: Any,
    ) -> None:
        self.random = random.Random(seed)
        self.witnesses = frozenset(witnesses)
        self.checks = Checks(witnesses)
        self.settings = settings
        self.now = 0
        self.loss = self.doubling = 0.0
        self.delay_max = 0
        self._is_admission_checked = is_admission_checked
        self._is_asked = is_asked
        self._make_server = server
        self._in_flight: list[tuple[int, int, Link, Message]] = []
        self._sent_count = 0
        self._disks_count = 0
        self._cut: set[tuple[int, int]] = set()
        self.servers: dict[int, MemberServer] = {}
        first = self._first_snapshot(voters, learners)
        for node_id in (*voters, *learners):
            self.add(node_id, first)

    def _first_snapshot(self, voters: Sequence[int], learners: Sequence[int]) -> Snapshot:
        """Returns the initial snapshot of all founding members. Their data directories are numbered
        in order.
        """
        directories = {node: place for place, node in enumerate((*voters, *learners), 1)}
        data = json.dumps({"data": [], "directories": directories}).encode()
        configuration = ConfigurationState(voters=tuple(voters), learners=tuple(learners))
        return Snapshot(1, 1, configuration, data)

    def __getitem__(self, node_id: int) -> MemberServer:
        return self.servers[node_id]

    def add(self, node_id: int, first: Snapshot | None = None) -> MemberServer:
        """Adds a member with an empty disk. A founding member also gets the first snapshot."""
        self._disks_count += 1
        settings = dict(self.settings)
        if node_id in self.witnesses:
            settings.setdefault("never_campaigns", True)
        disk = Disk(self._disks_count, first)
        self.servers[node_id] = self._make_server(node_id, disk, self.checks, **settings)
        return self.servers[node_id]

    # Faults

    def cut(self, *pairs: tuple[int, int]) -> None:
        """Cuts one direction for each pair (sender, receiver)."""
        self._cut.update(pairs)

    def part(self, *groups: Iterable[int]) -> None:
        """Allows messages only within each group. A member that is in no group is isolated."""
        self._cut.clear()
        together = {(a, b) for group in map(list, groups) for a in group for b in group}
        ids = list(self.servers)
        self.cut(*((a, b) for a in ids for b in ids if a != b and (a, b) not in together))

    def heal(self) -> None:
        self._cut.clear()
        self.loss, self.doubling, self.delay_max = 0.0, 0.0, 0

    def kill(self, *node_ids: int, power: bool = True) -> None:
        for node_id in node_ids:
            self.servers[node_id].stop(power=power)

    def restart(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.servers[node_id].start()

    def wipe(self, node_id: int) -> None:
        """Restarts the member without its data."""
        self.servers[node_id].stop(power=True)
        self.add(node_id)

    # Requests

    def propose(self, node_id: int, data: str) -> bool:
        return self._ask(node_id, lambda: self.servers[node_id].core.propose(data.encode()))

    def change(
        self,
        node_id: int,
        text: str,
        *,
        transition: Transition = Transition.AUTO,
        directories: Mapping[int, int] | None = None,
    ) -> bool:
        """Proposes a change such as "v4 r1" on a node. Returns whether the node appended it."""
        context = json.dumps(directories).encode() if directories else b""
        change = ConfigurationChange(tuple(changes(text)), transition, context)
        return self._ask(node_id, lambda: self.servers[node_id].core.propose_change(change))

    def _ask(self, node_id: int, request: Callable[[], None]) -> bool:
        if not self.servers[node_id].leads:
            return False
        try:
            request()
        except ProposalDropped:
            return False
        self.work(self.servers[node_id])
        return True

    # Time

    def step(self) -> None:
        """Advances all running members by one tick, then delivers the messages that are due."""
        self.now += 1
        for server in list(self.servers.values()):
            if server.is_running and not server.is_paused:
                server.core.tick()
                self.work(server)
                self._maybe_ask(server)
        while self._in_flight and self._in_flight[0][0] <= self.now:
            _, _, link, message = heapq.heappop(self._in_flight)
            self._deliver(link, message)
        self.checks.compare(server for server in self.servers.values() if server.is_running)

    def steps(self, count: int) -> None:
        for _ in range(count):
            self.step()

    def run(self, until: Callable[[], bool], what: str, steps_max: int = STEPS_MAX) -> None:
        """Runs steps until the condition is true. Raises Broken after `steps_max` steps."""
        for _ in range(steps_max):
            if until():
                return
            self.step()
        raise Broken(f"not within {steps_max} steps: {what} ({self})")

    def work(self, server: MemberServer) -> None:
        for message in server.work():
            if message.to in self.witnesses:
                message = without_data(message)
            self._send(server, message)
            if self.random.random() < self.doubling:
                self._send(server, message)
        if server.is_running:
            self.checks.observe(server)
            self.checks.count_changes(server)

    def _send(self, server: MemberServer, message: Message) -> None:
        receiver = self.servers.get(message.to)
        if receiver is None or not self._knows(server, receiver):
            return
        self._sent_count += 1
        late = self.random.randrange(self.delay_max + 1) if self.delay_max else 0
        link = (server.disk.directory_id, receiver.disk.directory_id)
        heapq.heappush(self._in_flight, (self.now + 1 + late, self._sent_count, link, message))

    def _deliver(self, link: Link, message: Message) -> None:
        server = self.servers[message.to]
        if server.is_running and server.is_paused:
            # The message waits in the socket, as for a real process that is paused.
            self._sent_count += 1
            later = (self.now + 1, self._sent_count, link, message)
            return heapq.heappush(self._in_flight, later)
        arrives = (
            server.is_running
            and (message.sender, message.to) not in self._cut
            and self.random.random() >= self.loss
            and self._is_admitted(link, message)
        )
        if arrives:
            try:
                server.core.step(message)
            except RaftError:
                arrives = False  # a refused message has the same effect as a lost one
            self.work(server)
        if isinstance(message, InstallSnapshot):
            self._report_snapshot(message, arrives)

    def _report_snapshot(self, message: InstallSnapshot, arrived: bool) -> None:
        sender = self.servers[message.sender]
        if sender.is_running:
            sender.core.report_snapshot(message.to, arrived)
            if not sender.is_paused:
                self.work(sender)

    def _is_admitted(self, link: Link, message: Message) -> bool:
        """Returns whether the message is accepted. A connection ends when the process at either end
        is replaced.
        """
        sender, receiver = self.servers[message.sender], self.servers[message.to]
        is_open = link == (sender.disk.directory_id, receiver.disk.directory_id)
        return is_open and self._knows(receiver, sender)

    def _knows(self, server: MemberServer, other: MemberServer) -> bool:
        """Returns whether the server accepts the other member's data directory. A recorded 0
        accepts any directory.
        """
        if not self._is_admission_checked:
            return True
        known = server.announced or server.directories
        return known.get(other.id, 0) in (0, other.disk.directory_id)

    def _maybe_ask(self, server: MemberServer) -> None:
        """Asks the leader for the member list if the server has had no leader for some time.

        A real node does the same, like a client. Its own record may be so old that it refuses the
        member that could send it a newer one.
        """
        server.silent_ticks = 0 if server.core.leader_id else server.silent_ticks + 1
        if server.announced and server.applied_index >= server.announced_index:
            server.announced = {}
        leader = self.leader
        if self._is_asked and leader is not None and server.silent_ticks > ASKED_AFTER_TICKS:
            is_reached = not {(server.id, leader.id), (leader.id, server.id)} & self._cut
            if is_reached and leader.applied_index > server.applied_index:
                server.announced, server.announced_index = leader.directories, leader.applied_index

    # Scenes

    @property
    def leader(self) -> MemberServer | None:
        """The leader with the highest term."""
        leaders = [server for server in self.servers.values() if server.leads]
        return max(leaders, key=lambda server: server.core.term, default=None)

    def elect(self, node_id: int) -> MemberServer:
        """Makes a node start an election now, and waits until it leads."""
        server = self.servers[node_id]
        server.core.campaign()
        self.work(server)
        self.run(lambda: server.leads and server.core.raft.has_committed_in_term, "an election")
        return server

    def transfer(self, to: int) -> None:
        """Transfers the leadership and waits until the new leader leads."""
        leader = self.leader
        if leader is not None:
            leader.core.transfer_leadership(to)
            self.work(leader)
        self.run(lambda: self.servers[to].leads, f"node {to} leads")

    def settle(self, *node_ids: int) -> None:
        """Waits until these members, or all running ones, have applied all entries of the
        leader."""
        self.run(lambda: self._is_settled(node_ids), "all as far as the leader")

    def _is_settled(self, node_ids: Sequence[int]) -> bool:
        leader = self.leader
        if leader is None or leader.applied_index != leader.core.last_index:
            return False
        awaited = [self.servers[node] for node in node_ids or leader.core.raft.tracker.ids]
        return all(
            server.applied_index == leader.applied_index
            for server in awaited
            if server.is_running and not server.is_paused
        )

    def __str__(self) -> str:
        return "; ".join(
            f"{server.id} {server.core.role.value if server.is_running else 'down'} "
            f"term {server.core.term} commit {server.core.commit_index}/{server.core.last_index} "
            f"{server.members}"
            for server in self.servers.values()
        )
