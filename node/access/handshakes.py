"""Checks the keys of new connections to a node, and counts the refused connections.

sockets.py creates the HandshakeAuthenticator before the sockets and closes it after them. Without
`security`, nothing is encrypted and only the number of connections is limited.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import zmq

from metastore.node.access.node_keys import NodeSecurity
from metastore.transport.encryption.curve_keys import CurveServer
from metastore.transport.encryption.handshake_monitor import HandshakeMonitor
from metastore.transport.encryption.zap import ZapHandler
from metastore.transport.sockets import Watch


class HandshakeAuthenticator:
    """Provides the key configuration of the node's sockets. `died` is called if one of the threads
    fails."""

    def __init__(
        self,
        context: zmq.Context[Any],
        security: NodeSecurity | None,
        died: Callable[[BaseException], None],
    ) -> None:
        self._security = security
        self._zap: ZapHandler | None = None
        if security is not None:
            self._zap = ZapHandler(context, security.why_not, died)
        self._monitor = HandshakeMonitor(context, died)

    def curve(self, domain: str) -> CurveServer | None:
        """Returns the configuration of a listening socket, or None if nothing is encrypted."""
        security = self._security
        return None if security is None else security.secrets[0].as_server(domain)

    def watch(self, domain: str) -> Watch:
        """Returns the function that puts a listening socket under the limits for connections."""
        return partial(self._monitor.watch, domain=domain)

    def start(self) -> None:
        """Starts to limit and count connections. Must be called when all sockets listen."""
        self._monitor.start()

    def counters(self) -> dict[str, Any]:
        """Returns {socket: {reason: number of refused connections}}, a copy."""
        counters: dict[str, Any] = {} if self._zap is None else self._zap.counters()
        for domain, reasons in self._monitor.counters().items():
            counters.setdefault(domain, {}).update(reasons)
        return counters

    def close(self) -> None:
        """Stops the threads. Must be called after the watched sockets were closed. Safe to call
        twice."""
        self._monitor.close()
        if self._zap is not None:
            self._zap.close()
