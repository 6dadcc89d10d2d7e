"""Collects the events that a node logs in this process."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from metastore.base.log_lines import ADMINISTRATION_LOGGER, LogEvent


@contextmanager
def capture_logs() -> Iterator[list[dict[str, Any]]]:
    """Yields a list that gets the fields of each event, with its level as "log_level"."""
    lines: list[dict[str, Any]] = []

    def collect(record: logging.LogRecord) -> bool:
        if isinstance(record.msg, LogEvent):
            lines.append({**record.msg, "log_level": record.levelname.lower()})
        return False

    loggers = map(logging.getLogger, ("metastore.node", ADMINISTRATION_LOGGER))
    levels = {logger: logger.level for logger in loggers}
    for logger in levels:
        logger.setLevel(logging.DEBUG)
        logger.addFilter(collect)
    try:
        yield lines
    finally:
        for logger, level in levels.items():
            logger.removeFilter(collect)
            logger.setLevel(level)
