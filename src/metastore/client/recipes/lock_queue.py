"""The queue of a lock or an election: its participant keys and their order.

Each holder and each waiter has one key, attached to a lease, and the oldest key is first in the
queue. activity/participants.py describes the format. Other keys that start with the name, such as
the keys of a lock with a longer name, are not participants. etcd clients wait for all keys under
the name, so they and our `etcd_compatible` locks exclude each other. The etcd gateway also uses
this queue.
"""

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from metastore.activity.participants import SUFFIX
from metastore.client.arguments import prefix_range
from metastore.client.errors import Compacted, LeaseLost, ResponseTooLarge
from metastore.client.recipes.backend import LockQueueBackend
from metastore.client.requests.paging import scan_pages
from metastore.client.results import KeyValue


@dataclass(frozen=True, slots=True)
class QueueView:
    """The participant keys at one revision, in the order of their creation and without their
    values."""

    revision: int
    participants: tuple[KeyValue, ...]

    def before(self, key: bytes, revision: int, lease_id: int) -> Sequence[KeyValue]:
        """Returns the participant keys before the one that was created at `revision`. Raises
        LeaseLost if this participant key is gone."""
        for position, participant in enumerate(self.participants):
            if (participant.key, participant.create_revision) == (key, revision):
                return self.participants[:position]
        raise LeaseLost(lease_id, "its key was deleted while waiting in the queue")


class LockQueue:
    """The queue of one name."""

    def __init__(self, backend: LockQueueBackend, name: bytes) -> None:
        self.prefix = name + b"/"
        # [start, end) contains all keys that continue with a hex digit or a minus sign.
        self.start = self.prefix + b"-"
        self.end = self.prefix + b"g"
        self.backend = backend

    def key_of(self, lease_id: int) -> bytes:
        return self.prefix + b"%x" % lease_id

    def is_participant(self, item: KeyValue) -> bool:
        """Returns whether the item is the participant key of a holder or a waiting client."""
        suffix = SUFFIX.fullmatch(item.key, len(self.prefix))
        return item.lease != 0 and suffix is not None and suffix[1] == b"%x" % item.lease

    def view_of(self, revision: int, items: Iterable[KeyValue]) -> QueueView:
        """Returns the queue, given all keys of its range."""
        participants = sorted(
            filter(self.is_participant, items), key=lambda item: item.create_revision
        )
        return QueueView(revision, tuple(participants))

    async def read(self) -> QueueView:
        """Returns all participant keys of the queue."""
        while True:
            # Read in the order of the keys, because sorting by creation would read all keys that
            # start with the name.
            read, skip = self.backend.range, self._next_candidate
            pages = scan_pages(read, self.start, self.end, keys_only=True, key_after=skip)
            with suppress(Compacted):  # after a compaction between pages, read the queue again
                views = [self.view_of(page.revision, page) async for page in pages]
                participants = (participant for view in views for participant in view.participants)
                return self.view_of(views[0].revision, participants)

    async def read_until(self, revision: int, count: int) -> QueueView | None:
        """Returns the last `count` participant keys that were created up to `revision`, or all of
        them if there are fewer. Returns None if other keys are in the way; use `read` then."""
        # The node sorts the whole range, so ResponseTooLarge is possible despite `limit`.
        with suppress(ResponseTooLarge):
            found = await self.backend.range(
                self.start,
                self.end,
                limit=count,
                keys_only=True,
                sort_order="descend",
                sort_target="create",
                max_create_revision=revision,
            )
            view = self.view_of(found.revision, found.items)
            if len(view.participants) == count or not found.more:
                return view
        return None

    async def first(self) -> tuple[int, KeyValue | None]:
        """Returns (revision, first participant with its value or None if the queue is empty)."""
        while True:
            view = await self.read()
            if not view.participants:
                return view.revision, None
            first = view.participants[0]
            found = await self.backend.range(first.key, b"")
            # New participants join at the end, so this one stays first while its key exists.
            for item in found.items:
                if self.is_participant(item) and item.create_revision == first.create_revision:
                    return found.revision, item

    def _next_candidate(self, key: bytes) -> bytes:
        """Returns the smallest key after `key` that can be a participant key. Skips all keys that
        have the same beginning as `key` up to the first character that no participant key can
        contain there."""
        digits = SUFFIX.match(key, len(self.prefix))
        end = digits.end() if digits else len(self.prefix)
        return key + b"\0" if end == len(key) else prefix_range(key[: end + 1])[1]


async def observe(queue: LockQueue, timeout_s: float) -> AsyncGenerator[tuple[int, KeyValue]]:
    """Yields (revision, first participant key) now, and whenever the first participant key or its
    value changes. Ends after `timeout_s` seconds without a change."""
    backend = queue.backend
    while True:
        revision, first = await queue.first()
        if first is not None:
            yield revision, first
        start, end = (queue.start, queue.end) if first is None else (first.key, b"")
        deadline = backend.now() + timeout_s
        with suppress(Compacted):  # after a compaction, read the queue again
            async with backend.watch(start, end, revision + 1) as watch:
                while (event := await watch.get(deadline - backend.now())) is not None:
                    if queue.is_participant(event.item) == (first is None):
                        # The first candidate has arrived, or the first participant key is gone.
                        break
                    if first is not None:
                        yield event.item.mod_revision, event.item
                        deadline = backend.now() + timeout_s
                else:
                    return
