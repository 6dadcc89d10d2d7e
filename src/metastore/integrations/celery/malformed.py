"""Detects malformed messages, which would otherwise crash one worker after another.

Celery trusts the types of a message's fields and has no hook for the resulting errors. The
transport therefore validates the fields that a worker uses in its pool or timer. For the other
fields, it inspects an error's traceback to tell whether the worker failed to handle the message.
"""

import pickle
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from kombu import exceptions

from metastore.client.errors import OperationalError
from metastore.client.queues.retries import MalformedMessage
from metastore.client.runs.tracebacks import reason_of
from metastore.integrations.celery import internals

# Levels of nesting added to a message before checking that it can be pickled. The pool pickles it
# from a deeper call stack, and so reaches the recursion limit sooner.
NESTING_MARGIN = 30
_NOT_CAUSED_BY_MESSAGES = (OperationalError, exceptions.OperationalError, OSError, MemoryError)


def check_message(message: Any) -> None:
    """Raises an exception of any type if this message of kombu is malformed."""
    if message.errors:
        raise message.errors[0][1]


def check_task(message: Any, accept: object) -> None:
    """Raises MalformedMessage if a worker's pool would fail at the message. After such a failure,
    a process of the pool would never get another task. `accept` has the allowed content types."""
    message.accept, parts, payload = accept, [message.headers], None
    # Celery reports decoding errors itself.
    with suppress(exceptions.DecodeError, exceptions.ContentDisallowed):
        # Celery's message protocol 1 has all fields in the body.
        if isinstance(payload := message.payload, dict):
            parts.append(payload)
    try:
        if isinstance(payload, list | tuple):
            _check_call(message.headers, payload)
        for fields in parts:
            _check_fields(fields)
        nested: object = (parts, message.properties)
        for _ in range(NESTING_MARGIN):
            nested = [nested]
        # Check only the nesting depth, because some pools can run tasks that cannot be pickled.
        with suppress(pickle.PicklingError, TypeError):
            pickle.dumps(nested)
    except (ValueError, OverflowError, RecursionError) as error:
        raise as_malformed(error, "the pool cannot run the task") from error


def _check_call(headers: dict[str, Any], body: Sequence[object]) -> None:
    """Checks a task of protocol 2. Celery would acknowledge an invalid one without a result."""
    if "task" not in headers:
        return  # Celery itself rejects a message without a task name
    if not headers.get("id"):
        raise ValueError("the task has no id")
    kinds = (list | tuple, dict, dict | None)
    if len(body) != len(kinds) or not all(map(isinstance, body, kinds, strict=True)):
        raise ValueError(
            "the body must contain the arguments, the keyword arguments and a dict or null"
        )


def _check_fields(fields: dict[str, Any]) -> None:
    limits, names = fields.get("timelimit") or (None, None), fields.get("stamped_headers") or ()
    if not (_is_list_of(limits, _is_time_limit) and len(limits) == 2):
        raise ValueError(f"timelimit must be two numbers of seconds, not {limits!r:.100}")
    if not _is_list_of(names, lambda name: isinstance(name, str)):
        raise ValueError(f"stamped_headers must be a list of names, not {names!r:.100}")
    if not isinstance(fields.get("stamps") or {}, dict):
        raise ValueError("stamps must be a dict")
    if isinstance(eta := fields.get("eta"), str):
        with suppress(ValueError):  # leave other date formats for Celery to parse or reject
            datetime.fromisoformat(eta).astimezone(UTC)  # OverflowError if the ETA is out of range


def _is_list_of(value: object, is_item: Callable[[object], bool]) -> bool:
    return isinstance(value, list | tuple | set) and all(map(is_item, value))


def is_caused_by_message(error: Exception) -> bool:
    """Returns whether Celery's worker has failed at a message. The errors of other consumers of
    kombu belong to their application, and after an outage the message must run as usual."""
    return internals.is_raised_in_worker(error) and not isinstance(error, _NOT_CAUSED_BY_MESSAGES)


def rejection_or_none() -> MalformedMessage | None:
    """Returns the reason if Celery's worker is discarding a message that it cannot run. The worker
    does so in an `except` block, and passes no reason to the transport."""
    if (error := sys.exception()) and internals.is_caught_by_task_handler(error):
        return as_malformed(error, "Celery cannot decode the message, or does not know its task")
    return None


def as_malformed(error: BaseException, text: str) -> MalformedMessage:
    malformed = MalformedMessage(f"{text}: {reason_of(error)}")
    malformed.__cause__ = error
    return malformed


def _is_time_limit(seconds: object) -> bool:
    return seconds is None or (isinstance(seconds, int | float) and abs(seconds) <= sys.maxsize)
