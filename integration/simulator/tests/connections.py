"""A client's bare connection to one node, for tests in which the moment of a request matters."""

from typing import Any

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from metastore.base.decoding import unpack
from metastore.client import ops
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel, Results

KEY = "key"


class Connection:
    """Writes and reads KEY, one request at a time. Requests are never repeated or redirected."""

    def __init__(self, cluster: SimulatedNodes, node: SimulatedNode) -> None:
        self._simulation = cluster.simulation
        endpoint = cluster.endpoints[node.node_id - 1]
        self._channel = cluster.networks.clients.connect("test", endpoint)
        self._request_id = 0
        if not self._simulation.run_until(lambda: self._channel.server is not None, 1.0):
            raise AssertionError(f"node {node.node_id} accepts no connection")

    def send(self, operation: Any, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        self._request_id += 1
        request = schema.encode_request([operation])
        frame = envelope.Request(self._request_id, level, request).encode()
        self._channel.send([frame])

    def write(self, value: str) -> None:
        """Writes the value, and returns when the write is acknowledged."""
        self.send(ops.put(KEY, value))
        assert self.answer() is not None, f"the write of {value!r} was not acknowledged"

    def ask(self, level: ReadLevel) -> None:
        self.send(ops.get(KEY), level)

    def answer(self, limit_s: float = 1.0) -> Any:
        """Returns the results of the last request, or None if it was refused or got no reply in
        time."""
        self._simulation.run_until(lambda: bool(self._channel.unread), limit_s)
        for message in self._channel.receive():
            for frame in map(envelope.decode_node_frame, message):
                if isinstance(frame, Results) and frame.request_id == self._request_id:
                    return unpack(frame.results)
        return None

    def value_read(self, limit_s: float = 1.0) -> bytes | None:
        """Returns the value that `ask` requested. Returns None if `answer` would return None."""
        results = self.answer(limit_s)
        return None if results is None else results[0][2][0][1]
