"""Writes the log of a node or a gateway as structured lines on standard error.

The thread that logs writes each line at once or drops it, so a pipe or terminal that nobody reads
cannot block the process. The fields of a line come from a LogEvent, or from the argument `extra`.
"""

import json
import logging
import sys
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, TextIO

from metastore.base.stalled_output import write_some
from metastore.base.user_text import LAYOUT, without_controls

LINE_BYTES_MAX = 4096  # PIPE_BUF on Linux, so that each line is written atomically
LEVELS = ("debug", "info", "warning", "error")
FORMATS = ("console", "json")
ADMINISTRATION_LOGGER = "metastore.administration"  # the audit log, which ignores `log_level`
_COLORS = {"debug": 34, "info": 32, "warning": 33, "error": 31}  # ANSI color codes
# All other attributes of a record come from `extra`.
_STANDARD_ATTRIBUTES = {*vars(logging.makeLogRecord({})), "message", "asctime"}


class LossyWriter:
    """Writes lines to a file descriptor. A line that cannot be written at once is dropped and
    counted."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._is_line_cut = False
        self.lost = 0

    def write(self, text: str) -> int:
        if self.lost:
            text = f"({self.lost} log lines were lost before this one)\n{text}"
        data = text.encode(errors="backslashreplace")
        if self._is_line_cut:
            data = b"\n" + data
        if len(data) > LINE_BYTES_MAX:
            data = data[: LINE_BYTES_MAX - 4] + b"...\n"
        with suppress(OSError):  # if the stream is closed or the disk is full, the line is lost
            while data and (count := write_some(self._descriptor, data)):
                data = data[count:]
                self._is_line_cut = bool(data)
        self.lost = self.lost + 1 if data else 0
        return len(text)

    def flush(self) -> None:
        """Does nothing, because there is no buffer."""


def configure(
    level: str, format: str, stream: TextIO | LossyWriter | None = None, *, is_root: bool = False
) -> None:
    """Configures logging. Must be called before the first line is logged. `level` and `format` are
    the values of the settings `log_level` and `log_format`. The default of `stream` is standard
    error. With `is_root`, the warnings of libraries are written in the same format."""
    has_colors = stream is None and sys.stderr.isatty()
    handler = logging.StreamHandler(LossyWriter(sys.stderr.fileno()) if stream is None else stream)
    handler.setFormatter(_Formatter(is_json=format == "json", has_colors=has_colors))
    logging.getLogger(None if is_root else "metastore").handlers = [handler]
    logging.getLogger("metastore").setLevel(level.upper())
    logging.getLogger(ADMINISTRATION_LOGGER).setLevel(logging.INFO)


class LogEvent(dict[str, Any]):
    """The message of a log record: the name of the event under "event", and its fields."""

    def __str__(self) -> str:
        fields = (f"{name}={value!r}" for name, value in self.items() if name != "event")
        return " ".join([str(self["event"]), *fields])


class _Formatter(logging.Formatter):
    """Formats events, and the plain records of all other modules."""

    def __init__(self, *, is_json: bool, has_colors: bool) -> None:
        super().__init__()
        self._is_json = is_json
        self._has_colors = has_colors

    def format(self, record: logging.LogRecord) -> str:
        if isinstance(record.msg, LogEvent):
            fields = dict(record.msg)
        else:
            fields = {k: v for k, v in vars(record).items() if k not in _STANDARD_ATTRIBUTES}
            fields |= {"part": record.name, "event": record.getMessage()}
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
        line = f"{time} [{shown}] {without_controls(f'{event:30} {pairs}')}".rstrip()
        return "\n".join([line, *(without_controls(one, LAYOUT) for one in trace.values())])


def _shown(value: object) -> str:
    """Returns a value for a line of text. Only a single plain word needs no quotes."""
    is_word = isinstance(value, str) and value.isprintable() and set(value).isdisjoint(" =\"'")
    return str(value) if is_word else repr(value)
