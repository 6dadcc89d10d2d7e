"""Collects the events that a node logs in this process."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from metastore.base.log_lines import LogEvent


@contextmanager
def capture_logs() -> Iterator[list[dict[str, Any]]]:
    """Yields a list that gets the fields of each event, with its level as "log_level"."""
    lines: list[dict[str, Any]] = []

    def collect(record: logging.LogRecord) -> bool:
        if isinstance(record.msg, LogEvent):
            lines.append({**record.msg, "log_level": record.levelname.lower()})
        return False

    logger = logging.getLogger("metastore.node")
    level = logger.level
    logger.setLevel(logging.DEBUG)
    logger.addFilter(collect)
    try:
        yield lines
    finally:
        logger.removeFilter(collect)
        logger.setLevel(level)
