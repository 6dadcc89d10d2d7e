"""Checks that a connected majority acknowledges writes, and that all members serve in the end."""

from collections.abc import Sequence

from integration.simulator.lifecycle.checkers import is_majority
from integration.simulator.lifecycle.clients import Clients
from integration.simulator.lifecycle.fleet import Fleet
from integration.simulator.lifecycle.server import Server
from integration.simulator.network import address_of
from integration.simulator.simulation import Violation
from metastore.transport.protocol.member_ops import MemberState

PROGRESS_S_MAX = 60.0  # since the last fault
RETURN_S_MAX = 90.0
PATIENCE_S = 8.0  # until a stall is compared with the documented limits
POLL_S = 0.5


def majority_or_none(fleet: Fleet) -> list[Server] | None:
    """Returns the connected voters that are a majority of the committed member list."""
    groups = fleet.connected_groups()
    return next((group for group in groups if is_majority(group, fleet.membership)), None)


def demand_progress(fleet: Fleet, clients: Clients) -> bool:
    """Returns True once a write is acknowledged, and False if the cluster may stall. Raises
    Violation otherwise. Faults can still strike meanwhile."""
    simulation = fleet.simulation
    began_s = simulation.now
    keys: set[bytes] = set()
    while majority := majority_or_none(fleet):
        keys.update(clients.write(server) for server in majority if server.leads)
        if simulation.run_until(lambda: not keys.isdisjoint(clients.written), POLL_S):
            return True
        stalled_s = simulation.now - max(began_s, fleet.disturbed_s)
        if stalled_s < PATIENCE_S or majority != majority_or_none(fleet):
            continue
        if _counts_earlier_voters(fleet, majority):
            return False
        for server in _with_outdated_settings(majority):
            fleet.update_addresses(server)
        if stalled_s > PROGRESS_S_MAX:
            raise Violation(
                f"{majority}, a connected majority of {sorted(fleet.membership.voter_ids)}, "
                f"acknowledged no write in {PROGRESS_S_MAX:.0f} s: {_describe(majority)}"
            )
    return False


def demand_that_all_serve(fleet: Fleet, clients: Clients) -> None:
    """Brings back all members. Each must reach its role, and answer a read with all writes."""
    simulation = fleet.simulation
    began_s = simulation.now
    clients.last_read.clear()
    while True:
        members = _members_and_applicants(fleet)
        for server in members:
            fleet.reconnect(server)
            fleet.start(server)
        has_progressed = demand_progress(fleet, clients)
        expected = set(clients.written)
        for server in members:
            clients.read(server)
        simulation.run_for(2 * POLL_S)
        waiting = [
            server
            for server in members
            if not (_has_its_role(server) and expected <= clients.last_read.get(server, set()))
        ]
        if has_progressed and not waiting:
            return
        if simulation.now > began_s + RETURN_S_MAX:
            majority = majority_or_none(fleet)
            if majority and not has_progressed and _counts_earlier_voters(fleet, majority):
                return  # the earlier voters are retired, so only `recover` would help
            raise Violation(
                f"{waiting} did not serve in {RETURN_S_MAX:.0f} s: {_describe(members)}"
            )
        if simulation.now > max(began_s, fleet.disturbed_s) + PATIENCE_S:
            serving = [server for server in members if server not in waiting]
            for server in waiting:
                if server.is_awake and not _can_find(server, serving):
                    fleet.update_addresses(server)


def _members_and_applicants(fleet: Fleet) -> list[Server]:
    membership = fleet.membership
    used_ids = {*membership.removed, *(member.node_id for member in membership.members)}
    return fleet.listed() + [one for one in fleet.nodes.values() if one.member_id not in used_ids]


def _has_its_role(server: Server) -> bool:
    record = server.known.get(server.member_id)
    return record is not None and server.known.state_of(record) is MemberState.MEMBER


def _can_find(server: Server, serving: Sequence[Server]) -> bool:
    """Members that have a leader do not search for others, so the node itself needs an address."""
    return not _awaits_members(server) and any(_knows(server, other) for other in serving)


def _counts_earlier_voters(fleet: Fleet, majority: Sequence[Server]) -> bool:
    """Returns whether the nodes with the newest log cannot win, because they have not learned that
    the last change is committed (docs/operations/runbooks/lost-quorum.md)."""

    def log_end(server: Server) -> tuple[int, int]:
        return server.real.core.last_term, server.real.core.last_index

    def can_win(server: Server) -> bool:
        is_voter = server.is_in(server.known) and server.member_id in server.known.voter_ids
        return is_voter and is_majority(majority, server.known)

    newest = max(map(log_end, majority))
    return not any(can_win(server) for server in majority if log_end(server) == newest)


def _with_outdated_settings(majority: Sequence[Server]) -> list[Server]:
    """Returns the nodes whose `members` an operator must correct."""
    return [
        server
        for server in majority
        if _awaits_members(server) or not all(_can_connect(server, other) for other in majority)
    ]


def _awaits_members(server: Server) -> bool:
    return "`members`" in server.real.cluster.split_brain_guard.waits_for


def _can_connect(one: Server, other: Server) -> bool:
    """A node learns the address of a peer that registers with it. An address in `join` serves only
    to register, so it does not connect the two nodes unless both have one."""
    is_mutual = _knows(one, other) and _knows(other, one)
    return one is other or is_mutual or _lists(one, other) or _lists(other, one)


def _knows(server: Server, other: Server) -> bool:
    return _lists(server, other) or address_of(other.machine, "client") in server.settings.join


def _lists(server: Server, other: Server) -> bool:
    listed = server.real.cluster.address_book.client_addresses()
    return address_of(other.machine, "client") in listed


def _describe(servers: Sequence[Server]) -> str:
    return "; ".join(map(_state_of, servers))


def _state_of(server: Server) -> str:
    if server.loop is None:
        return f"{server} is down"
    core = server.real.core
    return (
        f"{server} is {core.role.value} in term {core.term} at {core.commit_index}/"
        f"{core.last_index} with the voters {sorted(server.known.voter_ids)}, and waits for "
        f"{server.real.waits_for() or 'nothing'}"
    )
