"""The real environment of a node: clocks, random numbers, ZeroMQ and threads of the machine.

process.py creates this environment for node.py. environment.py describes the methods.
"""

import os
import time
from collections.abc import Callable, Sequence
from functools import cached_property
from hashlib import sha256
from random import SystemRandom
from typing import Any

import zmq

from metastore.base import clock, system
from metastore.engines.contract import DurableLog
from metastore.engines.files import Files
from metastore.node import gc_tuning
from metastore.node.access.node_keys import NodeSecurity
from metastore.node.membership.registration import Registrar
from metastore.node.membership.registration_frames import Application
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.raft.config import Chance
from metastore.node.runtime.disk import DiskThread, Report
from metastore.node.runtime.environment import Inbox, Prepare
from metastore.node.runtime.sockets import Sockets, ThreadDied, bind_sockets
from metastore.node.runtime.wake_queue import WakeQueue
from metastore.node.settings.schema import Settings
from metastore.node.storage.identity import Identity
from metastore.transport.protocol.schema import Stamp


class SystemEnvironment:
    """Implements environment.Environment for one node."""

    def __init__(self) -> None:
        self.chance: Chance = SystemRandom()
        self.files = Files()
        self.clock = time.monotonic
        self.sleepless_clock = clock.now

    @cached_property
    def _context(self) -> "zmq.Context[Any]":
        """Returns the ZeroMQ context, which is created with the first socket. So a start that fails
        earlier has no context to terminate."""
        return zmq.Context()

    @cached_property
    def _boot_id(self) -> int:
        """If the system does not name its boot, each start of the node counts as a reboot."""
        return int.from_bytes(sha256(system.boot_name() or os.urandom(16)).digest()[:7])

    def stamp(self) -> Stamp:
        return Stamp(self._boot_id, int(self.sleepless_clock() * 1000), time.time_ns() // 1_000_000)

    def make_inbox(self) -> WakeQueue[Any]:
        return WakeQueue()

    def make_disk(self, raft_log: DurableLog, report: Report, settings: Settings) -> DiskThread:
        return DiskThread(
            raft_log,
            report,
            sync=settings.sync,  # type: ignore[arg-type]
            sync_interval_s=settings.sync_interval_ms / 1000,
        )

    def bind_sockets(
        self,
        settings: Settings,
        identity: Identity,
        inbox: Inbox,
        board: StatusBoard,
        prepare: Prepare,
        security: NodeSecurity | None,
    ) -> Sockets:
        sockets = bind_sockets(settings, identity, self._context, inbox, board, prepare, security)
        if security is not None:
            security.sockets = sockets
        return sockets

    def make_registrar(
        self,
        cluster_id: int,
        application: Application,
        addresses: Callable[[], Sequence[str]],
        inbox: Inbox,
        security: NodeSecurity | None,
    ) -> Registrar:
        return Registrar(
            self._context,
            cluster_id,
            application,
            addresses,
            inbox.put,
            lambda error: inbox.put(ThreadDied("registration", error)),
            curves=None if security is None else security.curves,
        )

    def tidy_memory(self) -> None:
        gc_tuning.freeze_long_lived()

    def close(self) -> None:
        self._context.term()
