"""Queues the callers of Lock and Campaign, and removes the entries of calls that give up.

A queue key is named after its lease, so a client that retries a call uses the same key again, here
or at another gateway. The cleanup after the earlier call must not delete the key of the later call.

The invariant is that no cleanup deletes a key with which a call has acquired the lock. A call that
gives up therefore deletes its key only if all of these conditions hold:

* No other call at this gateway still uses the key, or has acquired the lock with the same entry
  (`_Calls.should_delete`).
* The key was new or had a predecessor at some revision, and only this gateway has written it since
  (`_Calls.has_waited`). Otherwise, its lease may already hold the lock.
* The key still has the mod_revision of the abandoned write. The deleting transaction checks this.

The last two conditions protect a call at another gateway, because every call writes the key when it
enters. The abandoned call can write last, so a call that finds another gateway's write at the front
of the queue writes the key again before it reports the lock. In doubt, the key stays until its
lease ends.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from metastore.base import clock
from metastore.client import comparisons, errors, ops
from metastore.client.comparisons import create_revision, mod_revision
from metastore.client.errors import RequestRefused, WrongVersion
from metastore.client.recipes.lock_queue import LockQueue, QueueView
from metastore.client.requests.admission import exempt
from metastore.client.results import KeyValue, RangeResult, TxnResult
from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.lock_backend import NodeClientBackend, NodeClientWatch
from metastore.transport.protocol.operations import LeaseGrant

LEASE_TTL_S = 60  # TTL of the lease created if a request specifies none; it is never renewed
DRAIN_POLL_S = 0.01


@dataclass(frozen=True, slots=True)
class Entry:
    """A queue key, as one call has written it."""

    create_revision: int
    mod_revision: int
    entered_revision: int  # the store's revision when the call added or found the key
    replaced_revision: int = 0  # the previous mod_revision, if the call took over the key

    @property
    def was_created(self) -> bool:
        return not self.replaced_revision


_NO_ENTRY = Entry(0, 0, 0)


@dataclass(frozen=True, slots=True)
class Front:
    """An entry that was first in its queue at `seen_revision`."""

    key: bytes
    lease_id: int
    entry: Entry
    seen_revision: int


class QueuePosition:
    """One key in a lock's wait queue, attached to one lease."""

    def __init__(self, queue: LockQueue, lease_id: int) -> None:
        self.queue = queue
        self.lease_id = lease_id
        self.key = queue.key_of(lease_id)

    async def enter(self, value: bytes) -> Entry:
        """Adds the key at the end of the queue, or takes over the key that this lease already has.
        Raises RequestRefused if the key exists but is not attached to this lease."""
        while (entry := await self._add_or_take_over(value)) is None:
            continue  # the key was deleted concurrently, so try again
        return entry

    async def _add_or_take_over(self, value: bytes) -> Entry | None:
        put, get = ops.put(self.key, value, lease=self.lease_id), ops.get(self.key)
        done = await self.queue.backend.txn(create_revision(self.key) == 0, [put], [get])
        revision = done.revision
        if done.succeeded:
            return Entry(revision, revision, entered_revision=revision)
        found = _item_read_by(done)
        if not self.queue.is_participant(found):
            raise RequestRefused(
                f"the key {self.key!r} exists, but is not attached to lease {self.lease_id:x}; "
                "delete the key, or use another lease for this lock or election"
            )
        is_same_entry = create_revision(self.key) == found.create_revision
        # Write the entry even if its value stays the same. Another gateway may still be about to
        # delete the entry for an earlier call of the client, but only at its old mod_revision.
        done = await self.queue.backend.txn(is_same_entry, [get, put])
        if not done.succeeded:
            return None
        replaced = _item_read_by(done)
        return Entry(found.create_revision, done.revision, revision, replaced.mod_revision)

    async def predecessor(self, entry: Entry) -> tuple[KeyValue | None, QueueView]:
        """Returns the key directly ahead of the entry (None if the entry is first), and the whole
        queue. Raises LeaseLost if the entry is gone."""
        view = await self.queue.read()
        before = view.before(self.key, entry.create_revision, self.lease_id)
        return (before[-1] if before else None), view

    async def rewrite(self, entry: Entry, value: bytes) -> None:
        """Changes only the mod_revision of the entry. Raises LeaseLost if the entry is gone."""
        exists = create_revision(self.key) == entry.create_revision
        # A full store admits only a put that contains the value, which is usually this call's.
        has_value = comparisons.value(self.key) == value
        put = exempt(ops.put(self.key, value, lease=self.lease_id))
        if (await self.queue.backend.txn([exists, has_value], [put])).succeeded:
            return
        put = ops.put(self.key, ignore_value=True, ignore_lease=True)
        if not (await self.queue.backend.txn(exists, [put])).succeeded:
            raise errors.LeaseLost(self.lease_id, "its key was deleted while waiting in the queue")


def _item_read_by(done: TxnResult) -> KeyValue:
    result = done.results[0]
    if not isinstance(result, RangeResult) or not result.items:
        raise WrongVersion("the node returned results for the wrong branch of a transaction")
    return result.items[0]


@dataclass(slots=True)
class _Calls:
    """The state of the concurrent calls that share a queue key."""

    count: int = 0
    # The latest revision at which the key was new or had to wait, so it did not hold the lock.
    waited_revision: int = 0
    # The revision of each write of these calls -> the mod_revision that it has replaced.
    writes: dict[int, int] = field(default_factory=dict)
    # Create revision of the entry, after a call has added it or has found it before its deadline.
    queued_revision: int = 0
    # Create revision of the entry that acquired the lock; 0 until a call acquires it.
    acquired_revision: int = 0
    # The entry that was written last by a call that gave up.
    abandoned: Entry = _NO_ENTRY

    def note_waiting(self, revision: int) -> None:
        self.waited_revision = max(self.waited_revision, revision)

    @property
    def has_waited(self) -> bool:
        """Whether only this gateway has written the key from a time at which it was new or waiting,
        up to the abandoned entry. No other gateway can then have granted the lock."""
        revision = self.abandoned.mod_revision
        while revision in self.writes and revision > self.waited_revision:
            revision = self.writes[revision]
        return revision in self.writes

    @property
    def should_delete(self) -> bool:
        """Whether a call that gives up deletes the abandoned entry. The entry stays if:

        * another call still uses it; the last call decides.
        * its lease may have got the lock before these calls, as in etcd, or at another gateway.
        * another call has acquired the lock with it, so that the client relies on it.
        """
        has_acquired = self.acquired_revision == self.abandoned.create_revision
        return self.count == 1 and self.has_waited and not has_acquired


class Waiters:
    """The callers of one gateway that wait in queues."""

    def __init__(self, node_client: NodeClient) -> None:
        self._node_client = node_client
        self._calls: dict[bytes, _Calls] = {}  # lock key -> the calls that are using it
        self._leaving: set[asyncio.Task[None]] = set()

    async def wait_for_front(self, caller: Caller, name: bytes, lease: int, value: bytes) -> Front:
        """Waits until the caller is first in the queue.

        The caller leaves the queue if the call is cancelled. Raises ApiError, or LeaseLost if the
        key or the lease is gone.
        """
        if not lease:
            granted = await self._node_client.execute(caller, LeaseGrant(0, LEASE_TTL_S))
            lease = granted.lease
        position = QueuePosition(
            LockQueue(NodeClientBackend(self._node_client, caller), name), lease
        )
        calls = self._calls.setdefault(position.key, _Calls())
        calls.count += 1
        # The write may be applied even if the call is cancelled, so `_leave` needs its result.
        entering = asyncio.ensure_future(position.enter(value))
        try:
            entry = await asyncio.shield(entering)
            calls.queued_revision = entry.create_revision
            calls.writes[entry.mod_revision] = entry.replaced_revision
            while True:
                previous, view = await position.predecessor(entry)
                if previous is None:
                    break
                calls.note_waiting(view.revision)
                await self._wait_for_deletion(position, previous, view.revision)
            if view.participants[0].mod_revision not in calls.writes:
                await position.rewrite(entry, value)
        except BaseException:
            leaving = asyncio.ensure_future(self._leave(entering, position, calls))
            self._leaving.add(leaving)
            leaving.add_done_callback(self._leaving.discard)
            raise
        calls.acquired_revision = entry.create_revision
        self._end(position, calls)
        return Front(position.key, lease, entry, view.revision)

    async def drain(self, timeout_s: float) -> None:
        """Waits until the cancelled calls have left their queues. A key that stayed behind would
        later hold the lock for a client whose call has failed."""
        give_up_at = clock.now() + timeout_s
        while self._calls and clock.now() < give_up_at:
            await asyncio.sleep(DRAIN_POLL_S)

    async def _wait_for_deletion(
        self, position: QueuePosition, previous: KeyValue, seen_revision: int
    ) -> None:
        """Returns when the key `previous` or the caller's own key may have been deleted."""
        ranges = [(previous.key, b""), (position.key, b"")]
        try:
            async with NodeClientWatch(self._node_client, ranges, seen_revision + 1) as watch:
                while position.queue.is_participant((await watch.get()).item):
                    continue  # the key was updated but is still in the queue, so keep waiting
        except errors.Compacted:
            return

    async def _leave(
        self, entering: asyncio.Future[Entry], position: QueuePosition, calls: _Calls
    ) -> None:
        """Ends a call that has given up, and deletes its entry unless the client needs it."""
        has_entered = entering.done()
        # After an error there is no entry, or it is deleted with the lease.
        with suppress(ApiError, errors.MetastoreError):
            entry = await entering
            calls.writes[entry.mod_revision] = entry.replaced_revision
            if entry.was_created:
                calls.queued_revision = entry.create_revision
            if not has_entered and entry.create_revision != calls.queued_revision:
                # The client had already given up this call when the node found the entry. So the
                # entry belongs to a later call of the client through another gateway.
                self._end(position, calls)
                return
            if entry.mod_revision >= calls.abandoned.mod_revision:
                calls.abandoned = entry
            if entry.was_created or (await position.predecessor(entry))[0] is not None:
                calls.note_waiting(entry.mod_revision)
        if calls.should_delete:
            is_unchanged = mod_revision(position.key) == calls.abandoned.mod_revision
            delete = ops.txn(is_unchanged, [ops.delete(position.key)])
            # This only undoes the caller's own write, and its login may have expired since.
            with suppress(ApiError):
                await self._node_client.execute_unchecked(delete)
        self._end(position, calls)

    def _end(self, position: QueuePosition, calls: _Calls) -> None:
        calls.count -= 1
        if not calls.count:
            del self._calls[position.key]
