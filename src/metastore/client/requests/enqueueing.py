"""Checks the options of a message, and chooses the operation that sends it.

A message gets the oldest operation that can carry its options. A program that uses no newer option
therefore works during a rolling upgrade, and can be rolled back.
"""

import math
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import cast

import msgspec

from metastore.activity.content import Content
from metastore.base import redirection
from metastore.client.arguments import (
    NOT_GIVEN,
    check_number,
    to_delay_s,
    to_priority,
    to_queue_prefix,
    to_tag,
)
from metastore.client.errors import InvalidRequest
from metastore.transport.protocol.operations import (
    Enqueue,
    ExtendedEnqueue,
    MessageFlag,
    TaggedEnqueue,
)
from metastore.transport.protocol.rules import GROUP_LIMIT_MAX, PRIORITY_MAX, PRIORITY_MIN

# As JSON. With REQUEST_HEADROOM_BYTES, they also fit beside the largest body that a node accepts.
HEADERS_BYTES_MAX = 12_000
# The default of `max_attempts`, where None means no limit. The cast keeps it out of signatures.
WORKERS_CHOICE = cast("int", NOT_GIVEN)


class MessageOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The unchecked arguments of `Queue.put`, except the content."""

    delay_s: float | timedelta | None = None
    at: datetime | None = None
    priority: int = 0
    group: str | bytes | None = None
    group_limit: int | None = None
    unique: str | bytes | None = None
    unique_for_s: float | timedelta | None = None
    replace: bool = False
    headers: Mapping[str, str] | None = None
    expires_s: float | timedelta | None = None
    max_attempts: int | None = WORKERS_CHOICE

    def __repr__(self) -> str:
        """Shows no option, because headers can hold secrets."""
        return "<MessageOptions>"


def to_enqueue(queue: str | bytes, value: bytes, options: MessageOptions) -> Enqueue:
    """Returns the operation that sends a message. Raises InvalidRequest."""
    priority = to_priority(options.priority, PRIORITY_MIN, PRIORITY_MAX)
    delay_ms, at_ms = _to_times(options)
    fields = to_queue_prefix(queue), value, delay_ms, at_ms, priority, 0
    group, unique, window_ms = _to_tags(options)
    extended = _to_expiry(options), _to_limit(options), _to_flags(options), _to_content(options)
    if any(extended) or (group and (delay_ms or at_ms)):
        return ExtendedEnqueue(*fields, group, unique, window_ms, *extended)
    return TaggedEnqueue(*fields, group, unique, window_ms) if group or unique else Enqueue(*fields)


def to_headers(given: Mapping[str, str] | None) -> dict[str, str]:
    """Returns a copy. Raises InvalidRequest, which shows no value, because it can be a secret."""
    if given is None:
        return {}
    if not isinstance(given, Mapping):
        raise InvalidRequest(f"headers must be a dict of strings, not {type(given).__name__}")
    headers = {}
    for name, value in given.items():
        if not isinstance(name, str):
            raise InvalidRequest(f"the name of a header must be str, not {type(name).__name__}")
        if not isinstance(value, str):
            raise InvalidRequest(f"header {name!r:.60} must be str, not {type(value).__name__}")
        headers[str.__str__(name)] = str.__str__(value)  # the text itself, also of an enum
    try:
        size_bytes = len(msgspec.json.encode(headers))
    except UnicodeEncodeError:
        size_bytes = None  # the error is raised outside, because this one contains the value
    if size_bytes is None:
        raise InvalidRequest("headers must be valid Unicode, but one has a lone surrogate")
    if size_bytes > HEADERS_BYTES_MAX:
        raise InvalidRequest(
            f"headers can have {HEADERS_BYTES_MAX} bytes as JSON, not {size_bytes}; put large "
            "values into the message"
        )
    return headers


def _to_times(options: MessageOptions) -> tuple[int, int]:
    """Returns the delay, and the time before which the message is not due."""
    delay_s, at = options.delay_s, options.at
    if at is None:
        return 0 if delay_s is None else _to_ms("delay_s", delay_s), 0
    if delay_s is not None:
        raise InvalidRequest("delay_s and at are mutually exclusive")
    if not isinstance(at, datetime) or at.utcoffset() is None:
        raise InvalidRequest(f"at must be a timezone-aware datetime, not {at!r:.60}")
    at_ms = max(0, math.ceil(at.timestamp() * 1000))
    if at_ms and redirection.active and (now_s := redirection.active.frozen_s()) is not None:
        # The nodes do not know the Clock of a test, so they get the time that is left.
        return max(0, at_ms - int(now_s * 1000)), 0
    return 0, at_ms


def _to_tags(options: MessageOptions) -> tuple[bytes, bytes, int]:
    """Returns the group, the unique name and its window."""
    window_s = options.unique_for_s
    if window_s is not None and options.unique is None:
        raise InvalidRequest("unique_for_s needs a name; pass it as unique")
    window_ms = 0 if window_s is None else _to_ms("unique_for_s", window_s)
    return to_tag(options.group, "group"), to_tag(options.unique, "unique"), window_ms


def _to_expiry(options: MessageOptions) -> int:
    if options.expires_s is None:
        return 0
    if not (expires_ms := _to_ms("expires_s", options.expires_s)):
        raise InvalidRequest("expires_s must be greater than 0; pass None for no expiry")
    return expires_ms


def _to_limit(options: MessageOptions) -> int:
    if options.group_limit is None:
        return 0
    if options.group is None:
        raise InvalidRequest("group_limit needs a group; pass it as group")
    check_number("group_limit", options.group_limit, minimum=1, maximum=GROUP_LIMIT_MAX)
    return options.group_limit


def _to_flags(options: MessageOptions) -> int:
    if options.replace is False:
        return 0
    if options.replace is not True:
        raise InvalidRequest(f"replace must be True or False, not {options.replace!r:.60}")
    if options.unique is None:
        raise InvalidRequest("replace needs a name; pass it as unique")
    if options.unique_for_s is not None:
        raise InvalidRequest("replace and unique_for_s are mutually exclusive")
    return MessageFlag.REPLACE


def _to_content(options: MessageOptions) -> bytes:
    if (max_attempts := options.max_attempts) is WORKERS_CHOICE:
        return b"" if options.headers is None else Content(to_headers(options.headers)).encode()
    if max_attempts is not None:
        check_number("max_attempts", max_attempts, minimum=1)
    return Content(to_headers(options.headers), max_attempts).encode()


def _to_ms(name: str, seconds: float | timedelta) -> int:
    return math.ceil(to_delay_s(name, seconds) * 1000)
