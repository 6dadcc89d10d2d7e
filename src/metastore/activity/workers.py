"""The processes that work in a queue, their claims, and the rule for a claim that hangs."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from heapq import nsmallest
from typing import NamedTuple, Self

from metastore.activity.participants import label_or_none, utc_time
from metastore.activity.queues import LATE_S_MIN, TAKER_ROLE, AbandonedRecord, ConsumerRecord
from metastore.activity.reader import Item, Reader
from metastore.transport.protocol.queue_keys import TAKEN, parse_index_key, public_id

WORKERS_MAX = 500  # the number of keys that a reader takes from consumers/, and from abandoned/
FUNCTION_CHARACTERS_MAX = 2000
_TIME_DIGITS_MAX = 14


@dataclass(frozen=True, slots=True)
class ConsumerInfo:
    """A process that has called `consume`, or a Celery worker. One that calls `take` is none.

    Attributes:
        late_after_s: The duration in seconds after which a call is probably hung.
        limit: The `limit` that this process has given the queue, or None.
    """

    host: str
    pid: int
    since: datetime
    concurrency: int
    function: str
    late_after_s: int
    lease: int
    limit: int | None = None


@dataclass(frozen=True, slots=True)
class ClaimInfo:
    """The claim of a worker on the message `id`.

    Attributes:
        host: The worker's host name. Like `pid`, it is None during the first seconds of a claim
            that was made with `take`.
        is_hung: Whether the claim has lasted so long that the call is probably hung.
    """

    id: str
    since: datetime
    host: str | None
    pid: int | None
    lease: int
    is_hung: bool = False


@dataclass(frozen=True, slots=True)
class AbandonedCalls:
    """The calls of one consumer that are still running after their time limit or a lost lease.

    Attributes:
        since: When the oldest of them began.
        is_stalled: Whether the consumer has stopped taking messages because of them.
    """

    host: str
    pid: int
    count: int
    since: datetime
    is_stalled: bool


class Workers(NamedTuple):
    """The processes that have announced themselves in one queue."""

    consumers: tuple[ConsumerInfo, ...]
    processes: Mapping[int, tuple[str, int]]  # the host and the process ID, by lease
    # The same for all claims, because what is usual for one worker is also right for another one
    # that has just started.
    late_after_s: float

    @classmethod
    async def of(cls, reader: Reader, items: Iterable[Item]) -> Self:
        """`items` are keys in consumers/."""
        consumers: list[ConsumerInfo] = []
        takers: list[ConsumerInfo] = []
        for item in items:
            await reader.checkpoint()
            if announced := _announced(item):
                role, worker = announced
                (takers if role == TAKER_ROLE else consumers).append(worker)
        everyone = consumers + takers
        return cls(
            tuple(consumers),
            {one.lease: (one.host, one.pid) for one in everyone},
            max((one.late_after_s for one in everyone), default=LATE_S_MIN),
        )

    def is_hung(self, claim: Item, now: datetime) -> bool:
        """Every interface judges a claim by this rule, however its worker has taken it."""
        return _has_time(claim) and now.timestamp() - int(claim.value) / 1000 > self.late_after_s

    def oldest_claims(
        self, prefix: bytes, claims: Sequence[Item], count: int, now: datetime
    ) -> dict[bytes, ClaimInfo]:
        """Returns at most `count` claims by their whole index keys, the oldest first."""
        found = {}
        for item in nsmallest(count, filter(_has_time, claims), key=lambda one: int(one.value)):
            if parsed := parse_index_key(index_key := item.key.removeprefix(prefix + TAKEN)):
                host, pid = self.processes.get(item.lease, (None, None))
                since, is_hung = utc_time(int(item.value)), self.is_hung(item, now)
                found[prefix + index_key] = ClaimInfo(
                    public_id(parsed.message_id), since, host, pid, item.lease, is_hung
                )
        return found

    def oldest_of_each(
        self, prefix: bytes, claims: Sequence[Item], count: int, now: datetime
    ) -> tuple[ClaimInfo, ...]:
        """Returns the oldest claim of each of at most `count` processes, the oldest first."""
        oldest: dict[object, Item] = {}
        for claim in sorted(filter(_has_time, claims), key=lambda one: int(one.value)):
            oldest.setdefault(self.processes.get(claim.lease, claim.lease), claim)
        return tuple(self.oldest_claims(prefix, list(oldest.values()), count, now).values())


async def abandoned_calls_of(reader: Reader, items: Iterable[Item]) -> tuple[AbandonedCalls, ...]:
    """`items` are keys in abandoned/. Stalled consumers come first, and then the oldest calls."""
    found = []
    for item in items:
        await reader.checkpoint()
        if label := label_or_none(item.key):
            with suppress(ValueError, OverflowError):  # another application has written the key
                record = AbandonedRecord.decode(item.value)
                since = utc_time(record.since_ms)
                found.append(
                    AbandonedCalls(label.host, label.pid, record.count, since, record.is_stalled)
                )
    return tuple(sorted(found, key=lambda one: (not one.is_stalled, one.since)))


def _has_time(claim: Item) -> bool:
    """Returns False if another application has written the key."""
    return len(claim.value) <= _TIME_DIGITS_MAX and claim.value.isdigit()


def _announced(item: Item) -> tuple[str, ConsumerInfo] | None:
    """Returns the role and the description of a worker."""
    if (label := label_or_none(item.key)) is None:
        return None
    try:
        record = ConsumerRecord.decode(item.value)
    except ValueError:  # another application has written the key
        return None
    return label.role, ConsumerInfo(
        label.host,
        label.pid,
        utc_time(label.since_ms),
        label.capacity,
        record.function[:FUNCTION_CHARACTERS_MAX],
        record.late_after_s,
        item.lease,
        record.limit,
    )
