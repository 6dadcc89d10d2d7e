"""Shared code for the tests of messages with properties."""

from typing import Any

from metastore.engines.tests.queues.test_queue_tags import Tagged
from metastore.engines.tests.queues.test_queues import LEASE, QUEUE
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    CancelFlag,
    Ending,
    ExtendedCancel,
    ExtendedEnqueue,
    LeaseGrant,
    MessageFlag,
    Settle,
    prefix_end,
)
from metastore.transport.protocol.properties import PROPERTIES, Properties

FAILED, POSTPONED = b'{"attempts":1,"failures":[]}', b'{"attempts":0,"postponements":1}'


class Extended(Tagged):
    def __init__(self) -> None:
        super().__init__()
        self.run(LeaseGrant(LEASE, 60))

    def under(self, kind: bytes) -> list[Any]:
        """Returns the records of one kind of key."""
        return list(self.read(schema.range_(QUEUE + kind, prefix_end(QUEUE + kind)))[2])

    def properties(self, message_id: bytes) -> Properties:
        return Properties.parse(self.under(PROPERTIES + message_id)[0][1])


def message(
    body: bytes = b"",
    *,
    delay_ms: int = 0,
    at_ms: int = 0,
    priority: int = 0,
    group: bytes = b"",
    name: bytes = b"",
    window_ms: int = 0,
    expires_ms: int = 0,
    limit: int = 0,
    flags: int = 0,
    content: bytes = b"",
) -> ExtendedEnqueue:
    tagged = QUEUE, body, delay_ms, at_ms, priority, 0, group, name, window_ms
    return ExtendedEnqueue(*tagged, expires_ms, limit, flags, content)


def limited(body: bytes = b"", limit: int = 2, **options: Any) -> ExtendedEnqueue:
    return message(body, group=b"g", limit=limit, **options)


def replacement(body: bytes = b"", **options: Any) -> ExtendedEnqueue:
    return message(body, name=b"n", flags=MessageFlag.REPLACE, **options)


def stop(message_id: bytes = b"", name: bytes = b"") -> ExtendedCancel:
    return ExtendedCancel(QUEUE, message_id, name, CancelFlag.RUNNING)


def settlements(claimed: Any, kind: Ending, delay_ms: int = 0, note: bytes = b"") -> list[Settle]:
    return [Settle(QUEUE, row[0], LEASE, claimed[1], kind, delay_ms, note) for row in claimed[4]]
