"""The stored form of all state except the records: *meta rows*, each a name and a value in bytes.

auth/...                       auth/tables.py
cursor/HASH                    queues/search.py
lease/ID                       leases/table.py
leased/ID KEY                  leases/leased_keys.py
properties                     exists once a queue has used an operation of cluster version 3
scalars                        revisions, sizes, alarms, quarantined replicas and the timeline
session/ID  reply/ID SEQUENCE  sessions.py
tags                           exists once a queue has had a group or a unique name
"""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import NamedTuple, TypeAlias

import msgpack

from metastore.base.decoding import decode
from metastore.engines.contract import FromLaterRelease, StorageDamaged
from metastore.engines.timeline import Timeline
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Alarm

MetaRow: TypeAlias = tuple[bytes, bytes]
"""(name, value)"""

SORTED_AT_ONCE = 2_000  # items per sort call; a sort holds the GIL and blocks other threads
SCALARS_ROW = b"scalars"
# These rows say that a cluster version is in use. A node that lacks the version would ignore its
# keys, but it does not know the row either, and so refuses to load the state.
TAGS_ROW = b"tags"  # version 2
PROPERTIES_ROW = b"properties"  # version 3


class Scalars(NamedTuple):
    """The single values of the state machine. The defaults are the values of an empty store."""

    revision: int = rules.FIRST_REVISION
    compacted_revision: int = 0
    size_bytes: int = 0
    live_bytes: int = 0
    alarms: tuple[int, ...] = ()
    quarantined: tuple[tuple[int, int], ...] = ()  # (node id, directory id), ascending
    timeline: Timeline = Timeline()

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb(self)
        return packed


def decode_scalars(value: bytes) -> Scalars:
    """Returns the decoded values. Raises StorageDamaged if the value is invalid."""
    scalars = decode(Scalars, value, lambda why: StorageDamaged(f"invalid scalars: {why}"))
    if unknown := set(scalars.alarms).difference(Alarm):
        # Other replicas would refuse operations because of this alarm.
        raise FromLaterRelease("the state", f"unknown alarm {min(unknown)}")
    return scalars


def encode_owner(owner: str | None) -> bytes:
    """Returns the end of the meta row of a lease or a session."""
    return b"" if owner is None else b"@" + owner.encode()


def decode_owner(data: bytes) -> str | None:
    """Returns the owner. Raises ValueError if the data was not produced by `encode_owner`."""
    if data[:1] not in (b"", b"@"):
        raise ValueError(data)
    return data[1:].decode() if data else None


def in_order(items: Iterable[bytes]) -> Iterator[bytes]:
    """Returns the items in ascending order. Sorts in small steps, so that other threads can run in
    between. Sorting all ids of a large table at once would block every thread."""
    rest = iter(items)
    return merge(*iter(lambda: sorted(islice(rest, SORTED_AT_ONCE)), []))
