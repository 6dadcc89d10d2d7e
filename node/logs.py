"""Configures logging: structured lines on standard error, including the events of the Raft core.

process.py calls `configure`. All other modules get a logger from `get_logger`. The thread that logs
writes each line at once or drops it. So a full pipe whose reader is paused cannot block the
node.
"""

import json
import logging
import os
import select
import sys
from collections.abc import MutableMapping
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TextIO

import structlog
from structlog.typing import FilteringBoundLogger

from metastore.node.raft.events import EventKind, Tracer

LINE_BYTES_MAX = 4096  # PIPE_BUF of Linux, where a line is therefore one write
_LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}
_uses_standard_logging = ContextVar("uses_standard_logging", default=False)
# Events of the core that are logged for operators: the event name and the fields of each line.
_FOR_OPERATORS = {EventKind.SNAPSHOT_RESTORED: ("snapshot received", ("index", "term"))}
# Fields of events that need another name, because each log line already has a field of that name.
_RENAMED = {"event": "event_name", "level": "event_level", "kind": "event_kind"}


class LossyWriter:
    """Writes lines to a file descriptor. A line that cannot be written at once is dropped and
    counted.

    If poll() reports a pipe as writable, select.PIPE_BUF bytes can be written without waiting. So
    no write is longer, which is only 512 bytes on macOS. The descriptor stays in blocking mode,
    because all processes that share the pipe share that flag."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._poller = select.poll()
        self._poller.register(descriptor, select.POLLOUT)
        self._is_line_cut = False
        self.lost = 0

    def write(self, text: str) -> int:
        if self.lost:
            text = f"({self.lost} log lines were lost before this one)\n{text}"
        data = b"\n" * self._is_line_cut + text.encode(errors="backslashreplace")
        if len(data) > LINE_BYTES_MAX:
            data = data[: LINE_BYTES_MAX - 4] + b"...\n"
        with suppress(OSError):  # the stream is closed or its disk is full; nothing can be reported
            while data and self._is_writable():
                data = data[os.write(self._descriptor, data[: select.PIPE_BUF]) :]
                self._is_line_cut = bool(data)
        self.lost = self.lost + 1 if data else 0
        return len(text)

    def _is_writable(self) -> bool:
        # macOS cannot poll devices such as /dev/tty, and reports POLLNVAL for them.
        wanted = select.POLLOUT | select.POLLNVAL
        return any(events & wanted for _, events in self._poller.poll(0))

    def flush(self) -> None:
        """Does nothing, because there is no buffer."""


def configure(level: str, format: str, stream: TextIO | LossyWriter | None = None) -> None:
    """Configures logging. Must be called before the first line is logged. `level` and `format` are
    the values of the settings `log_level` and `log_format`. The default of `stream` is standard
    error."""
    target: Any = LossyWriter(sys.stderr.fileno()) if stream is None else stream
    renderer: Any = structlog.processors.JSONRenderer(default=str)
    if format == "console":
        renderer = structlog.dev.ConsoleRenderer(colors=stream is None and sys.stderr.isatty())
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(file=target),
        cache_logger_on_first_use=True,
    )
    metastore = logging.getLogger("metastore")
    metastore.handlers = [_ToStructlog()]
    metastore.setLevel(_LEVELS[level])


class _ToStructlog(logging.Handler):
    """Logs the records of modules that use the logging module of the standard library (transport,
    engines)."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            fields: dict[str, Any] = {"exc_info": record.exc_info} if record.exc_info else {}
            logger = structlog.get_logger(part=record.name)
            logger.log(record.levelno, record.getMessage(), **fields)
        except Exception:
            self.handleError(record)


def use_standard_logging() -> None:
    """Makes get_logger return loggers that write to `logging.getLogger("metastore.node")`, in the
    current thread. For a node inside another program, which decides about its logs itself."""
    _uses_standard_logging.set(True)


def get_logger(**fields: Any) -> FilteringBoundLogger:
    """Returns a logger that adds these fields to each of its lines."""
    logger: FilteringBoundLogger = structlog.get_logger(**fields)
    if _uses_standard_logging.get():
        # Independent of structlog's own configuration, which also belongs to the program.
        own: FilteringBoundLogger = structlog.wrap_logger(
            logging.getLogger("metastore.node"),
            processors=[structlog.stdlib.filter_by_level, _as_text],
            wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG),
        )
        logger = own.bind(**fields)
    return logger


def log_gateway_line(line: bytes) -> None:
    """Passes a line of the gateway's JSON log to `logging`. Any other line, for example of a
    traceback, is logged as an error."""
    try:
        fields = json.loads(line)
        level = _LEVELS.get(fields.pop("level"), logging.ERROR)
        fields.pop("timestamp", None)
        text = _as_text(None, "", fields)
    except (ValueError, KeyError, TypeError, AttributeError):
        level, text = logging.ERROR, line.decode(errors="replace").rstrip()
    logging.getLogger("metastore.node.gateway").log(level, "%s", text)


def _as_text(_logger: Any, _method: str, fields: MutableMapping[str, Any]) -> str:
    event = str(fields.pop("event"))
    return " ".join([event, *(f"{name}={value!r}" for name, value in fields.items())])


def core_tracer(logger: FilteringBoundLogger, level_name: str) -> Tracer:
    """Returns a function that logs the events of the core. `level_name` is the value of the setting
    `log_level`.

    The events are details for engineers, so their level is debug, except those in `_FOR_OPERATORS`.
    health.py logs the events that operators need. An event that is not logged costs only one
    dictionary lookup."""
    is_debug = _LEVELS[level_name] <= _LEVELS["debug"]

    def trace(kind: EventKind, fields: dict[str, Any]) -> None:
        event_and_names = _FOR_OPERATORS.get(kind)
        if event_and_names is not None:
            event, names = event_and_names
            logger.info(event, **{name: fields[name] for name in names})
        elif is_debug:
            details = {_RENAMED.get(name, name): _plain(value) for name, value in fields.items()}
            logger.debug(kind.describe(fields), kind=kind.name.lower(), **details)

    return trace


def _plain(value: object) -> object:
    """Returns numbers, flags and texts unchanged, and other values, such as a configuration, as
    text."""
    return value if isinstance(value, int | float | str | None) else str(value)
