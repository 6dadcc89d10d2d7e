"""The requests of a soak test: all kinds of operations at once, on keys that are created and
deleted.

Used by soak.py. Keys under `soak/queue/` are added at one end and deleted at the other end.
Therefore each scan of them begins next to deleted keys.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from metastore.client import ops
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import LeaseKeepAlive, Operation

VALUE = b"v" * 128
KEYS = 10_000  # number of keys that are overwritten repeatedly
QUEUE_KEYS_MIN = 5_000
TAKEN = 1_000  # keys deleted by one range delete
LEASE_TTL_S = 5
LEASED_KEYS = 20
HISTORY = 5_000  # revisions that a compaction keeps
BEAT_KEY = b"soak/beat"
RENEWED_LEASE = 1 << 40  # above the ids of all other leases
LARGE_DELETE = (schema.delete_range(b"soak/large/", b"soak/large0"),)

type Request = Sequence[Operation]


def _queued(number: int) -> bytes:
    return b"soak/queue/%012d" % number


@dataclass(slots=True)
class Workload:
    """Creates the next request of each kind. Use one instance in one thread only."""

    large_keys: int  # number of keys that the large delete removes
    revision: int = 1  # newest revision seen in a reply
    written: int = 0  # keys added to the queue
    taken: int = 0  # keys deleted from the queue
    large: int = 0  # keys that the next large delete will find
    leases: int = 0
    has_renewed_lease: bool = False
    numbers: dict[str, int] = field(default_factory=dict)
    unseen_beats: deque[float] = field(default_factory=deque)  # their times, until the event

    def overwrite(self) -> Request:
        return (schema.put(b"soak/same/%06d" % self._next("same", KEYS), VALUE),)

    def add(self) -> Request:
        first, self.written = self.written, self.written + 10
        return [schema.put(_queued(number), VALUE) for number in range(first, self.written)]

    def delete(self) -> Request:
        self.taken += 1
        return (schema.delete_range(_queued(self.taken - 1)),)

    def delete_range(self) -> Request:
        first = self.taken
        self.taken = max(first, min(first + TAKEN, self.written - QUEUE_KEYS_MIN))
        return (schema.delete_range(_queued(first), _queued(self.taken + 1)),)

    def delete_many(self) -> Request:
        """Fills a range with keys, then deletes the whole range once it is full."""
        if self.large >= self.large_keys:
            self.large = 0
            return LARGE_DELETE
        first, self.large = self.large, min(self.large + TAKEN, self.large_keys)
        return [schema.put(b"soak/large/%06d" % number, b"") for number in range(first, self.large)]

    def get(self) -> Request:
        return (schema.range_(b"soak/same/%06d" % self._next("get", KEYS)),)

    def get_old(self) -> Request:
        revision = max(1, self.revision - HISTORY // 10)
        return (schema.range_(_queued(self.written - 1), revision=revision),)

    def read_range(self) -> Request:
        return (schema.range_(b"soak/queue/", b"soak/queue0", limit=100),)

    def lease(self) -> Request:
        """Grants a lease with keys. Half of the leases are revoked, the others expire."""
        self.leases += 1
        lease = self.leases
        if lease % 4 == 0:
            return (ops.lease_revoke(lease - 1),)
        keys = [b"soak/leased/%d/%d" % (lease, place) for place in range(LEASED_KEYS)]
        return (
            ops.lease_grant(LEASE_TTL_S, lease),
            *(ops.put(key, b"", lease=lease) for key in keys),
        )

    def renew(self) -> Request:
        """Grants one lease, and renews it from then on."""
        if self.has_renewed_lease:
            return (LeaseKeepAlive(RENEWED_LEASE),)
        self.has_renewed_lease = True
        return (ops.lease_grant(LEASE_TTL_S, RENEWED_LEASE),)

    def compact(self) -> Request:
        return (
            ops.compact(max(1, self.revision - HISTORY), physical=bool(self._next("compact", 2))),
        )

    def beat(self) -> Request:
        """Writes the time of the request. A watch reads this time from the event."""
        now = time.monotonic()
        self.unseen_beats.append(now)
        return (schema.put(BEAT_KEY, b"%r" % now),)

    def on_beat_seen(self, sent_at: float) -> None:
        """Also drops earlier beats, because the first ones can precede the watch."""
        while self.unseen_beats and self.unseen_beats[0] <= sent_at:
            self.unseen_beats.popleft()

    def _next(self, name: str, count: int) -> int:
        number = self.numbers[name] = (self.numbers.get(name, 0) + 7919) % count
        return number


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of request. `pause_s` is the time in seconds between a reply and the next
    request. `may_wait` is whether the request is allowed to wait for a large delete."""

    name: str
    make: Callable[[Workload], Request]
    connections: int = 1
    in_flight: int = 1
    pause_s: float = 0.0
    may_wait: bool = True


KINDS = (
    Kind("overwriting put", Workload.overwrite, connections=16, in_flight=8),
    Kind("10 new keys", Workload.add, connections=4, in_flight=2),
    Kind("delete", Workload.delete, connections=4, in_flight=2),
    Kind(f"delete of {TAKEN:,} keys", Workload.delete_range, pause_s=0.1),
    Kind(f"{TAKEN:,} new keys", Workload.delete_many, pause_s=1.0),
    Kind("get", Workload.get, connections=8, in_flight=2),
    Kind("get of an old revision", Workload.get_old),
    Kind("range of 100", Workload.read_range, connections=2),
    Kind("lease with keys", Workload.lease, connections=2),
    Kind("renewal of a lease", Workload.renew, pause_s=0.05, may_wait=False),
    Kind("compaction", Workload.compact, pause_s=5.0),
    Kind("put that is watched", Workload.beat, pause_s=0.01),
)
