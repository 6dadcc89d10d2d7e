"""Runs one node as a process: settings, logs, identity, engine, loop, signals and exit code.

`python -m metastore.node` calls `main`, and `metastore serve` calls `run`. After every failure, the
last line on standard error describes the failure, and the exit code shows its class. This module
does not retry anything, because retries are the supervisor's job.
"""

import faulthandler
import json
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from types import FrameType
from typing import Any

from metastore.base import log_lines, system
from metastore.base.service_manager import WATCHDOG_SHARE, ServiceManager
from metastore.base.stalled_output import drop_stalled_errors
from metastore.base.user_text import LAYOUT, without_controls
from metastore.node import logs, opening
from metastore.node.address_check import AddressCheck
from metastore.node.exit_codes import NodeExitCode, describe
from metastore.node.runtime.loop import NodeLoop
from metastore.node.runtime.node import Node
from metastore.node.settings.schema import NodeSettingsInvalid, Settings
from metastore.node.settings.sources import from_flags, parse_flags, unknown_variables
from metastore.node.storage.removal import remembering_removal
from metastore.transport.errors import ListenFailed
from metastore.transport.local_socket import LocalClients

# How often a node that is not ready asks systemd to extend its start timeout. If a watchdog is
# configured, the watchdog's interval is used instead.
WAITING_S = 10.0


class ServiceState:
    """Reports the state of a node to its service manager, usually systemd.

    A node is ready when it has caught up (readiness.py) and its etcd gateway, if any, serves. The
    loop itself sends the watchdog messages, so they stop if it hangs."""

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
        if node.serving.requests.is_stopping:
            self._is_stopping = True
            self._manager.notify(STOPPING="1", STATUS="The node is stopping.")
        elif not self._is_ready:
            missing = node.waits_for()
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
    return f"Node {leader_id} is the leader." if leader_id else "No leader is known."


def main(argv: Sequence[str] | None = None) -> int:
    """Like `run`, for the arguments after the program name. If `argv` is None, uses sys.argv."""
    drop_stalled_errors()
    try:
        flags = parse_flags(sys.argv[1:] if argv is None else argv)
    except NodeSettingsInvalid as error:
        return int(log_failure(error))
    return run(flags)


def run(flags: Mapping[str, Any]) -> int:
    """Runs the node until a stop is requested, and returns the exit code. `flags` has the values
    of the command line by the names of their settings."""
    drop_stalled_errors()
    settings = None
    try:
        settings = from_flags(flags, os.environ)
        return int(run_node(settings, os.environ))
    except Exception as error:
        return int(log_failure(error, settings))


def log_failure(error: Exception, settings: Settings | None = None) -> NodeExitCode:
    """Writes the last line of a node that has failed, and returns its exit code."""
    code, reason = describe(error)
    details = ""
    if code in (NodeExitCode.INVARIANT, NodeExitCode.INTERNAL):
        details = "".join(traceback.format_exception(error))
    line = f"metastore node stopped, exit code {int(code)} ({code.name.lower()}): {reason}"
    if settings is not None and settings.log_format == "json":
        fields = {"exception": details} if details else {}
        line = json.dumps({"event": line, "level": "error", "exit_code": int(code), **fields})
        details = ""
    _write(f"{details}{line}\n")
    return code


def run_node(
    settings: Settings,
    variables: MutableMapping[str, str],
    on_open: Callable[[NodeLoop], None] = lambda loop: None,
    local: LocalClients | None = None,
    on_turn: Callable[[], None] = lambda: None,
) -> NodeExitCode:
    """Runs the node until SIGTERM or SIGINT. Calls `on_open` when the sockets listen, and again if
    the node is opened a second time, and `on_turn` after each turn of the loop. `local` has the
    clients of a folder. Raises the errors that exit_codes.py describes."""
    with suppress(OSError, ValueError):  # faulthandler needs a stderr with a file descriptor
        faulthandler.enable()
    service = ServiceState(ServiceManager(variables), has_gateway=bool(settings.etcd))
    log_lines.configure(settings.log_level, settings.log_format)
    logger = logs.get_logger(node_id=settings.node_id)
    if ignored := unknown_variables(variables):
        logger.warning("ignoring variables that match no setting", names=list(ignored))
    settings = opening.with_stored_engine(settings)
    security = opening.check_start(settings)
    # Without a free descriptor, a listening socket would try to accept in a busy loop.
    system.allow_descriptors()
    with (
        opening.open_directory(settings) as directory,
        # A folder keeps its own record of all final refusals (embedded/node_runner.py).
        remembering_removal(directory) if local is None else nullcontext(),
        StopSignals() as signals,
        AddressCheck(settings) as addresses,
    ):
        for number, loop in enumerate(opening.open_loops(settings, directory, security, local)):
            own_settings, logger = loop.node.settings, loop.node.log
            with ExitStack() as stack:
                if settings.metrics:
                    _serve_metrics(stack, loop, is_folder=local is not None)
                if settings.etcd and not loop.node.is_enrolling:
                    gateway = opening.make_gateway(own_settings, loop, logger, service.on_gateway)
                    # The gateway needs the node while it stops, and then stops the loop.
                    signals.forward_to(stack.enter_context(gateway).request_stop)
                else:
                    signals.forward_to(loop.request_stop)
                # Wake up often enough to notify the service manager's watchdog.
                loop.sleep_s_max = min(loop.sleep_s_max, service.pause_s)
                if not number:
                    opening.note_start(own_settings, loop.node.capacity, directory, logger)
                on_open(loop)
                check_directory = opening.directory_check(directory)
                loop.run(partial(_on_turn, service, check_directory, addresses, on_turn))
        logger.info("node stopped")
    return NodeExitCode.OK


def _serve_metrics(stack: ExitStack, loop: NodeLoop, *, is_folder: bool) -> None:
    """Raises ListenFailed, except for the node of a folder. That node can move to a container that
    lacks the address, and the application there still needs its store."""
    node = loop.node
    try:
        stack.enter_context(opening.make_metrics_server(node.settings, loop, node.log))
    except ListenFailed as error:
        if not is_folder:
            raise
        node.log.error("the node is running without metrics", reason=str(error))
        node.monitoring.health.metrics_error = str(error)


def _on_turn(
    service: ServiceState,
    check_directory: Callable[[Node], None],
    addresses: AddressCheck,
    on_turn: Callable[[], None],
    node: Node,
) -> None:
    service.on_turn(node)
    check_directory(node)
    addresses.check()
    on_turn()


class StopSignals:
    """Handles SIGTERM and SIGINT inside a `with` block.

    The first signal requests an orderly stop. The second signal terminates the process immediately.
    """

    def __init__(self) -> None:
        self._stop_functions: list[Callable[[], None]] = []
        self._is_stop_requested = False
        self._previous_handlers: dict[signal.Signals, Any] = {}

    def forward_to(self, request_stop: Callable[[], None]) -> None:
        """Adds a function that requests a stop, to be called at the first signal.

        If the first signal has already arrived, the function is called at once."""
        self._stop_functions.append(request_stop)
        if self._is_stop_requested:
            request_stop()

    def __enter__(self) -> StopSignals:
        for number in (signal.SIGTERM, signal.SIGINT):
            self._previous_handlers[number] = signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def _on_signal(self, number: int, _: FrameType | None) -> None:
        if self._is_stop_requested:
            # The operator does not want to wait. A crash at any point is safe by design.
            os._exit(128 + number)
        self._is_stop_requested = True
        for request_stop in self._stop_functions:
            request_stop()


def _write(text: str) -> None:
    with suppress(OSError, ValueError):  # a closed stderr must not change the exit code
        sys.stderr.write(without_controls(text, LAYOUT))
        sys.stderr.flush()
