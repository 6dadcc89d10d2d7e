"""The logger of a simulated node. Nothing is written, but the last lines are kept for a report."""

from collections import deque
from collections.abc import Callable
from typing import Any

LINES_KEPT = 200


class QuietLogger:
    """Has the logging methods that a node uses. If `write` is given, it is called with every
    line."""

    def __init__(self, write: Callable[[str], None] | None = None) -> None:
        self.lines: deque[str] = deque(maxlen=LINES_KEPT)
        self._write = write

    def debug(self, event: str, **fields: Any) -> None:
        """Does nothing, because there are too many debug lines."""

    def info(self, event: str, **fields: Any) -> None:
        self._add(event, fields)

    def warning(self, event: str, **fields: Any) -> None:
        self._add(event, fields)

    def error(self, event: str, **fields: Any) -> None:
        self._add(event, fields)

    def critical(self, event: str, **fields: Any) -> None:
        self._add(event, fields)

    def _add(self, event: str, fields: dict[str, Any]) -> None:
        text = " ".join(f"{name}={value}" for name, value in fields.items())
        line = f"{event} {text}".rstrip()
        self.lines.append(line)
        if self._write is not None:
            self._write(line)
