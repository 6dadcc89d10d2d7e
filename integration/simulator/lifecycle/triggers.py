"""Faults that wait until the state of a node changes. A random time rarely hits that moment."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from integration.simulator.lifecycle.fleet import Fleet
from integration.simulator.lifecycle.options import Moment
from integration.simulator.lifecycle.server import Server
from metastore.node.raft.model import EntryType, RaftRole


class _Trigger(NamedTuple):
    moment: Moment
    strike: Callable[[Server], None]
    states: dict[Server, int]


class Triggers:
    """Each trigger strikes once, directly after the first turn of any node that has its moment."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._armed: list[_Trigger] = []
        fleet.after_turns.append(self._on_turn)

    def arm(self, moment: Moment, strike: Callable[[Server], None]) -> None:
        states = {server: self._state(moment, server) for server in self._fleet.nodes.values()}
        self._armed.append(_Trigger(moment, strike, states))

    def disarm(self) -> None:
        self._armed.clear()

    def _on_turn(self, server: Server) -> None:
        for trigger in list(self._armed):
            before = trigger.states.get(server, 0)
            trigger.states[server] = self._state(trigger.moment, server)
            if trigger.states[server] > before:
                self._armed.remove(trigger)
                self._fleet.note(f"{server} is {trigger.moment}")
                self._fleet.simulation.after(0.0, partial(trigger.strike, server), "a trigger")

    def _state(self, moment: Moment, server: Server) -> int:
        """Returns a number that grows at this moment."""
        node = None if server.loop is None else server.real
        match moment:
            case Moment.CANDIDATE:
                return node is not None and node.core.role is RaftRole.CANDIDATE
            case Moment.ELECTED:
                return server.leads
            case Moment.LISTED:
                return server.is_in(self._fleet.membership) and not server.identity.is_enrolled
            case Moment.ENROLLED:
                return server.identity.is_enrolled
            case Moment.REGISTERED:
                return node is not None and bool(node.cluster.address_book.leader_members)
            case Moment.FIRST_SNAPSHOT:
                return bool(server.known.index)
            case Moment.PROMOTED:
                return server.is_in(server.known) and server.member_id in server.known.voter_ids
            case Moment.CHANGE_STORED:
                entries = reversed(self._fleet.checkers.acknowledged[server])
                return next((one.index for one in entries if one.type is not EntryType.NORMAL), 0)
            case Moment.CHANGE_APPLIED:
                return server.known.index
            case Moment.REPLAY:
                return node.store.last_applied if node is not None and node.is_replaying else 0
