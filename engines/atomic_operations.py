"""The operations that read and write in one step: EXTENDED_PUT, ADD and CLAIM.

Without them, a client would have to repeat a transaction until no other client comes between its
read and its write. This module only reads. It resolves each operation into plain puts, which
transactions.py checks and applies. Like comparisons, the operations see the state before their
transaction.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple

from metastore.engines.error_results import NOT_A_NUMBER, NUMBER_TOO_LARGE
from metastore.engines.records import KEY, LEASE, VALUE, KeyValue, Records, is_tombstone
from metastore.transport.protocol.schema import Flag, Op, Operation, Result, prefix_end, put

NUMBERS = range(-(1 << 63), 1 << 63)
KEYS_PER_REVISION = 10_000  # of a sequence, so that its numbers grow with the revision
CURSOR_SKIPS_MIN = 8  # a search that skips fewer keys is cheaper than a cursor
CURSOR_CHANGES_MAX = 1_000
CURSORS_MAX = 1_000

_NUMBER = re.compile(rb"-?[0-9]{1,19}")
_ADD, _CLAIM = int(Op.ADD), int(Op.CLAIM)
_PREV_KV, _IF_ABSENT, _SEQUENTIAL = int(Flag.PREV_KV), int(Flag.IF_ABSENT), int(Flag.SEQUENTIAL)


class Resolved(NamedTuple):
    """The effect of one operation. `fields` follow the revision in its result. With `ttl_s`, the
    key gets a lease of its own."""

    puts: Sequence[Operation]
    fields: tuple[Any, ...]
    ttl_s: int = 0


class Refused(Exception):
    """The state does not allow an operation. `result` is the error for its whole transaction."""

    def __init__(self, result: Result) -> None:
        self.result = result


class Cursor(NamedTuple):
    """At `revision`, all keys before `key` were claimed. There were about `skipped` of them."""

    revision: int
    key: bytes
    skipped: int


# By (prefix of the keys, prefix of their claims). Cursors only save time, and never change a
# result. So they are not part of the replicated state.
Cursors = dict[tuple[bytes, bytes], Cursor]


class Resolver:
    """Resolves the operations of one transaction. `revision` is the one before the transaction."""

    def __init__(
        self, records: Records, cursors: Cursors, revision: int, compacted_revision: int
    ) -> None:
        self.is_used = False
        self._records = records
        self._cursors = cursors
        self._revision = revision
        self._compacted_revision = compacted_revision
        self._number = (revision + 1) * KEYS_PER_REVISION
        self._searches: dict[tuple[bytes, bytes], Iterator[KeyValue]] = {}

    def resolve(self, operation: Operation) -> Resolved:
        """Raises Refused."""
        self.is_used = True
        if operation[0] == _ADD:
            return self._add(operation[1], operation[2])
        return self._claim(operation) if operation[0] == _CLAIM else self._put(operation)

    def _put(self, operation: Operation) -> Resolved:
        _, key, value, lease, flags, ttl_s = operation
        if flags & _SEQUENTIAL:
            key = self._next_key(key)
        previous = self._records.get(key) if flags & (_PREV_KV | _IF_ABSENT) else None
        shown = previous if flags & _PREV_KV else None
        if flags & _IF_ABSENT and previous is not None:
            return Resolved((), (shown, None))
        return Resolved((put(key, value, lease=lease),), (shown, key), ttl_s)

    def _next_key(self, prefix: bytes) -> bytes:
        while True:
            key = b"%s%020d" % (prefix, self._number)
            self._number += 1
            if self._records.get(key) is None:  # a plain put can have taken the name
                return key

    def _add(self, key: bytes, amount: int) -> Resolved:
        record = self._records.get(key)
        if record is not None and not _NUMBER.fullmatch(record[VALUE]):
            raise Refused(NOT_A_NUMBER)
        number = amount if record is None else int(record[VALUE]) + amount
        if number not in NUMBERS:
            raise Refused(NUMBER_TOO_LARGE)
        lease = 0 if record is None else record[LEASE]
        return Resolved((put(key, b"%d" % number, lease=lease),), (number,))

    def _claim(self, operation: Operation) -> Resolved:
        _, prefix, claims, counts, lease = operation
        search = self._searches.setdefault((prefix, claims), self._free_keys(prefix, claims))
        record = next(search, None)
        if record is None:
            return Resolved((), (None, 0))
        name = record[KEY][len(prefix) :]
        counted = self._add(counts + name, 1) if counts else Resolved((), (0,))
        claim = put(claims + name, b"", lease=lease)
        return Resolved((claim, *counted.puts), (record, *counted.fields))

    def _free_keys(self, prefix: bytes, claims: bytes) -> Iterator[KeyValue]:
        """Yields the keys with the prefix that have no claim, in key order."""
        key, skipped = self._take_cursor(prefix, claims)
        end, limit, is_first = prefix_end(prefix), 1, True
        while page := self._records.select(key, None if end == b"\0" else end, limit):
            for record in page:
                if self._records.get(claims + record[KEY][len(prefix) :]) is not None:
                    skipped += 1
                    continue
                if is_first:
                    self._keep_cursor(prefix, claims, record[KEY], skipped)
                is_first = False
                yield record
            key, limit = page[-1][KEY] + b"\0", min(2 * limit, 64)
        if is_first:
            self._keep_cursor(prefix, claims, key, skipped)

    def _keep_cursor(self, prefix: bytes, claims: bytes, key: bytes, skipped: int) -> None:
        if skipped >= CURSOR_SKIPS_MIN:
            if len(self._cursors) >= CURSORS_MAX:
                self._cursors.clear()
            self._cursors[prefix, claims] = Cursor(self._revision, key, skipped)

    def _take_cursor(self, prefix: bytes, claims: bytes) -> tuple[bytes, int]:
        """Returns a key before which all keys are claimed, and about how many these are. Otherwise
        each of N workers would have to skip the claims of all others."""
        cursor = self._cursors.pop((prefix, claims), None)
        if cursor is None or cursor.revision < self._compacted_revision:
            return prefix, 0
        key, skipped = cursor.key, cursor.skipped
        changes_max = min(skipped, CURSOR_CHANGES_MAX)  # more would cost more than a new search
        changes = self._records.changes(cursor.revision + 1, self._revision)
        recent = list(islice(changes, changes_max + 1))
        if len(recent) > changes_max:
            return prefix, 0
        for change in recent:
            changed = change[KEY]
            if not is_tombstone(change):
                if changed.startswith(prefix):
                    key = min(key, changed)
            elif changed.startswith(claims):
                skipped -= 1
                freed = prefix + changed[len(claims) :]
                if freed < key and self._records.get(freed) is not None:
                    key = freed
        return key, skipped
