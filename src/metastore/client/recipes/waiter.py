"""One attempt to reach the front of a queue (lock_queue.py): joining, waiting and leaving.

An uncontended lock takes one request to join and read the queue, and one to leave it. A waiter for
a lock watches only the key directly ahead of its own.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from metastore.client import ops
from metastore.client.admission import exempt
from metastore.client.comparisons import create_revision
from metastore.client.errors import Compacted, PermissionDenied, ResponseTooLarge
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.lock_queue import LockQueue, QueueView
from metastore.client.results import PutResult, RangeResult, decode_only
from metastore.client.watch import Event
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Operation

# A waiter checks at least this often whether the client has marked its key or lease as lost.
POLL_INTERVAL_S = 3.0
REQUEST_S_MIN = 1.0  # minimum timeout of the first request, even if the lock timeout is shorter
FIRST_READ_KEYS = 32  # maximum number of keys read by the request that joins the queue
COUNTED_KEYS_MAX = 1000  # maximum number of keys read to see whether the queue is full


@contextmanager
def naming_permission(permission: str, prefix: bytes) -> Iterator[None]:
    """Adds the prefix that a token needs to a refusal. The node names only the refused key."""
    try:
        yield
    except PermissionDenied as error:
        shown = prefix.decode(errors="backslashreplace")
        raise PermissionDenied(
            f"{error}; the token needs --{permission} {shown!r}, or a shorter prefix"
        ) from None


class Waiter:
    """The requests of one attempt, whose key is `leased`.

    Permission errors name `needed_prefix`. `check_running` can raise an error to abort a wait.
    """

    def __init__(
        self,
        backend: Backend,
        queue: LockQueue,
        leased: LeasedKey,
        *,
        holders_max: int,
        needed_prefix: bytes,
        check_running: Callable[[], None],
    ) -> None:
        self.leased = leased
        self._backend = backend
        self._renewer = backend.renewer
        self._queue = queue
        self._holders_max = holders_max
        self._needed_prefix = needed_prefix
        self._check_running = check_running
        self._is_crowded = False  # whether `join` found at least FIRST_READ_KEYS participants

    async def is_queue_full(self) -> bool:
        """Returns True if a new participant would have to wait, and False if it might not."""
        queue = self._queue
        count = min(self._holders_max + FIRST_READ_KEYS, COUNTED_KEYS_MAX)
        reading = schema.range_(queue.start, queue.end, limit=count, keys_only=True, no_count=True)
        limit_s = min(self._renewer.timeout_s, REQUEST_S_MIN)
        given_up = set(self._renewer.given_up.copy())  # `join` would delete these keys
        with suppress(ResponseTooLarge), naming_permission("write", self._needed_prefix):
            found = decode_only(await self._backend.perform([reading], limit_s), RangeResult)
            keys = {item.key for item in found if queue.is_participant(item)}
            return len(keys - given_up) >= self._holders_max
        return False

    async def join(self, value: bytes, label: bytes, deadline: float) -> QueueView:
        """Writes the key, whose name ends with `label`, and returns the queue."""
        queue, leased = self._queue, self.leased
        reading = schema.range_(
            queue.start, queue.end, limit=FIRST_READ_KEYS, keys_only=True, no_count=True
        )

        # A barrier would count the keys of earlier attempts, and a lock would wait for them.
        given_up = self._renewer.given_up
        earlier = [key for key in given_up.copy() if key.startswith(queue.prefix)]

        def make() -> list[Operation]:
            lease = leased.lease
            if leased.key:
                given_up.append(leased.key)
                earlier.append(leased.key)
            leased.key = b"%s-%x%s" % (queue.key_of(lease.id), next(lease.numbers), label)
            leased.release_op = schema.delete_range(leased.key)
            # Mark the key as waiting, so that a folder's node can evict it if this process stalls.
            # Otherwise, the key would block the contenders behind it.
            if leased.protects_work:
                lease.protection.add_waiter(leased, leased.key)
            writing = exempt(schema.put(leased.key, value, lease=lease.id))
            return [writing, *map(schema.delete_range, earlier), reading]

        limit_s = min(self._renewer.timeout_s, max(REQUEST_S_MIN, deadline - self._backend.now()))
        perform = partial(self._backend.perform, timeout_s=limit_s)
        with naming_permission("write", self._needed_prefix):
            written, *_, read = await self._renewer.write(leased, make, perform)
        for key in earlier:
            with suppress(ValueError):  # another thread may have removed the key already
                given_up.remove(key)
        leased.confirm(leased.key, decode_only([written], PutResult).revision)
        found = decode_only([read], RangeResult)
        view = queue.view_of(found.revision, found.items)
        self._is_crowded = len(view.participants) == FIRST_READ_KEYS
        return await self._read() if found.more else view

    async def wait(self, view: QueueView, deadline: float) -> bool:
        """Returns True when this participant becomes a holder, and False at the deadline."""
        queue, leased = self._queue, self.leased

        def is_departure(awaited: set[bytes], event: Event) -> bool:
            return event.item.key in awaited and not queue.is_participant(event.item)

        while True:
            before = view.before(leased.key, leased.revision, leased.lease.id)
            if len(before) < self._holders_max:
                return True
            keys = (before[-1].key, b"") if self._holders_max == 1 else (queue.start, queue.end)
            # This participant waits for as long as its nearest predecessors stay. If it reacted to
            # other departures, each release of a semaphore would make all waiters read the queue.
            awaited = {leased.key, *(one.key for one in before[-self._holders_max :])}
            is_awaited = partial(is_departure, awaited)
            if not await self.watch(keys, view.revision, is_awaited, deadline):
                return False
            view = await self._read()

    async def watch(
        self,
        keys: tuple[bytes, bytes],
        revision: int,
        is_awaited: Callable[[Event], bool],
        deadline: float,
    ) -> bool:
        """Returns True if an awaited event may have happened after `revision`, and False at the
        deadline. Raises LeaseLost."""
        if self._backend.now() >= deadline:
            return False
        with suppress(Compacted):
            async with self._backend.watch(*keys, revision + 1) as watch:
                while (remaining_s := deadline - self._backend.now()) > 0:
                    self._check_running()
                    self.leased.check()
                    event = await watch.get(min(POLL_INTERVAL_S, remaining_s))
                    if event is not None and is_awaited(event):
                        return True
                return False
        return True

    async def leave_unless_first(self) -> bool:
        """Deletes the key and returns True, unless the key has become the first in the queue.

        One transaction decides, so a busy queue cannot prolong the wait. It cannot tell
        participants from other keys in the range, so any older key makes this participant leave.
        """
        leased = self.leased
        is_oldest = create_revision(self._queue.start, self._queue.end) >= leased.revision
        if await self._backend.txn([*leased.ownership, is_oldest], [], [ops.delete(leased.key)]):
            return False
        leased.forget()
        return True

    async def _read(self) -> QueueView:
        """Returns the queue, or at least `_holders_max` participants ahead of this one."""
        if self._is_crowded:
            # Read only the keys just ahead of this one. Otherwise, N waiters would each read N
            # keys.
            view = await self._queue.read_until(self.leased.revision, self._holders_max + 1)
            if view is not None:
                return view
        return await self._queue.read()
