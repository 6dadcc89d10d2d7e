"""The keys of locks, semaphores, elections and barriers, as written by client/recipes/.

    <namespace>_locks/<name>/<participant>   one key for each holder or waiter (participants.py)
    _semaphores/, _elections/, _barriers/    the same layout, so each kind has its own names
    _rate_limits/waiters/                    the same layout, for the waiters of rate limits
    _barriers/<name>/state                   the revision up to which the parties have passed
    _barriers/<name>/left                    changes when a party times out
    _elections/<name>/#failing, #clock       the problems of its leaders (reports.py)

A lock or an election that is shared with etcd clients has no reserved prefix. Its keys are
`<namespace><name>/<participant>`, which is where etcd clients look for them.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from metastore.activity.participants import (
    Participant,
    label_or_none,
    participant_of,
    participants_by_name,
)
from metastore.activity.reader import Item, Reader, read_prefix
from metastore.activity.reports import (
    CLOCK,
    FAILING,
    ClockWait,
    FailureStreak,
    clock_wait_or_none,
    streak_or_none,
)

RATE_LIMITS = b"_rate_limits/"
PREFIX_OF_KIND = {
    "lock": b"_locks/",
    "semaphore": b"_semaphores/",
    "election": b"_elections/",
    "barrier": b"_barriers/",
    "ratelimit": RATE_LIMITS + b"waiters/",
}
# The kinds whose waiters expect the holder to finish. A leader is meant to stay.
BLOCKING_KINDS = ("lock", "semaphore")


@dataclass(frozen=True, slots=True)
class LockInfo:
    """The holders and the waiters of one name, each in the order of their arrival.

    Attributes:
        kind: "lock", "semaphore", "election", "barrier" or "ratelimit", or "etcd" if all
            participants are etcd clients.
        prefix: The common prefix of the keys of the participants.
        failure_streak: The recent failures of an election's leader function, or None. Between two
            attempts, such an election can have no participant.
        clock_wait: Set if the election's leader is a scheduler that waits for its clock.
    """

    namespace: bytes
    name: bytes
    kind: str
    prefix: bytes
    holders: tuple[Participant, ...]
    waiters: tuple[Participant, ...]
    failure_streak: FailureStreak | None
    clock_wait: ClockWait | None


def is_report(key: bytes) -> bool:
    """Returns whether the key is a report about the leader of an election."""
    return key.endswith((b"/" + FAILING, b"/" + CLOCK)) and PREFIX_OF_KIND["election"] in key


def locks_among(items: Sequence[Item]) -> list[LockInfo]:
    """Returns the locks whose participant keys or reports are among these keys, sorted by name."""
    return sorted(_each_lock(items), key=_order)


def _each_lock(items: Sequence[Item]) -> Iterator[LockInfo]:
    participants = participants_by_name(items)
    reports = {item.key: item for item in items if is_report(item.key)}
    for path in participants.keys() | {key.rpartition(b"/")[0] for key in reports}:
        yield _lock_info(path, participants.get(path, ()), reports)


def _order(lock: LockInfo) -> tuple[bytes, bytes]:
    return lock.namespace + lock.name, lock.prefix


async def read_locks_below(
    reader: Reader, prefix: bytes, keys_max: int
) -> tuple[list[LockInfo], int, bool]:
    """Returns (locks among the first `keys_max` keys, number of keys read, whether more exist)."""
    items, has_more = await read_prefix(reader, prefix, keys_max)
    locks = []
    for lock in _each_lock(items):
        locks.append(lock)
        await reader.checkpoint()
    locks.sort(key=_order)
    if has_more and items:  # omit the last lock, because its holder's key may not have been read
        locks = [lock for lock in locks if not items[-1].key.startswith(lock.prefix)]
    return locks, len(items), has_more


def _lock_info(
    path: bytes, participants: Sequence[Item], reports: Mapping[bytes, Item]
) -> LockInfo:
    label = next(filter(None, (label_or_none(item.key) for item in participants)), None)
    kind, limit = ("etcd", 1) if label is None else (label.role, label.capacity)
    if not participants:
        kind = "election"
    if kind in ("barrier", "ratelimit"):
        limit = 0
    namespace, name = b"", path
    # The lookbehind keeps the name of an etcd-compatible lock such as "app_locks/a" intact.
    # It comes last, because a pattern that starts with a literal is searched much faster.
    reserved = PREFIX_OF_KIND.get(kind)
    if reserved and (found := re.search(rb"%s(?<![A-Za-z0-9]%s)" % (reserved, reserved), path)):
        namespace, name = path[: found.start()], path[found.end() :]
    everyone = tuple(map(participant_of, participants))
    prefix = path + b"/"
    streak = streak_or_none(reports.get(prefix + FAILING))
    wait = clock_wait_or_none(reports.get(prefix + CLOCK))
    return LockInfo(namespace, name, kind, prefix, everyone[:limit], everyone[limit:], streak, wait)
