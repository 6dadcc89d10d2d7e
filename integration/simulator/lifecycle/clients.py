"""Clients that write and read at one node each, and never give up or go elsewhere.

Each write has its own key, and each read returns all keys. A reply is checked when it arrives, even
if its node was frozen for most of the run.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial

from integration.simulator.lifecycle.fleet import Fleet
from integration.simulator.lifecycle.server import Server
from integration.simulator.network import address_of
from integration.simulator.simulation import Violation
from metastore.client import ops
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import (
    Confirmation,
    Error,
    ErrorCode,
    Frame,
    ProvisionalResults,
    ReadLevel,
    Results,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import PutOk, RangeOk

PREFIX = b"write/"
_READ_ALL = ops.range(PREFIX, prefix=True, keys_only=True)
_NOT_APPLIED = (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE)


class Clients:
    """`written` has the keys that were acknowledged or read, which must never disappear.
    `last_read` has the keys that each node has returned last."""

    def __init__(self, fleet: Fleet) -> None:
        self.written: set[bytes] = set()
        self.last_read: dict[Server, set[bytes]] = {}
        self.counts: Counter[str] = Counter()
        self._fleet = fleet
        self._rng = fleet.simulation.rng("clients")
        self._refused: set[bytes] = set()
        self._writes_count = 0

    def visit(self, servers: Iterable[Server]) -> None:
        for server in servers:
            self.write(server)
            self.read(server)
            if server.leads:
                self.read_with_quorum(server)

    def write(self, server: Server) -> bytes:
        """Sends a write, and returns its key."""
        self._writes_count += 1
        key = b"%s%d at %d" % (PREFIX, self._writes_count, server.node_id)

        def on_reply(reply: Frame) -> None:
            if isinstance(reply, Results):
                if not isinstance(schema.decode_only_result(PutOk, reply.results), PutOk):
                    raise Violation(f"node {server} has failed the write of {key!r}")
                self.counts["writes"] += 1
                self.written.add(key)
            elif isinstance(reply, Error) and reply.code in _NOT_APPLIED:
                self.counts["refused"] += 1
                self._refused.add(key)

        self.send(server, ops.put(key, ""), on_reply, may_be_forwarded=self._rng.random() < 0.3)
        return key

    def read(self, server: Server) -> None:
        expected = set(self.written)

        def on_reply(reply: Frame) -> None:
            if isinstance(reply, Results):
                self.counts["reads"] += 1
                result = schema.decode_only_result(RangeOk, reply.results)
                self.last_read[server] = self._checked(server, result, expected)

        self.send(server, _READ_ALL, on_reply)

    def read_with_quorum(self, leader: Server) -> None:
        """Collects the quorum itself, and asks every directory that runs.

        See docs/internals/raft.md#the-client-collects-the-quorum.
        """
        expected, asked_step = set(self.written), self._fleet.simulation.steps
        confirmations: dict[bytes, Server] = {}  # by fingerprint
        held: list[ProvisionalResults] = []

        def on_reply(server: Server, reply: Frame) -> None:
            if isinstance(reply, Confirmation):
                confirmations[reply.fingerprint] = server
            elif isinstance(reply, ProvisionalResults):
                held.append(reply)
            needed = held[0].quorums if held else ()
            found = [confirmations.keys() & quorum.fingerprints for quorum in needed]
            if held and all(len(one) >= q.size for one, q in zip(found, needed, strict=True)):
                self.counts["quorum reads"] += 1
                seats = [confirmations[fingerprint].seat for one in found for fingerprint in one]
                self._fleet.checkers.quorums.check_confirmations(leader, seats, asked_step)
                result = schema.decode_only_result(RangeOk, held.pop().results)
                self._checked(leader, result, expected)

        read = envelope.Request(1, ReadLevel.PROVISIONAL, schema.encode_request([_READ_ALL]))
        for server in self._fleet.running():
            frame = read if server is leader else envelope.Confirm(1)
            self._send_frame(server, frame, partial(on_reply, server))

    def _checked(self, server: Server, result: object, expected: set[bytes]) -> set[bytes]:
        """Returns the keys that a read has found."""
        if not isinstance(result, RangeOk):
            raise Violation(f"node {server} has failed a read: {result}")
        found = {row[0] for row in result.rows}
        if missing := expected - found:
            raise Violation(f"node {server} lacks acknowledged writes: {sorted(missing)[:3]}")
        if refused := found & self._refused:
            raise Violation(f"node {server} has refused writes: {sorted(refused)[:3]}")
        self.written |= found
        return found

    def send(
        self,
        server: Server,
        operation: Operation,
        on_reply: Callable[[Frame], None] = lambda reply: None,
        *,
        may_be_forwarded: bool = False,
    ) -> None:
        request = schema.encode_request([operation])
        frame = envelope.Request(1, ReadLevel.LINEARIZABLE, request, may_be_forwarded)
        self._send_frame(server, frame, on_reply)

    def _send_frame(self, server: Server, frame: Frame, on_reply: Callable[[Frame], None]) -> None:
        network = self._fleet.networks.clients
        channel = network.connect("client", address_of(server.machine, "client"))

        def on_change() -> None:
            for (data,) in channel.receive():
                on_reply(envelope.decode_node_frame(data))
            channel.close()

        channel.on_change = on_change
        channel.send([frame.encode()])
