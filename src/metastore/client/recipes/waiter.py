"""One attempt to reach the front of a queue (lock_queue.py): joining, waiting and leaving.

An uncontended lock takes one request to join and read the queue, and one to leave it. A waiter for
a lock watches only the key directly ahead of its own.

Callers that time out must not keep each other from a free lock, so the first key in a queue always
gets the lock, even after its deadline (`leave_unless_first`). That fills only one slot of a
semaphore, so a caller that does not wait also stays out of a full queue (`is_turned_away`).
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from metastore.activity.participants import Label
from metastore.client import ops
from metastore.client.arguments import to_name
from metastore.client.comparisons import create_revision
from metastore.client.errors import Compacted, OperationalError, PermissionDenied, ResponseTooLarge
from metastore.client.leases.lease_state import LeasedKey, LeaseState
from metastore.client.process.callbacks import noop
from metastore.client.recipes.backend import Backend, wall_ms
from metastore.client.recipes.lease import BaseLease
from metastore.client.recipes.lock_queue import LockQueue, QueueView
from metastore.client.requests.admission import exempt
from metastore.client.results import (
    BatchResult,
    KeyValue,
    PutResult,
    RangeResult,
    decode_only,
    raise_if_refused,
)
from metastore.client.watch import Event
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Operation

# A waiter checks at least this often whether the client has marked its key or lease as lost.
POLL_INTERVAL_S = 3.0
REQUEST_S_MIN = 1.0  # minimum timeout of the first request, even if the lock timeout is shorter
FIRST_READ_KEYS = 32  # maximum number of keys read by the request that joins the queue
COUNTED_KEYS_MAX = 1000  # maximum number of keys read to see whether the queue is full
# After the deadline, these errors of a request only mean that the caller has not won.
LATE_ERRORS = (OperationalError, ResponseTooLarge)


@contextmanager
def naming_permission(permission: str, prefix: bytes) -> Iterator[None]:
    """Adds the prefix that a token needs to a refusal. The node names only the refused key."""
    try:
        yield
    except PermissionDenied as error:
        shown = prefix.decode(errors="backslashreplace").replace("'", "'\\''")  # for a shell
        raise PermissionDenied(
            f"{error}; the token needs --{permission} '{shown}', or a shorter prefix"
        ) from None


class Participant:
    """A queue, and the settings with which one object joins it in all its attempts.

    Args:
        role: The kind of recipe, such as "lock". The names of the keys record it.
        reserved: The keys begin with the namespace, this prefix and `name` (activity/locks.py).
        holders_max: How many positions at the front of the queue end the wait.
        lease: The application's lease. Without one, the keys use the shared lease with `ttl_s`.
    """

    def __init__(
        self,
        backend: Backend,
        role: str,
        reserved: bytes,
        name: str | bytes,
        *,
        ttl_s: int,
        holders_max: int = 1,
        lease: BaseLease | None = None,
    ) -> None:
        path = backend.namespace.whole_key(reserved + to_name(name, "name"))
        self.backend = backend
        self.queue = LockQueue(backend, path)
        self.role = role
        self.holders_max = holders_max
        self.given_lease = lease
        self.needed_prefix = self.queue.prefix  # the prefix named in permission errors
        self.joins_count = 0  # how many times this object has written a key into the queue
        self._ttl_s = ttl_s

    def lease(self) -> LeaseState:
        """Returns the lease for the next attempt."""
        if self.given_lease is not None:
            return self.given_lease._state
        return self.backend.renewer.shared_lease(self._ttl_s)

    def label(self) -> bytes:
        """Returns the end of a new key's name, which describes the participant to operators."""
        process = self.backend.renewer.environment.process()
        return Label(self.role, self.holders_max, *process, wall_ms(self.backend)).encode()


class Waiter:
    """The requests of one attempt, whose key is `leased`. `check_running` can raise an error to
    abort a wait.

    Join and wait inside `with waiter:`, which gives up the key after an exception.
    """

    def __init__(
        self, participant: Participant, leased: LeasedKey, check_running: Callable[[], None] = noop
    ) -> None:
        self.leased = leased
        self.other_results: list[BatchResult] = []  # see `join`
        self._participant = participant
        self._backend = participant.backend
        self._renewer = participant.backend.renewer
        self._queue = participant.queue
        self._holders_max = participant.holders_max
        self._needed_prefix = participant.needed_prefix
        self._check_running = check_running
        self._is_crowded = False  # whether `join` found at least FIRST_READ_KEYS participants

    def __enter__(self) -> None:
        pass

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is not None:
            self.give_up()

    async def is_turned_away(self, deadline: float) -> bool:
        """Returns whether the deadline has already passed and the queue is full."""
        # With a lost lease, `join` raises LeaseLost, which a refusal would hide.
        if self._backend.now() < deadline or self.leased.is_lost:
            return False
        queue = self._queue
        reading = self._read_keys(min(self._holders_max + FIRST_READ_KEYS, COUNTED_KEYS_MAX))
        limit_s = min(self._renewer.timeout_s, REQUEST_S_MIN)
        given_up = set(self._renewer.given_up.copy())  # `join` would delete these keys
        with suppress(ResponseTooLarge), naming_permission("write", self._needed_prefix):
            found = decode_only(await self._backend.perform([reading], limit_s), RangeResult)
            keys = {item.key for item in found if queue.is_participant(item)}
            return len(keys - given_up) >= self._holders_max
        return False

    async def join(
        self, value: bytes, deadline: float, also: Sequence[Operation] = ()
    ) -> QueueView:
        """Writes the key, and returns the queue. The same request performs the operations in
        `also`, whose results are then in `other_results`."""
        queue, leased, given_up = self._queue, self.leased, self._renewer.given_up
        label = self._participant.label()
        # A barrier would count the keys of earlier attempts, and a lock would wait for them.
        earlier = [key for key in given_up.copy() if key.startswith(queue.prefix)]

        def make() -> list[Operation]:
            if leased.key:  # the renewer repeats the write under a new lease
                earlier.append(leased.key)
                self.give_up()
            writing = self._write_new_key(value, label)
            deletions = map(schema.delete_range, earlier)
            return [writing, *also, *deletions, self._read_keys(FIRST_READ_KEYS)]

        limit_s = min(self._renewer.timeout_s, max(REQUEST_S_MIN, deadline - self._backend.now()))
        perform = partial(self._backend.perform, timeout_s=limit_s)
        with naming_permission("write", self._needed_prefix):
            written, *others, read = await self._renewer.write(leased, make, perform)
        self.other_results = others[: len(also)]
        for key in earlier:
            with suppress(ValueError):  # another thread may have removed the key already
                given_up.remove(key)
        leased.confirm(leased.key, decode_only([written], PutResult).revision)
        self._participant.joins_count += 1
        found = decode_only([read], RangeResult)
        view = queue.view_of(found.revision, found.items)
        self._is_crowded = len(view.participants) == FIRST_READ_KEYS
        return await self._read() if found.more else view

    def _write_new_key(self, value: bytes, label: bytes) -> Operation:
        """Gives `leased` a new key, and returns the operation that writes it."""
        leased, lease = self.leased, self.leased.lease
        leased.key = b"%s-%x%s" % (self._queue.key_of(lease.id), next(lease.numbers), label)
        leased.release_op = schema.delete_range(leased.key)
        # Mark the key as waiting, so that a folder's node can evict it if this process stalls.
        # Otherwise, the key would block the contenders behind it.
        if leased.protects_work:
            lease.protection.add_waiter(leased, leased.key)
        return exempt(schema.put(leased.key, value, lease=lease.id))

    def _read_keys(self, count: int) -> Operation:
        queue = self._queue
        return schema.range_(queue.start, queue.end, limit=count, keys_only=True, no_count=True)

    def is_holder_in(self, view: QueueView) -> bool:
        return len(self._ahead_in(view)) < self._holders_max

    def _ahead_in(self, view: QueueView) -> Sequence[KeyValue]:
        return view.before(self.leased.key, self.leased.revision, self.leased.lease.id)

    async def wait(self, view: QueueView, deadline: float) -> bool:
        """Returns True when this participant becomes a holder, and False at the deadline."""
        queue, leased = self._queue, self.leased

        def is_departure(awaited: set[bytes], event: Event) -> bool:
            return event.item.key in awaited and not queue.is_participant(event.item)

        while True:
            before = self._ahead_in(view)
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
        is_first = [*leased.ownership, is_oldest]
        try:
            if await self._backend.txn(is_first, [], [ops.delete(leased.key)]):
                return False
            leased.forget()
        except LATE_ERRORS:
            self.give_up()
        return True

    async def leave(self) -> None:
        """Deletes the key, wherever it is in the queue."""
        try:
            (result,) = await self._backend.perform([ops.delete(self.leased.key)])
            raise_if_refused(result)
            self.leased.forget()
        except LATE_ERRORS:
            self.give_up()

    def give_up(self) -> None:
        """Leaves a key that may exist to the lease renewer, or to this client's next `join`."""
        if self.leased.key:
            self._renewer.given_up.append(self.leased.key)

    async def _read(self) -> QueueView:
        """Returns the queue, or at least `_holders_max` participants ahead of this one."""
        if self._is_crowded:
            # Read only the keys just ahead of this one. Otherwise, N waiters would each read N
            # keys.
            view = await self._queue.read_until(self.leased.revision, self._holders_max + 1)
            if view is not None:
                return view
        return await self._queue.read()
