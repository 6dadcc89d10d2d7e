"""Configures logging: structured lines on standard error, including the events of the Raft core.

process.py calls `configure`. All other modules get a logger from `get_logger`. The thread that logs
writes each line at once or drops it. So a full pipe whose reader is paused cannot block the
node.

The lines look like those of the gateway. The node does not use structlog for them, because its
imports (rich, asyncio, ssl) would take a third of the start.
"""

import json
import logging
import os
import select
import sys
from contextlib import suppress
from datetime import UTC, datetime
from functools import partialmethod
from typing import Any, TextIO

from metastore.node.raft.events import EventKind, Tracer

LINE_BYTES_MAX = 4096  # PIPE_BUF of Linux, where a line is therefore one write
_LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}
_COLORS = {"debug": 34, "info": 32, "warning": 33, "error": 31}  # of ANSI terminals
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
    has_colors = stream is None and sys.stderr.isatty()
    handler = logging.StreamHandler(LossyWriter(sys.stderr.fileno()) if stream is None else stream)
    handler.setFormatter(_Formatter(is_json=format == "json", has_colors=has_colors))
    metastore = logging.getLogger("metastore")
    metastore.handlers = [handler]
    metastore.setLevel(_LEVELS[level])


class Event(dict[str, Any]):
    """The message of a log record: the name of the event under "event", and its fields."""

    def __str__(self) -> str:
        fields = (f"{name}={value!r}" for name, value in self.items() if name != "event")
        return " ".join([str(self["event"]), *fields])


class Logger:
    """Logs events with fields to the logger "metastore.node" of the standard library."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self._fields = fields
        self._logger = logging.getLogger("metastore.node")

    def _log(self, level: int, has_traceback: bool, event: str, /, **fields: Any) -> None:
        if self._logger.isEnabledFor(level):
            message = Event({**self._fields, **fields, "event": event})
            self._logger.log(level, message, exc_info=has_traceback)

    debug = partialmethod(_log, logging.DEBUG, False)
    info = partialmethod(_log, logging.INFO, False)
    warning = partialmethod(_log, logging.WARNING, False)
    error = partialmethod(_log, logging.ERROR, False)
    exception = partialmethod(_log, logging.ERROR, True)


def get_logger(**fields: Any) -> Logger:
    """Returns a logger that adds these fields to each of its lines."""
    return Logger(fields)


class _Formatter(logging.Formatter):
    """Formats events, and the plain records of the transport and the engines."""

    def __init__(self, *, is_json: bool, has_colors: bool) -> None:
        super().__init__()
        self._is_json = is_json
        self._has_colors = has_colors

    def format(self, record: logging.LogRecord) -> str:
        if isinstance(record.msg, Event):
            fields = dict(record.msg)
        else:
            fields = {"part": record.name, "event": record.getMessage()}
        level = record.levelname.lower()
        time = datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        trace = {"exception": self.formatException(record.exc_info)} if record.exc_info else {}
        if self._is_json:
            return json.dumps({**fields, "level": level, "timestamp": time, **trace}, default=str)
        shown = f"{level:9}"
        if self._has_colors:
            shown = f"\x1b[{_COLORS.get(level, 31)}m{shown}\x1b[0m"
        event = fields.pop("event")
        pairs = " ".join(f"{name}={_shown(value)}" for name, value in sorted(fields.items()))
        return "\n".join([f"{time} [{shown}] {event:30} {pairs}".rstrip(), *trace.values()])


def _shown(value: object) -> str:
    """Returns a value for a line of text. Only a single plain word needs no quotes."""
    is_word = isinstance(value, str) and value.isprintable() and set(value).isdisjoint(" =\"'")
    return str(value) if is_word else repr(value)


def core_tracer(logger: Logger, level_name: str) -> Tracer:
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
