"""The gRPC server: serves the methods on any number of connections.

The listener accepts the connections. For each HTTP/2 connection, it gets a protocol from this
server.
"""

import asyncio
from collections.abc import Callable, Iterable

from metastore.etcd.calls import Method
from metastore.etcd.calls import methods as methods_of
from metastore.etcd.grpc import health, limits
from metastore.etcd.grpc.connection import GrpcConnection
from metastore.etcd.grpc.heads import Methods
from metastore.etcd.grpc.health import Health
from metastore.etcd.grpc.reflection import SERVICES, Reflection
from metastore.etcd.grpc.running import Running
from metastore.etcd.listener.peers import Peer
from metastore.etcd.metrics import Metrics

STOP_S = 2.0  # after the grace, for statuses to reach their clients


class GrpcServer:
    """For the event loop in which it is created."""

    def __init__(
        self,
        methods: Iterable[Method],
        *,
        metrics: Metrics | None = None,
        calls_max: int = limits.CALLS_MAX,
        request_bytes_max: int = limits.REQUEST_BYTES_MAX,
    ) -> None:
        table = tuple(methods)
        services = {method.service for method in table}
        self._health = Health(services)
        reflection = Reflection({*services, health.SERVICE, *SERVICES})
        for_tools = [(health.SERVICE, self._health), *((name, reflection) for name in SERVICES)]
        self._running = Running(calls_max, request_bytes_max)
        self._metrics = metrics or Metrics()
        self._methods = Methods((*table, *methods_of(for_tools)))
        self._connections: set[GrpcConnection] = set()

    @property
    def running_count(self) -> int:
        """Calls being served."""
        return len(self._running)

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    def make_protocol(
        self,
        peer: Peer,
        on_lost: Callable[[], None],
        make_http_protocol: Callable[[], asyncio.Protocol],
    ) -> asyncio.Protocol:
        """Returns a protocol for a connection from `peer`. The protocol receives all bytes, from
        the preface of HTTP/2 on. `on_lost` is called when the connection has ended. A protocol
        of `make_http_protocol` serves each request that is not gRPC."""
        connection = GrpcConnection(
            peer, self._methods, self._running, self._metrics, make_http_protocol
        )

        def forget(_: object) -> None:
            self._connections.discard(connection)
            on_lost()

        self._connections.add(connection)
        connection.closed.add_done_callback(forget)
        return connection

    def set_leader(self, has_leader: bool) -> None:
        """Sets what the health service reports. Without a leader, streams with `hasleader` end."""
        self._health.set_serving(has_leader)
        self._running.set_leader(has_leader)

    async def stop(self, grace_s: float) -> None:
        """GOAWAY to all; streams end now with etcd's "server stopped", other calls after `grace_s`
        at the latest. Takes no longer than that and STOP_S."""
        self._health.set_serving(False)
        for connection in tuple(self._connections):
            connection.shut_down()
        await self._running.stop(grace_s)
        if self._connections:
            closing = [connection.closed for connection in self._connections]
            await asyncio.wait(closing, timeout=STOP_S)
        for connection in tuple(self._connections):
            connection.abort()
