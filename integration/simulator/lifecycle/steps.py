"""The steps of a lifecycle run: changes by an operator, absences of nodes, and faults."""

import random
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from integration.simulator.lifecycle.checkers import is_majority
from integration.simulator.lifecycle.clients import Clients
from integration.simulator.lifecycle.fleet import MAIN_SIDE, Fleet, listed_at, machines_of
from integration.simulator.lifecycle.options import Absence, Change, Fault, Moment
from integration.simulator.lifecycle.server import Server
from integration.simulator.lifecycle.triggers import Triggers
from metastore.node.storage.identity import RemovedFromCluster
from metastore.transport.protocol.member_ops import (
    Enrollment,
    MemberChange,
    MoveLeader,
    Promote,
    Remove,
    Role,
    member_change,
)

MEMBERS_MAX = 6
CHANGE_S_MAX = 6.0  # after this time, the next step begins although the change has not ended
ELECTION_S = 4.0  # enough for a registration and an election
DISK_OPERATIONS = ("write", "sync", "create", "rename", "rename", "remove")
JOINING = (Moment.ENROLLED, Moment.REGISTERED, Moment.FIRST_SNAPSHOT, Moment.FIRST_SNAPSHOT)


class Step:
    """One step, with its own random numbers. Only the methods for faults take no time."""

    def __init__(
        self, fleet: Fleet, clients: Clients, triggers: Triggers, rng: random.Random
    ) -> None:
        self._fleet = fleet
        self._clients = clients
        self._triggers = triggers
        self._rng = rng
        self._simulation = fleet.simulation
        self._options = fleet.options

    def take(self) -> None:
        """Takes a step in a cluster that works. Nodes leave more often than they return, so that
        they miss several changes."""
        fleet, rng = self._fleet, self._rng
        self.maybe_arm(0.25)
        absent = self._absent()
        is_aging = absent and not any(map(self._false_majority, absent))
        victim = self._victim()
        if len(fleet.membership.members) < 3 and rng.random() < 0.6:
            self._add()
        elif self._can_spare(victim) and rng.random() < (0.05 if absent else 0.7):
            self._leave_with_open_writes(victim)
        elif rng.random() < (0.8 if is_aging else 0.4):
            self._change(rng.choice(self._options.changes))
        elif absent and rng.random() < 0.2:
            self._bring_back(rng.choice(absent))
        else:
            self._fault(victim)
            if fleet.disturbed_s == self._simulation.now:  # otherwise, there was no possible victim
                self._let_time_pass()

    def repair(self) -> None:
        """Takes a step in a cluster that stalls: brings back members until they are a majority."""
        self.maybe_arm(0.25)
        absent = self._shuffled(self._absent())
        if self._rng.random() < 0.7:
            absent.sort(key=lambda server: -server.known.index)  # the stalest stays away
        for server in absent:
            self._bring_back(server)
            if is_majority(self._present(), self._fleet.membership):
                break

    def maybe_arm(self, share: float, among: Iterable[Moment] = Moment) -> None:
        """In this share of the calls, plans a fault for one of these moments."""
        moments = [moment for moment in among if moment in self._options.moments]
        if moments and self._rng.random() < share:
            self._triggers.arm(self._rng.choice(moments), self._strike)

    def _strike(self, server: Server) -> None:
        victim = server if self._rng.random() < 0.8 else self._victim()
        if self._rng.random() < (0.15 if self._absent() else 0.7):
            self.leave(victim)
        else:
            self._fault(victim)

    # Choices

    def _present(self) -> list[Server]:
        fleet = self._fleet
        awake = (one for one in fleet.listed() if one.is_running and not one.is_asleep)
        return [server for server in awake if fleet.side_of(server) == MAIN_SIDE]

    def _absent(self) -> list[Server]:
        present = self._present()
        return [server for server in self._fleet.listed() if server not in present]

    def _missed_count(self, server: Server) -> int:
        """Returns how many members were added, removed or replaced without this node."""
        servers, current = self._fleet.nodes.values(), self._fleet.membership
        changed = (one for one in servers if one.is_in(server.known) != one.is_in(current))
        return len({one.member_id for one in changed if one.member_id != server.member_id})

    def _usable(self) -> list[Server]:
        """Returns the directories that can start. A removal is recorded on the disk."""
        servers = self._fleet.nodes.values()
        return [one for one in servers if not isinstance(one.ended_by, RemovedFromCluster)]

    def _can_spare(self, server: Server) -> bool:
        others = [other for other in self._present() if other is not server]
        return is_majority(others, self._fleet.membership)

    def _all_voters_vote(self) -> bool:
        """A voter without a log gets none without a leader, so force could end the cluster."""
        return len(self._fleet.voters()) == len(self._fleet.membership.voter_ids)

    def _victim(self) -> Server:
        leader = self._fleet.leader_or_none()
        if leader is not None and self._rng.random() < 0.6:
            return leader
        return self._rng.choice(self._present() or self._usable())

    def _shuffled(self, servers: Sequence[Server]) -> list[Server]:
        return self._rng.sample(servers, len(servers))

    def _let_time_pass(self) -> None:
        self._simulation.run_for(self._rng.uniform(0.2, 1.0) * ELECTION_S)

    # Absences

    def _leave_with_open_writes(self, server: Server) -> None:
        for _ in range(self._rng.choice((0, 2, 8))):
            self._clients.write(server)
            self._simulation.run_for(self._rng.random() * self._options.network.delay_s_max)
        self.leave(server)

    def leave(self, server: Server) -> None:
        fleet, rng = self._fleet, self._rng
        match rng.choice(self._options.absences):
            case Absence.DOWN:
                rng.choice((fleet.kill, fleet.lose_power))(server)
            case Absence.FROZEN:
                fleet.freeze(server)
                # Otherwise, the first messages that it reads tell it of the later terms.
                if rng.random() < 0.7:
                    fleet.separate([server], rng)
            case Absence.CUT_OFF:
                fleet.separate([server], rng)
                self._clients.visit([server])

    def _bring_back(self, server: Server) -> None:
        self._fleet.reconnect(server)
        self._fleet.start(server)

    # Changes

    def _change(self, change: Change) -> None:
        members_count = len(self._fleet.membership.members)
        listed = self._fleet.listed()
        # A change of a member that an absent node knows makes that node's list wrong.
        known = [
            one for one in self._present() for stale in self._absent() if one.is_in(stale.known)
        ]
        server = self._rng.choice(listed + 6 * known)
        if change is Change.MOVE:
            self._move(server)
        elif change is Change.REPLACE_DISK and self._can_spare(server):
            self._replace_disk(server)
        elif change is Change.RETURN_TO_DISK and (earlier := self._earlier_disks()):
            self._return_to(self._rng.choice(earlier))
        elif change is Change.TRANSFER and members_count > 1:
            self._transfer(server)
        elif change is Change.REMOVE_BY_FORCE and members_count > 2 and self._all_voters_vote():
            self._remove(is_forced=True)
        elif change is Change.SWAP_JOINTLY and members_count < MEMBERS_MAX:
            self._swap_jointly(server)
        elif members_count >= MEMBERS_MAX or (change is Change.REMOVE and members_count > 1):
            self._remove()
        elif change is Change.ADD_JOINTLY and members_count + 2 <= MEMBERS_MAX:
            self._add_jointly()
        else:
            self._add()

    def _add(self) -> None:
        server = self._start_new_member("voter")
        self._wait(lambda: server in self._fleet.voters())

    def _add_jointly(self) -> None:
        learners = [self._start_new_member("learner") for _ in range(2)]
        self._wait(lambda: all(server.is_in(server.known) for server in learners))
        self._fleet.note(f"{learners} are to be promoted")
        promotions = [Promote(server.member_id) for server in learners]
        self._request(promotions, lambda: learners[0] in self._fleet.voters())

    def _swap_jointly(self, old: Server) -> None:
        learner = self._start_new_member("learner")
        self._wait(lambda: learner.is_in(learner.known))
        self._fleet.note(f"{learner} is to replace {old}")
        self.maybe_arm(0.7, (Moment.CHANGE_STORED, Moment.CHANGE_APPLIED))
        changes = (Promote(learner.member_id), Remove(old.member_id))
        self._request(changes, lambda: old.member_id in self._fleet.membership.removed)

    def _transfer(self, target: Server) -> None:
        """Often, one of the two nodes leaves in the middle of the transfer."""
        if leader := self._fleet.leader_or_none():
            self._fleet.note(f"{target} is to lead")
            self._clients.send(leader, MoveLeader(target.member_id))
            self._simulation.run_for(self._rng.random() * 3 * self._options.network.delay_s_max)
            self._clients.visit([leader, target])
            if self._can_spare(victim := self._rng.choice((leader, target))):
                self.leave(victim)

    def _start_new_member(self, role: str) -> Server:
        fleet = self._fleet
        member_id = 1 + max(server.member_id for server in fleet.nodes.values())
        server = fleet.create(listed_at(member_id, machines_of(member_id)[0], role))
        fleet.start(server)
        return server

    def _remove(self, *, is_forced: bool = False) -> None:
        fleet = self._fleet
        ids = [member.node_id for member in fleet.membership.members]
        counts = range(1, len(ids)) if is_forced else (1, 1, 2)
        ids = self._rng.sample(ids, self._rng.choice(counts) if len(ids) > 2 else 1)
        fleet.note(f"members {ids} are to be removed" + (" by force" if is_forced else ""))
        self._request(list(map(Remove, ids)), lambda: ids[0] in fleet.membership.removed, is_forced)

    def _request(
        self, changes: Sequence[MemberChange], is_done: Callable[[], bool], is_forced: bool = False
    ) -> None:
        """Asks the leader, which may refuse, or transfer its leadership first."""
        for _ in range(3):
            if leader := self._fleet.leader_or_none():
                self._clients.send(leader, member_change(changes, is_forced=is_forced))
            if self._simulation.run_until(is_done, 0.7):
                return

    def _move(self, server: Server) -> None:
        """Moves a directory. An absent one may stay down, and use its new address later."""
        fleet = self._fleet
        was_absent = server in self._absent()
        machines = [one for one in machines_of(server.member_id) if one != server.machine]
        fleet.move(server, self._rng.choice(machines))
        if was_absent and self._rng.random() < 0.6:
            fleet.kill(server)
        else:
            fleet.reconnect(server)
            self._wait(lambda: server.is_awake and not server.real.waits_for())

    def _replace_disk(self, old: Server) -> None:
        """Often, a stale node meets the new directory before that has caught up."""
        server = self.give_new_disk(old)
        if Fault.STALE_MAJORITY in self._options.faults and self._rng.random() < 0.7:
            self._triggers.arm(self._rng.choice(JOINING), self._give_stale_majority)
        self._wait(lambda: server in self._fleet.voters())

    def _earlier_disks(self) -> list[Server]:
        """Returns the directories whose member has another one by now."""
        listed = self._fleet.listed()
        ids = {server.member_id for server in listed if self._can_spare(server)}
        return [one for one in self._usable() if one.member_id in ids and one not in listed]

    def _return_to(self, earlier: Server) -> None:
        """Starts an earlier directory in the place of the listed one. It is admitted again if it is
        still empty, or if one of its first requests arrives only now."""
        fleet, own = self._fleet, earlier.settings.own_member
        for server in self._present():
            if server.member_id == earlier.member_id:
                self.leave(server)
        if earlier.known.bootstrap == fleet.membership.bootstrap and not earlier.seat.is_restored:
            self._simulation.run_for(ELECTION_S)
            fleet.note(f"an early request of {earlier} arrives")
            details = (own.node_id, Role(own.role), *own.addresses, earlier.directory_id)
            request = Enrollment(*details, position=0, list_digest=0)
            self._request([request], lambda: earlier in fleet.listed())
        self._bring_back(earlier)
        self._wait(lambda: earlier in fleet.voters() or not earlier.is_running)

    def give_new_disk(self, old: Server) -> Server:
        """Starts an empty disk on the same or another machine. The old disk is kept."""
        fleet, rng = self._fleet, self._rng
        if old in self._present():
            self.leave(old)
        own = listed_at(
            old.member_id, rng.choice((old.machine, rng.choice(machines_of(old.member_id))))
        )
        members = fleet.current_list(own)
        must_join = fleet.could_bootstrap(old.member_id, members)
        server = fleet.create(own, () if must_join or rng.random() < 0.5 else members)
        self._bring_back(server)
        return server

    def _wait(self, is_done: Callable[[], bool]) -> None:
        end_s = self._simulation.now + CHANGE_S_MAX
        while not is_done() and self._simulation.now < end_s:
            self._simulation.run_for(0.1)

    # Faults

    def _fault(self, victim: Server) -> None:
        """Draws a fault. Partitions become more likely as the absent nodes become staler."""
        listed, faults = self._fleet.listed(), self._options.faults
        unlisted = [server for server in self._usable() if server not in listed]
        missed_count = max(map(self._missed_count, self._absent()), default=0)
        weights = {
            Fault.STALE_MAJORITY: 8 if any(map(self._false_majority, self._usable())) else 0.01,
            Fault.BARE_MAJORITY: 0.3 + missed_count / 2,
            Fault.OLD_DISK: 0.1 + 2 * bool(unlisted),
        }
        match self._rng.choices(faults, [weights.get(fault, 1) for fault in faults])[0]:
            case Fault.CRASH:
                self._crash(victim)
            case Fault.CRASH_AT_DISK:
                self._plan_crash(victim)
            case Fault.STALE_MAJORITY:
                self._give_stale_majority(victim)
            case Fault.BARE_MAJORITY:
                self._leave_bare_majority()
            case Fault.OLD_DISK if unlisted:
                self._bring_back(self._rng.choice(unlisted))
            case Fault.ONE_WAY_CUTS:
                self._cut_one_way()

    def _cut_one_way(self) -> None:
        self._fleet.cut_one_way(self._rng)
        for _ in range(3):
            self._simulation.run_for(self._rng.random() * ELECTION_S / 2)
            self._clients.visit(self._fleet.running())
        self._fleet.mend_cuts()

    def _crash(self, server: Server) -> None:
        """Restarts a node. After a kill, a power loss can take what the restart has relied on."""
        if self._rng.random() < 0.4:
            self._restart(server, self._fleet.lose_power)
            return
        self._restart(server, self._fleet.kill)
        if self._rng.random() < 0.7:
            strike = partial(self._restart, server, self._fleet.lose_power)
            self._simulation.after(self._rng.random(), strike, "a power loss")

    def _restart(self, server: Server, end: Callable[[Server], None]) -> None:
        if server.is_running:
            end(server)
            self._fleet.start(server)

    def _plan_crash(self, server: Server) -> None:
        first, count = self._rng.choice(DISK_OPERATIONS), self._rng.choice((0, 1, 1, 2, 4))
        self._fleet.note(f"{server} is to crash after {count} operations from its next {first}")
        server.on_interrupted = partial(self._crash, server)
        server.disk.cut_power_after(count, first)

    def _give_stale_majority(self, preferred: Server) -> None:
        """Cuts off a node with an old list together with the majority that it believes in."""
        sides = [side for server in self._usable() if (side := self._false_majority(server))]
        if sides:
            weights = [1 + 10 * side[0].leads + 10 * (preferred in side) for side in sides]
            self._isolate(self._rng.choices(sides, weights)[0])

    def _false_majority(self, stale: Server) -> list[Server]:
        """Returns a stale node and further ones, which have a majority of the IDs in its list, or
        else nothing. The others are different directories than it expects, or stale themselves."""
        voter_ids = stale.known.voter_ids
        if stale.member_id not in voter_ids or not self._missed_count(stale):
            return []
        side = {stale.member_id: stale}
        for server in reversed(self._usable()):
            is_informed = server.is_in(stale.known) and server.known.index > stale.known.index
            if server.member_id in voter_ids and not is_informed:
                side.setdefault(server.member_id, server)
        return list(side.values()) if len(side) > len(voter_ids) // 2 else []

    def _leave_bare_majority(self) -> None:
        fleet = self._fleet
        voters, absent = self._shuffled(fleet.voters()), self._absent()
        if self._rng.random() < 0.7:
            # Absent nodes and the newest directories know least about each other.
            newest_first = list(reversed(fleet.nodes.values()))
            voters.sort(key=lambda server: (server not in absent, newest_first.index(server)))
        while is_majority(voters[:-1], fleet.membership):
            voters.pop()
        self._isolate(voters)

    def _isolate(self, servers: Sequence[Server]) -> None:
        fleet = self._fleet
        fleet.separate(servers, self._rng)
        for server in servers:
            if server.is_awake and self._rng.random() < 0.4:
                fleet.kill(server)  # a node registers at each start
            if server.is_asleep and self._rng.random() < 0.5:
                # By then, the others have given up their leader.
                delay_s = self._rng.random() * ELECTION_S
                self._simulation.after(delay_s, partial(fleet.wake, server), "a node wakes")
            else:
                fleet.start(server)
        self._clients.visit(servers)
