"""Runs one node as a process: settings, logs, identity, engine, loop, signals and exit code.

`python -m metastore.node` and `metastore serve` call `main`. After every failure, the last line on
standard error describes the failure, and the exit code shows its class. This module does not retry
anything, because retries are the task of the supervisor.
"""

import faulthandler
import json
import os
import signal
import sys
import traceback
from collections.abc import Callable, MutableMapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any

from metastore.base import log_lines, system
from metastore.base.service_manager import ServiceManager
from metastore.node import logs, opening
from metastore.node.exit_codes import ExitCode
from metastore.node.failures import describe
from metastore.node.service_state import ServiceState
from metastore.node.settings.schema import Settings
from metastore.node.settings.sources import load, unknown_variables

if TYPE_CHECKING:
    from metastore.node.runtime.loop import NodeLoop
    from metastore.node.runtime.node import Node


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the node until a stop is requested, and returns the exit code.

    `argv` contains the arguments without the program name. If `argv` is None, sys.argv is used."""
    arguments = list(sys.argv[1:] if argv is None else argv)
    settings = None
    try:
        settings = load(arguments, os.environ)
        return int(run_node(settings, os.environ))
    except Exception as error:
        return int(log_failure(error, settings))


def log_failure(error: Exception, settings: Settings | None = None) -> ExitCode:
    """Writes the last line of a node that has failed, and returns its exit code."""
    code, reason = describe(error)
    details = ""
    if code in (ExitCode.INVARIANT, ExitCode.INTERNAL):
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
    on_open: Callable[["NodeLoop"], None] = lambda loop: None,
) -> ExitCode:
    """Runs the node until SIGTERM or SIGINT. Calls `on_open` when the sockets listen, and again if
    the node is opened a second time. Raises the errors that failures.py describes."""
    with suppress(OSError, ValueError):  # standard error may be unusable
        faulthandler.enable()
    service = ServiceState(ServiceManager(variables), has_gateway=bool(settings.etcd))
    log_lines.configure(settings.log_level, settings.log_format)
    logger = logs.get_logger(node_id=settings.node_id)
    if ignored := unknown_variables(variables):
        logger.warning("variables ignored, no setting has their names", names=list(ignored))
    security = opening.check_start(settings)
    # Without a free descriptor, a listening socket would try to accept in a busy loop.
    system.allow_descriptors()
    with opening.open_directory(settings) as directory, StopSignals() as signals:
        for number, loop in enumerate(opening.open_loops(settings, directory, security)):
            own_settings, logger = loop.node.settings, loop.node.log
            with ExitStack() as stack:
                signals.forward_to(loop.request_stop)
                if settings.metrics:
                    stack.enter_context(opening.make_metrics_server(own_settings, loop, logger))
                if settings.etcd and not loop.node.is_enrolling:
                    gateway = opening.make_gateway(own_settings, loop, logger, service.on_gateway)
                    signals.forward_to(stack.enter_context(gateway).request_stop)
                loop.sleep_s_max = min(loop.sleep_s_max, service.pause_s)  # for the watchdog
                if not number:
                    opening.log_start(own_settings, directory, logger)
                on_open(loop)
                code = loop.run(partial(_on_turn, service, opening.directory_check(directory)))
        logger.info("node stopped", code=code.name.lower())
    return code


def _on_turn(
    service: ServiceState, check_directory: Callable[["Node"], None], node: "Node"
) -> None:
    service.on_turn(node)
    check_directory(node)


class StopSignals:
    """Handles SIGTERM and SIGINT inside a `with` block.

    The first signal requests an orderly stop. The second signal ends the process at once."""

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

    def __enter__(self) -> "StopSignals":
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
    with suppress(OSError, ValueError):  # standard error may be closed; the exit code remains
        sys.stderr.write(text)
        sys.stderr.flush()
