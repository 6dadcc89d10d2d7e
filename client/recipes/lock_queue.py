"""The queue of a lock or an election: its entries in the store, and their order.

Each holder and each waiting client has one entry: the key `<name>/<lease id in hex>`, attached to
the same lease. The entry that was created first is the first of the queue. Other keys that start
with the name are not entries, for example those of a lock with a longer name. etcd uses the same
keys for its locks and elections, so clients of etcd and of MetaStore exclude each other. The
modules queue_holder.py and election.py use this queue. The etcd gateway uses it for the services
Lock and Election.
"""

import re
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from metastore.client import ops
from metastore.client.calls.paging import scan_pages
from metastore.client.comparisons import Comparison, create_revision, lease_of
from metastore.client.errors import Compacted, LeaseLost, RequestRefused, WrongVersion
from metastore.client.keys import prefix_range
from metastore.client.recipes.steps import QueueSteps
from metastore.client.results import KeyValue, RangeResult

_HEX_DIGITS = re.compile(rb"[0-9a-f]{0,16}")  # a lease id has at most 16 digits


@dataclass(frozen=True, slots=True)
class QueueView:
    """The entries at one revision, in the order of their creation and without their values."""

    revision: int
    entries: tuple[KeyValue, ...]


class LockQueue:
    """The queue of one name."""

    def __init__(self, steps: QueueSteps, name: bytes) -> None:
        self.prefix = name + b"/"
        # [start, end) contains all keys that continue with a hex digit.
        self.start = self.prefix + b"0"
        self.end = self.prefix + b"g"
        self.steps = steps

    def key_of(self, lease_id: int) -> bytes:
        return self.prefix + b"%x" % lease_id

    def is_entry(self, item: KeyValue) -> bool:
        """Returns whether the item is the entry of a holder or a waiting client."""
        return item.lease != 0 and item.key == self.key_of(item.lease)

    async def read(self) -> QueueView:
        """Returns all entries of the queue."""
        while True:
            with suppress(Compacted):  # between two pages: read the queue again
                return await self._read_once()

    async def first(self) -> tuple[int, KeyValue | None]:
        """Returns (revision, first entry with its value). The entry is None if the queue is
        empty."""
        while True:
            view = await self.read()
            if not view.entries:
                return view.revision, None
            first = view.entries[0]
            found = await self.steps.range(first.key, b"")
            # New entries are added at the end, so this entry is the first one as long as it exists.
            for item in found.items:
                if self.is_entry(item) and item.create_revision == first.create_revision:
                    return found.revision, item

    async def _read_once(self) -> QueueView:
        revision = 0

        async def read_page(*arguments: bytes, **options: Any) -> RangeResult:
            nonlocal revision
            page = await self.steps.range(*arguments, **options)
            revision = revision or page.revision
            return page

        # Read in the order of the keys, because sorting by creation would read all keys that start
        # with the name.
        pages = scan_pages(
            read_page,
            self.start,
            self.end,
            revision=0,
            keys_only=True,
            level="linearizable",
            key_after=self._next_candidate,
        )
        entries = [item async for page in pages for item in page if self.is_entry(item)]
        entries.sort(key=lambda item: item.create_revision)
        return QueueView(revision, tuple(entries))

    def _next_candidate(self, key: bytes) -> bytes:
        """Returns the smallest key after `key` that can be an entry. Skips all keys that have the
        same beginning as `key` up to the first character that no entry can contain there."""
        digits = _HEX_DIGITS.match(key, len(self.prefix))
        end = digits.end() if digits else len(self.prefix)
        return key + b"\0" if end == len(key) else prefix_range(key[: end + 1])[1]


class Place:
    """One entry in a queue, attached to one lease."""

    def __init__(self, queue: LockQueue, lease_id: int) -> None:
        self.queue = queue
        self.lease_id = lease_id
        self.key = queue.key_of(lease_id)
        self.revision = 0  # create revision of the entry, or 0 if no entry is confirmed
        self.entered_revision = 0  # revision of the store after `enter`
        self.mod_revision = 0  # of the entry, as this place found or wrote it
        self.seen_revision = 0  # revision of the store at the last read of the queue
        self.is_new = False  # whether `enter` created the entry
        self._was_requested = False  # whether `enter` has sent its request

    async def enter(self, value: bytes) -> None:
        """Adds the entry at the end of the queue, or takes over the entry that this lease already
        has. Raises RequestRefused if the key exists but is not attached to this lease."""
        self._was_requested = True
        while not await self._add_or_take_over(value):
            continue  # the entry was deleted in between

    async def _add_or_take_over(self, value: bytes) -> bool:
        put, get = ops.put(self.key, value, lease=self.lease_id), ops.get(self.key)
        done = await self.queue.steps.txn(create_revision(self.key) == 0, [put], [get])
        self.entered_revision = self.mod_revision = done.revision
        if done.succeeded:
            self.revision, self.is_new = done.revision, True
            return True
        result = done.results[0]
        if not isinstance(result, RangeResult) or not result.items:
            raise WrongVersion("the node answered a transaction with the other branch")
        found = result.items[0]
        if not self.queue.is_entry(found):
            raise RequestRefused(
                f"the key {self.key!r} exists, but is not attached to lease {self.lease_id:x}; "
                "delete the key, or use another lease for this lock or election"
            )
        self.revision = found.create_revision
        # Write the entry even if its value stays the same. Another gateway may still be about to
        # delete the entry for an earlier call of the client, but only at its old mod_revision.
        with suppress(LeaseLost):
            await self.set_value(value)
            return True
        self.revision = 0
        return False

    async def set_value(self, value: bytes) -> None:
        """Changes the value of the entry. Raises LeaseLost if the entry is gone."""
        put = ops.put(self.key, value, lease=self.lease_id)
        done = await self.queue.steps.txn(create_revision(self.key) == self.revision, [put])
        if not done.succeeded:
            raise LeaseLost(self.lease_id, "its key is gone")
        self.mod_revision = done.revision

    async def entry_before(self) -> KeyValue | None:
        """Returns the entry directly before this one, or None if this entry is the first. Raises
        LeaseLost if this entry is gone."""
        before = await self._entries_before()
        return before[-1] if before else None

    async def awaited_keys(self, holders_max: int) -> tuple[bytes, bytes] | None:
        """Returns a range of keys. If one of them is deleted, this entry may be one of the first
        `holders_max` entries. Returns None if it already is. Raises LeaseLost if it is gone."""
        before = await self._entries_before()
        if len(before) < holders_max:
            return None
        return (before[-1].key, b"") if holders_max == 1 else (self.queue.start, self.queue.end)

    async def _entries_before(self) -> Sequence[KeyValue]:
        view = await self.queue.read()
        self.seen_revision = view.revision
        for position, entry in enumerate(view.entries):
            if (entry.key, entry.create_revision) == (self.key, self.revision):
                return view.entries[:position]
        raise LeaseLost(self.lease_id, "it ended while waiting in the queue; its key is gone")

    def ownership(self) -> Comparison | None:
        """Returns the condition that the entry still belongs to this place. Returns None if there
        cannot be an entry."""
        if self.revision:
            return create_revision(self.key) == self.revision
        if self._was_requested:  # no result arrived, so the entry may exist
            return lease_of(self.key) == self.lease_id
        return None

    async def leave(self) -> bool:
        """Deletes the entry, so that the next client moves up. Returns False if the entry did not
        exist any more."""
        ownership, self.revision = self.ownership(), 0
        if ownership is None:
            return False
        return (await self.queue.steps.txn(ownership, [ops.delete(self.key)])).succeeded


async def observe(queue: LockQueue, timeout_s: float) -> AsyncGenerator[tuple[int, KeyValue], None]:
    """Yields (revision, first entry) now, and whenever the first entry or its value changes. Ends
    after `timeout_s` seconds without a change."""
    steps = queue.steps
    while True:
        revision, first = await queue.first()
        if first is not None:
            yield revision, first
        start, end = (queue.start, queue.end) if first is None else (first.key, b"")
        deadline = steps.now() + timeout_s
        with suppress(Compacted):  # read the queue again
            async with steps.watch(start, end, revision + 1) as watch:
                while (event := await watch.get(deadline - steps.now())) is not None:
                    if queue.is_entry(event.item) == (first is None):
                        break  # the first candidate has arrived, or the first entry is gone
                    if first is not None:
                        yield event.item.mod_revision, event.item
                        deadline = steps.now() + timeout_s
                else:
                    return
