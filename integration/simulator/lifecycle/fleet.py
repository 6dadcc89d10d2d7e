"""All data directories that a cluster ever had, their machines, and the partitions between them.

The methods take no simulated time. They avoid the limits in docs/python/guarantees.md that can lose
a write, so that no check needs an excuse for a lost write.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from typing import NamedTuple

from integration.simulator.cluster import CLUSTER_ID, member_of
from integration.simulator.lifecycle.checkers import LifecycleCheckers
from integration.simulator.lifecycle.options import LifecycleOptions
from integration.simulator.lifecycle.server import Server
from integration.simulator.machine.environment import Networks
from integration.simulator.network import ClientNetwork, Links, PeerNetwork, address_of
from integration.simulator.simulation import Simulation
from integration.simulator.snapshot_network import SnapshotNetwork
from metastore.node.member_record import Membership
from metastore.node.raft.model import EntryType
from metastore.node.settings.checks import complete
from metastore.node.settings.schema import Settings
from metastore.node.settings.values import ListedMember


def machines_of(member_id: int) -> range:
    """Returns the machines on which the directories of a member run."""
    return range(10 * member_id, 10 * member_id + 3)


def listed_at(member_id: int, machine: int, role: str = "voter") -> ListedMember:
    return replace(member_of(machine, role), node_id=member_id)


class Side(NamedTuple):
    """A part of the network. If it `leaks`, registrations and probes still cross its border."""

    number: int
    leaks: bool


MAIN_SIDE = Side(0, leaks=True)


class Fleet:
    """`nodes` has the servers by their numbers. `report` gets a line for each action."""

    def __init__(
        self, simulation: Simulation, options: LifecycleOptions, report: Callable[[str], None]
    ) -> None:
        self.simulation = simulation
        self.options = options
        self.nodes: dict[int, Server] = {}
        self.checkers = LifecycleCheckers(self.nodes)
        self.after_turns: list[Callable[[Server], None]] = []
        self.disturbed_s = 0.0  # the time of the last action
        self._report = report
        self._raft_links, self._client_links = Links(), Links()
        self.networks = Networks(
            PeerNetwork(simulation, options.network, self._raft_links),
            ClientNetwork(simulation, options.network, self._client_links),
            SnapshotNetwork(simulation, options.network, self._raft_links),
        )
        self._sides: dict[int, Side] = {}  # by machine
        self._written_back: dict[Server, object] = {}  # the last ordinary entry at that time

    def note(self, action: str) -> None:
        self.disturbed_s = self.simulation.now
        self._report(action)

    # Looking

    @property
    def membership(self) -> Membership:
        """The newest member list that any node has applied."""
        return self.checkers.membership

    def listed(self) -> list[Server]:
        return [server for server in self.nodes.values() if server.is_in(self.membership)]

    def voters(self) -> list[Server]:
        """Returns the listed voters that have a log, without which a node does not vote.

        This excuses the stall of a majority that needs an initial member that has missed the
        bootstrap (docs/operations/runbooks/lost-quorum.md)."""
        ids = self.membership.voter_ids
        return [one for one in self.listed() if one.member_id in ids and one.known.index]

    def running(self) -> list[Server]:
        return [server for server in self.nodes.values() if server.is_running]

    def leader_or_none(self) -> Server | None:
        leaders = [server for server in self.nodes.values() if server.leads and server.is_awake]
        return max(leaders, key=lambda server: server.real.core.term, default=None)

    def directories_of(self, member_id: int) -> list[Server]:
        return [server for server in self.nodes.values() if server.member_id == member_id]

    def side_of(self, server: Server) -> Side:
        return self._sides[server.machine]

    def connected_groups(self) -> Iterable[list[Server]]:
        """Returns the voters that run on each side, without frozen ones."""
        groups = defaultdict(list)
        for server in self.voters():
            if server.is_running and not server.is_asleep:
                groups[self.side_of(server)].append(server)
        return groups.values()

    # Directories and settings

    def create(self, own: ListedMember, members: Sequence[ListedMember] = ()) -> Server:
        """Returns a new server with an empty disk. Without `members`, it uses `join`."""
        number = 100 * own.node_id + len(self.directories_of(own.node_id)) + 1
        settings = self._settings(own, members)
        server = Server(self.simulation, number, settings, self.networks, self.checkers)
        server.after_turns = self.after_turns
        server.replay_turn_s = self.options.slowness_s
        server.has_small_appends = self.options.has_small_appends
        server.disk.slowness_s = server.rng.choice((0.0, 0.0, self.options.slowness_s))
        self.nodes[number] = server
        self._set_sides(dict.fromkeys(machines_of(own.node_id), MAIN_SIDE) | self._sides)
        return server

    def _settings(self, own: ListedMember, members: Sequence[ListedMember]) -> Settings:
        others = [server for server in self.listed() if server.member_id != own.node_id]
        settings = Settings(
            node_id=own.node_id,
            data_dir=Path("/data"),
            cluster_id=CLUSTER_ID,
            members=tuple(members),
            join=() if members else tuple(address_of(one.machine, "client") for one in others),
            role=own.role,
            address=str(own.addresses),
            insecure=True,
            log_level="error",
            **self.options.settings,
        )
        return complete(settings, {})

    def current_list(self, own: ListedMember) -> list[ListedMember]:
        """Returns the `members` setting that an operator would write for this node now."""
        by_id = {server.member_id: server.settings.own_member for server in self.listed()}
        return [member for _, member in sorted((by_id | {own.node_id: own}).items())]

    def could_bootstrap(self, member_id: int, members: Sequence[ListedMember]) -> bool:
        """Returns whether an empty disk with this list could complete a second cluster."""
        applicants = {
            server.member_id
            for server in self.nodes.values()
            if list(server.settings.initial_members) == list(members)
        }
        return len(applicants | {member_id}) == len(members) and all(
            len(disks) > 1 or not disks[0].known.index
            for disks in map(self.directories_of, applicants - {member_id})
        )

    def move(self, server: Server, machine: int) -> None:
        """Restarts the node at another address. Its other settings stay, except that a sole member
        refuses `join` at a new address (docs/internals/membership.md#split-brain-protection)."""
        self.note(f"{server} moves to machine {machine}")
        self._kill(server)
        server.moved_s = self.simulation.now
        address = str(member_of(machine).addresses)
        server.settings = replace(server.settings, address=address, listen=address)
        known = server.known
        is_sole_member = server.is_in(known) and known.active_ids == {server.member_id}
        if is_sole_member and server.settings.join:
            own = listed_at(server.member_id, machine)
            server.settings = self._settings(own, [own])
        self.start(server)

    def update_addresses(self, server: Server) -> None:
        """Restarts the node with the present addresses of all members, unless it has them. A node
        without a log gets them as `join`, so that it cannot take part in a bootstrap."""
        own = server.settings.own_member
        members = [replace(member, role="voter") for member in self.current_list(own)]
        settings = self._settings(own, members if server.known.index else ())
        if settings != server.settings:
            self.note(f"{server} gets the present addresses")
            self._kill(server)
            server.settings = settings
            self.start(server)

    # Processes

    def start(self, server: Server) -> None:
        """Starts or wakes the node. Another directory that runs on its machine is taken out."""
        self.wake(server)
        if not server.is_running:
            for other in self.running():
                if other.machine == server.machine:
                    self.kill(other)
            self.note(f"{server} starts on machine {server.machine}")
            server.start()

    def freeze(self, server: Server) -> None:
        self.note(f"{server} freezes")
        server.froze_s = self.simulation.now
        server.sleep()

    def wake(self, server: Server) -> None:
        if server.is_asleep:
            self.note(f"{server} wakes")
            server.woke_s = self.simulation.now
            server.wake()

    def kill(self, server: Server) -> None:
        self.note(f"{server} is killed")
        self._kill(server)

    def _kill(self, server: Server) -> None:
        if server.is_running:
            server.kill()

    def lose_power(self, server: Server) -> None:
        self.note(f"{server} loses power")
        if server.settings.sync != "always":
            self._protect_unsynced_writes(server)
        server.lose_power()

    def _protect_unsynced_writes(self, server: Server) -> None:
        """Without syncs, a write survives one power loss only if all other nodes have it.
        Otherwise, the kernel happens to have written it just in time."""
        entry = self._last_ordinary_entry(server)
        if entry == self._written_back.get(server):
            return
        others = [voter for voter in self.voters() if voter is not server]
        acknowledged = self.checkers.acknowledged
        is_everywhere = len(others) >= 2 and all(entry in acknowledged[one] for one in others)
        self.write_back(others if is_everywhere else [server])

    def write_back(self, servers: Iterable[Server]) -> None:
        for server in servers:
            server.disk.write_back()
            self._written_back[server] = self._last_ordinary_entry(server)

    def _last_ordinary_entry(self, server: Server) -> object:
        entries = reversed(self.checkers.acknowledged[server])
        return next((entry for entry in entries if entry.type is EntryType.NORMAL), None)

    # Partitions

    def separate(self, servers: Collection[Server], rng: random.Random) -> None:
        """Puts the machines of these servers on a side of their own."""
        number = max(side.number for side in self._sides.values()) + 1
        side = Side(number, leaks=rng.random() < self.options.leaks)
        self.note(f"{list(servers)} cut off" + (", except for registrations" if side.leaks else ""))
        self._set_sides(self._sides | {server.machine: side for server in servers})

    def reconnect(self, server: Server) -> None:
        if self.side_of(server) != MAIN_SIDE:
            self.note(f"{server} is reconnected")
            self._set_sides(self._sides | {server.machine: MAIN_SIDE})

    def cut_one_way(self, rng: random.Random) -> None:
        """Cuts random directions between Raft ports, until `mend_cuts` or the next partition."""
        machines = sorted({server.machine for server in self.running()})
        cuts = [link for link in permutations(machines, 2) if rng.random() < 0.4]
        self.note(f"the directions {cuts} are cut")
        for source, target in cuts:
            self._raft_links.cut(source, target)

    def mend_cuts(self) -> None:
        self.note("the cuts end")
        self._set_sides(self._sides)

    def _set_sides(self, sides: dict[int, Side]) -> None:
        self._sides = sides
        self._raft_links.heal()
        self._client_links.heal()
        for source, target in permutations(sides, 2):
            if sides[source] != sides[target]:
                self._raft_links.cut(source, target)
                if not (sides[source].leaks and sides[target].leaks):
                    self._client_links.cut(source, target)
