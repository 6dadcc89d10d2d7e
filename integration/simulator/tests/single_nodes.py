"""Fake nodes for client tests, which reply at once from one shared store. Node 1 is the leader.

The nodes use no Raft, no disk and no thread. A wrong result is therefore a defect of the client.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from integration.simulator.network import (
    ClientNetwork,
    Links,
    NetworkConditions,
    SimulatedClients,
    address_of,
)
from integration.simulator.simulation import Event, Simulation
from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode, MemberAddresses, ReadLevel
from metastore.transport.protocol.operations import LeaseExpire, is_read_only

TERM = 7


class SingleNodes:
    """Nodes that share one store. `act` decides how a request is handled. It returns an error code,
    "ignore", "lose" (apply without a reply), or "" (serve normally)."""

    def __init__(self, folder: Path, count: int = 1, seed: int = 1) -> None:
        self.simulation = Simulation(seed)
        self.links = Links()
        self.conditions = NetworkConditions()
        self.network = ClientNetwork(self.simulation, self.conditions, self.links)
        self.store = MemoryStore(folder / "snapshots", node_id=1)
        self.store.collect_events(True)
        self.act: Callable[[Any], str] = lambda operations: ""
        self.leader_id = 1
        self.applied: list[Any] = []  # operations of the writes, in order
        self._expiries: dict[int, Event] = {}
        self.nodes = {number: SingleNode(self, number) for number in range(1, count + 1)}

    @property
    def endpoints(self) -> list[str]:
        return [address_of(number, "client") for number in self.nodes]

    def members(self) -> list[MemberAddresses]:
        return [
            MemberAddresses(n, *(address_of(n, s) for s in ("client", "status")))
            for n in self.nodes
        ]

    def apply(self, data: bytes) -> Any:
        record = LogRecord(TERM, self.store.last_applied + 1, 1, data)
        (applied,) = self.store.apply([record])
        for change in self.store.take_lease_changes():
            self._count_down(change.lease, change.ttl_s)
        if events := self.store.take_events()[0]:
            for node in self.nodes.values():
                node.publish(list(events))
        return applied.replies[0] if applied.replies else None

    def _count_down(self, lease: int, ttl_s: int) -> None:
        if lease in self._expiries:
            self._expiries.pop(lease).cancel()
        if ttl_s:
            self._expiries[lease] = self.simulation.after(
                ttl_s, lambda: self._expire(lease), "lease expires"
            )

    def _expire(self, lease: int) -> None:
        operation = LeaseExpire(lease, self.store.lease_renewed_at(lease))
        self.apply(schema.encode_internal(TERM, [operation]))

    def kill(self, number: int) -> None:
        self.nodes.pop(number).server.close()
        self.leader_id = min(self.nodes)


class SingleNode:
    def __init__(self, owner: SingleNodes, node_id: int) -> None:
        self.owner, self.node_id = owner, node_id
        self.server = SimulatedClients(owner.network, address_of(node_id, "client"))
        self.server.on_arrival = self._take_in
        self.watches: dict[tuple[bytes, int], envelope.WatchRequest] = {}

    def publish(self, events: list[Any]) -> None:
        for (identity, request_id), watch in self.watches.items():
            for frame in frames_of(watch, request_id, events):
                self.server.reply(identity, [frame])

    def _take_in(self) -> None:
        for message in self.server.drain(1000):
            frame: Any = message.frame
            answer = self._answer(message.identity, frame)
            if answer:
                self.server.reply(message.identity, answer)

    def _answer(self, identity: bytes, frame: Any) -> list[bytes]:
        owner = self.owner
        if isinstance(frame, envelope.Hello):
            members = owner.members()
            welcome = (frame.request_id, 1, self.node_id, owner.leader_id, members)
            return [envelope.Welcome(*welcome).encode()]
        if isinstance(frame, envelope.WatchRequest):
            self.watches[identity, frame.request_id] = frame
            past: Iterator[Any] = iter(())
            if frame.start_revision:
                past = owner.store.history(frame.start_revision, owner.store.revision)
            watched = envelope.Watched(frame.request_id, owner.store.revision).encode()
            return [watched, *frames_of(frame, frame.request_id, list(past))]
        if isinstance(frame, envelope.Cancel):
            self.watches.pop((identity, frame.request_id), None)
        if isinstance(frame, envelope.ProgressRequest):
            return [envelope.Events(frame.request_id, owner.store.revision).encode()]
        return [] if not isinstance(frame, envelope.Request) else self._serve(frame)

    def _serve(self, request: envelope.Request) -> list[bytes]:
        owner, operations = self.owner, schema.decode_request(request.request)
        is_local = request.read_level == ReadLevel.LOCAL
        leads = is_local or self.node_id == owner.leader_id
        act = owner.act(operations) or ("" if leads else str(ErrorCode.NOT_LEADER))
        if act == "ignore":
            return []
        if act not in ("", "lose"):
            return [envelope.Error(request.request_id, act, "so it is", owner.leader_id).encode()]
        if is_read_only(operations):
            reply = owner.store.read(request.request)
        else:
            owner.applied.append(operations)
            reply = owner.apply(schema.encode_batch([request.request]))
        return [] if act else [envelope.Results(request.request_id, TERM, 0, reply).encode()]


def frames_of(watch: envelope.WatchRequest, request_id: int, events: list[Any]) -> list[bytes]:
    """Returns one frame for each revision with events that match the watch."""
    by_revision: dict[int, list[Any]] = {}
    for event in events:
        key = event[0][0]
        is_in = key == watch.key if not watch.range_end else watch.key <= key < watch.range_end
        if is_in:
            by_revision.setdefault(event[0][3], []).append((event[0], None))
    return [
        envelope.Events(request_id, revision, envelope.encode_event_list(found)).encode()
        for revision, found in by_revision.items()
    ]
