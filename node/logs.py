"""The logger of a node: events with fields, including the events of the Raft core.

All modules get a logger from `get_logger`. base/log_lines.py writes the lines.
"""

import logging
from functools import partialmethod
from typing import Any

from metastore.base.log_lines import ADMINISTRATION_LOGGER, LogEvent
from metastore.node.raft.events import EventKind, Tracer
from metastore.transport.protocol.administration import EVENT

# Events of the core that are logged for operators: the event name and the fields of each line.
_FOR_OPERATORS = {EventKind.SNAPSHOT_RESTORED: ("snapshot received", ("index", "term"))}


class Logger:
    """Logs events with fields to the logger "metastore.node" of the standard library."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self._fields = fields
        self._logger = logging.getLogger("metastore.node")

    def _log(self, level: int, has_traceback: bool, event: str, /, **fields: Any) -> None:
        if self._logger.isEnabledFor(level):
            message = LogEvent({**self._fields, **fields, "event": event})
            self._logger.log(level, message, exc_info=has_traceback)

    def administration(self, /, **fields: Any) -> None:
        """Logs an administrative action, regardless of the `log_level` setting."""
        message = LogEvent({**self._fields, **fields, "event": EVENT})
        logging.getLogger(ADMINISTRATION_LOGGER).info(message)

    debug = partialmethod(_log, logging.DEBUG, False)
    info = partialmethod(_log, logging.INFO, False)
    warning = partialmethod(_log, logging.WARNING, False)
    error = partialmethod(_log, logging.ERROR, False)
    exception = partialmethod(_log, logging.ERROR, True)


def get_logger(**fields: Any) -> Logger:
    """Returns a logger that adds these fields to each of its lines."""
    return Logger(fields)


def core_tracer(logger: Logger, level_name: str) -> Tracer:
    """Returns a function that logs the events of the core. `level_name` is the value of the setting
    `log_level`.

    The events are details for engineers, so their level is debug, except those in `_FOR_OPERATORS`.
    health.py logs the events that operators need. An event that is not logged costs only one
    dictionary lookup."""
    is_debug = level_name == "debug"

    def trace(kind: EventKind, fields: dict[str, Any]) -> None:
        event_and_names = _FOR_OPERATORS.get(kind)
        if event_and_names is not None:
            event, names = event_and_names
            logger.info(event, **{name: fields[name] for name in names})
        elif is_debug:
            details = {name: _plain(value) for name, value in fields.items()}
            logger.debug(kind.value, **details)

    return trace


def _plain(value: object) -> object:
    """Returns numbers, flags, texts and lists unchanged, and other values, such as a
    configuration, as text."""
    return value if isinstance(value, int | float | str | list | None) else str(value)
