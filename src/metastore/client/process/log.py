"""The client's loggers, which protect it from the application's filters and handlers.

Some of these fail outside of a web request, and that must not kill the thread that renews leases or
runs jobs. Others block during a partition, so neither a ShieldedThread nor a thread that holds the
driver's lock calls them.

The loggers escape the text of users, so a call can pass any text as an argument.
"""

import logging
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from typing import Any

from metastore.base.user_text import escape_record, escaping_logger

RECORDS_MAX = 10_000  # beyond this backlog, a ShieldedThread drops its oldest record
FLUSH_S_MAX = 1.0  # how long a ShieldedThread waits for its backlog when the client closes
FLUSH_POLL_S = 0.005


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    def __init__(self, name: str) -> None:
        super().__init__(escaping_logger(name))

    def log(self, level: int, msg: object, *args: object, **options: Any) -> None:
        try:
            if not self.isEnabledFor(level):
                return
            if self._may_call_handlers():
                self.logger.log(level, msg, *args, stacklevel=2, **options)
            else:
                self._defer(self._make_record(level, msg, args, options.get("exc_info")))
        except Exception as error:
            _print_instead(error, level, msg, args, options.get("exc_info"))

    def _may_call_handlers(self) -> bool:
        return not isinstance(threading.current_thread(), ShieldedThread)

    def _defer(self, record: logging.LogRecord) -> None:
        emit(record)

    def _make_record(self, level: int, msg: object, args: Any, given: Any) -> logging.LogRecord:
        """Returns a record for the caller of `log`. `given` is the option `exc_info`."""
        cause = sys.exception() if given is True else given
        exc_info = (type(cause), cause, cause.__traceback__) if cause else None
        path, line, function, _ = self.logger.findCaller(stacklevel=3)
        return self.logger.makeRecord(self.name, level, path, line, msg, args, exc_info, function)


class DeferredLog:
    """The log of the code that runs under the driver's lock, which also guards this object.

    Its loggers only collect records. The driver takes them after its turn, and emits them without
    the lock. scripts/support/tidy.py refuses any other logger in connections/.
    """

    def __init__(self) -> None:
        self.records: list[logging.LogRecord] = []

    def logger(self, name: str = "metastore.client") -> SafeLogger:
        return _DeferredLogger(name, self)

    def take(self) -> list[logging.LogRecord]:
        records, self.records = self.records, []
        return records


class _DeferredLogger(SafeLogger):
    def __init__(self, name: str, log: DeferredLog) -> None:
        super().__init__(name)
        self._deferred = log

    def _may_call_handlers(self) -> bool:
        return False

    def _defer(self, record: logging.LogRecord) -> None:
        self._deferred.records.append(record)


class ShieldedThread(threading.Thread):
    """A thread whose records are emitted by a second, short-lived thread."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._backlog: deque[logging.LogRecord] = deque(maxlen=RECORDS_MAX)
        self._emitting = threading.Lock()

    def hand_over(self, record: logging.LogRecord) -> None:
        self._backlog.append(record)
        if not self._emitting.locked():
            with suppress(Exception):  # if no thread can start, the next record tries again
                threading.Thread(target=self._emit_all, name="metastore-log", daemon=True).start()

    @property
    def has_records(self) -> bool:
        return bool(self._backlog) or self._emitting.locked()

    def _emit_all(self) -> None:
        # Checks again after the release, because no thread is started while the lock is held.
        while self._backlog and self._emitting.acquire(blocking=False):
            try:
                while self._backlog:
                    emit(self._backlog.popleft())
            finally:
                self._emitting.release()


def emit(*records: logging.LogRecord) -> None:
    for record in records:
        try:
            if isinstance(thread := threading.current_thread(), ShieldedThread):
                thread.hand_over(record)
            else:
                logging.getLogger(record.name).handle(record)
        except Exception as error:
            _print_instead(error, record.levelno, record.msg, record.args, record.exc_info)


def flush() -> None:
    """Waits up to FLUSH_S_MAX seconds for the records that this thread has handed over."""
    thread, deadline = threading.current_thread(), time.monotonic() + FLUSH_S_MAX
    while isinstance(thread, ShieldedThread) and thread.has_records and time.monotonic() < deadline:
        time.sleep(FLUSH_POLL_S)


def _print_instead(error: Exception, level: int, msg: object, args: Any, exc_info: Any) -> None:
    """Logs outside of the application's logging, with the exception of the original record."""
    with suppress(Exception):
        text = f"{msg} (the application's logging failed: %r)"
        logger = logging.Logger(__name__)
        logger.addFilter(escape_record)
        logger.log(level, text, *args, error, exc_info=exc_info)


LOG = SafeLogger("metastore.client")
