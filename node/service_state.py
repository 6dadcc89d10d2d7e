"""Reports the state of a node to its service manager, usually systemd.

The node reports when it is ready, which node leads, and when it stops. process.py creates a
ServiceState, and the loop calls `on_turn`. The loop itself sends the watchdog messages. So the
messages stop if the loop hangs.
"""

import threading
import time
from collections.abc import Callable

from metastore.base.service_manager import WATCHDOG_SHARE, ServiceManager
from metastore.node.runtime.node import Node

WAITING_S = 10.0  # between two requests for more time while the node is not ready


class ServiceState:
    """Reports a node as ready when it has caught up with its cluster; see readiness.py. If the node
    has an etcd gateway, the gateway must also be ready."""

    def __init__(
        self,
        manager: ServiceManager,
        *,
        has_gateway: bool = False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._manager = manager
        self._clock = clock
        self._gateway_serves = threading.Event()
        if not has_gateway:
            self._gateway_serves.set()
        self.pause_s = manager.watchdog_s / WATCHDOG_SHARE or WAITING_S
        self._next_s = clock() + min(WAITING_S, self.pause_s)
        self._leader_id = 0
        self._is_ready = False
        self._is_stopping = False

    def on_gateway(self) -> None:
        """Records that the gateway is ready. Any thread may call this method."""
        self._gateway_serves.set()

    def on_turn(self, node: Node) -> None:
        """Sends changes of the state and watchdog messages. Must be called after every turn of the
        loop."""
        if not self._manager.is_there or self._is_stopping:
            return
        leader_id = node.core.leader_id
        if node.requests.is_stopping:
            self._is_stopping = True
            self._manager.notify(STOPPING="1", STATUS="The node is stopping.")
        elif not self._is_ready:
            missing = node.readiness.waits_for()
            if not missing and self._gateway_serves.is_set():
                self._is_ready = True
                self._leader_id = leader_id
                self._manager.notify(READY="1", STATUS=_describe(leader_id))
            elif self._is_due():
                # If the nodes start one after the other, they wait for a majority. This can take
                # any time. So can the transfer of all data to a new node.
                status = f"Waiting for {missing or 'the etcd gateway'}"
                extension = str(round(3 * WAITING_S * 1e6))
                self._manager.notify(EXTEND_TIMEOUT_USEC=extension, STATUS=status)
        elif leader_id != self._leader_id:
            self._leader_id = leader_id
            self._manager.notify(STATUS=_describe(leader_id))
        elif self._manager.watchdog_s and self._is_due():
            self._manager.notify(WATCHDOG="1")

    def _is_due(self) -> bool:
        now = self._clock()
        if now < self._next_s:
            return False
        self._next_s = now + self.pause_s
        return True


def _describe(leader_id: int) -> str:
    return f"Node {leader_id} leads." if leader_id else "No leader is known."
