"""The Hit operation, which counts hits against a rate limit using the leader's clock.

    <prefix><name>            a counter: "start_ms window_ms expires_ms previous current"

A hit on an existing counter writes only that counter. Each hit also visits a few keys of the expiry
index (expiry_index.py), and either deletes their counters or, if a counter is still in use, moves
its index key. A malformed value is treated as missing.
"""

import re
from typing import NamedTuple

from metastore.engines.mvcc.key_space import KeySpace
from metastore.engines.records import KEY, VALUE, KeyValue, Sliced
from metastore.engines.writing.expiry_index import ExpiryIndex
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import EXPIRY_INDEX, Hit, Put
from metastore.transport.protocol.results import HitOk, Result

CROWDED_SHARE = 0.8  # the node warns when this fraction of `counters_max` is in use
_COUNTER = re.compile(rb"(\d{1,16}) ([1-9]\d{0,15}) (\d{1,16}) (\d{1,19}) (\d{1,19})")


class Counter(NamedTuple):
    start_ms: int  # when the current window began
    window_ms: int
    # Can be after the window's end, because a sliding window also needs the previous count.
    expires_ms: int
    previous: int
    current: int

    def at(self, now_ms: int) -> Counter | None:
        """Returns the counter with the window that contains `now_ms`, or None if it has expired."""
        if now_ms >= self.expires_ms:
            return None
        if now_ms < self.start_ms:  # the clock has gone back, which must not prolong the window
            expires_ms = self.expires_ms - (self.start_ms - now_ms)
            return self._replace(start_ms=now_ms, expires_ms=expires_ms)
        if now_ms >= (end_ms := self.start_ms + self.window_ms):
            return self._replace(start_ms=end_ms, previous=self.current, current=0)
        return self

    def left_ms(self, now_ms: int) -> int:
        return max(0, self.start_ms + self.window_ms - now_ms)


def hit(keys: KeySpace, operation: Hit) -> Sliced[Result]:
    """Raises BudgetExceeded, and writes nothing in this case."""
    prefix, name, amount = operation.prefix, operation.name, operation.amount
    if not prefix or not name or name.startswith(EXPIRY_INDEX):
        return Reason.NO_LIMIT_NAME.failure
    keys.meter.check()
    now_ms, revision = keys.now_ms, keys.revision + 1
    index = CounterIndex(keys, prefix, revision)
    stored = _counter_or_none(keys.metered.get(prefix + name))
    counter, window_ms = stored.at(now_ms) if stored else None, operation.window_ms
    if amount and stored and counter and counter.start_ms > stored.start_ms:
        # The next window has begun, and this hit decides its length.
        expires_ms = counter.start_ms + window_ms
        counter = counter._replace(window_ms=window_ms, expires_ms=expires_ms).at(now_ms)
    counter = counter or Counter(now_ms, window_ms, now_ms, 0, 0)
    weighted = counter.previous * counter.left_ms(now_ms) // counter.window_ms + counter.current
    is_allowed = operation.limit is None or weighted + amount <= operation.limit
    is_counted = is_allowed and amount > 0
    if is_counted:
        windows = 1 if operation.limit is None else 2
        counter = counter._replace(
            expires_ms=counter.start_ms + windows * counter.window_ms,
            current=min(counter.current + amount, rules.INTEGER_MAX),
        )
        if stored is None:
            if index.is_full(operation.counters_max):
                # The due entries must move on even if every hit is refused.
                yield from index.delete_expired(rules.VISITS_MAX)
                index.save()
                index.report(keys.crowded_counters, operation.counters_max)
                return Reason.TOO_MANY_COUNTERS.failure
            index.add(name, counter.expires_ms)
    if is_counted or (amount and stored and counter.start_ms < stored.start_ms):
        _put_counter(keys, prefix + name, counter, revision)
    yield from index.delete_expired(rules.VISITS_MAX)
    index.save()
    index.report(keys.crowded_counters, operation.counters_max)
    left_ms = counter.left_ms(now_ms) if counter.previous or counter.current else 0
    return HitOk(keys.revision, is_allowed, counter.current, counter.previous, left_ms)


def most_crowded(keys: KeySpace) -> tuple[int, ...]:
    """Returns the number of counters and its maximum for the prefix that is closest to its maximum,
    or () if none is close. Forgets the prefixes whose keys were deleted."""
    crowded = keys.crowded_counters
    for prefix in [one for one in crowded if keys.records.get(one + EXPIRY_INDEX) is None]:
        del crowded[prefix]
    return max(crowded.values(), key=lambda one: one[0] / one[1]) if crowded else ()


class CounterIndex(ExpiryIndex):
    """The counters of one prefix in the order of their expiry, during one hit."""

    def is_full(self, counters_max: int) -> bool:
        """Returns whether a new counter must be refused. At the maximum, a hit may add a counter
        only if it also deletes one. A due index key does not count if its counter is still in use.
        """
        if self._entries < counters_max:
            return False
        if self._first_ms > self.now_ms:
            return True
        keys = self._keys
        start, end = (b"%s%016d" % (self._key, ms) for ms in (self._first_ms, self.now_ms + 1))
        due = keys.metered.select(start, end, rules.VISITS_MAX)
        names = (one[KEY][len(start) :] for one in due)
        counters = (_counter_or_none(keys.metered.get(self._prefix + name)) for name in names)
        return bool(due) and all(one and one.expires_ms > keys.now_ms for one in counters)

    def _visit(self, name: bytes) -> Sliced[None]:
        """Deletes the counter of a due entry, or gives it a new entry if it is still in use."""
        keys = self._keys
        if (record := keys.metered.get(self._prefix + name)) is None:
            return
        stored = _counter_or_none(record)
        if stored is None or (counter := stored.at(keys.now_ms)) is None:
            yield from keys.delete_at([record], self._revision)
            return
        if counter.start_ms < stored.start_ms:  # the clock went back after the counter was written
            _put_counter(keys, record[KEY], counter, self._revision)
        self.add(name, counter.expires_ms)

    def report(self, crowded: dict[bytes, tuple[int, int]], counters_max: int) -> None:
        if self._entries >= CROWDED_SHARE * counters_max > 0:
            crowded[self._prefix] = self._entries, counters_max
        else:
            crowded.pop(self._prefix, None)


def _put_counter(keys: WritableKeys, key: bytes, counter: Counter, revision: int) -> None:
    keys.put_at(Put(key, b"%d %d %d %d %d" % counter, 0, 0), revision)


def _counter_or_none(record: KeyValue | None) -> Counter | None:
    """Accepts only counters whose successors are valid, too. Otherwise, a hit could write a counter
    and then delete it as a foreign value."""
    found = _COUNTER.fullmatch(record[VALUE]) if record else None
    if found is None:
        return None
    counter = Counter(*map(int, found.groups()))
    if max(counter.start_ms, counter.window_ms) > rules.TIME_MS_MAX:
        return None
    is_valid = counter.start_ms < counter.expires_ms <= counter.start_ms + 2 * counter.window_ms
    return (
        counter
        if is_valid and max(counter.previous, counter.current) <= rules.INTEGER_MAX
        else None
    )
