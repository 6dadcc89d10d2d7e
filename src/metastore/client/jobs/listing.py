"""Reads the locks, jobs, queues and leases of a cluster, for `metastore locks`, `metastore jobs`
and the dashboard.

Each holder and each waiter has a key under a lease, so the keys of all leases lead to them without
a scan of the store. The results consist of several reads, and are no snapshot of one revision.
Times are those of the clock of the process that has written them. The functions take a client of
the whole store, not a namespace of it.
"""

import math
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Protocol

from metastore.client import ops
from metastore.client.arguments import prefix_range
from metastore.client.coroutine_runner import run
from metastore.client.errors import PermissionDenied, RequestRefused, ResponseTooLarge
from metastore.client.jobs.runner import EVERY, JOBS, ONCE, Outcome, Record, Run, decode_record
from metastore.client.jobs.schedule import to_datetime
from metastore.client.paging import read_all, scan_pages
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.lock_queue import label_or_none, name_or_none
from metastore.client.recipes.work_queue import DeadMessage, decode_dead_message, queue_prefix
from metastore.client.results import (
    BatchResult,
    KeyValue,
    LeaseList,
    RangeResult,
    TimeToLive,
    decode_only,
)
from metastore.transport.protocol.operations import Operation

BATCH_OPERATIONS = 500
MESSAGE_BYTES = 2000  # the part of a dead message that a listing contains
_JOB_ROLE = "job"
_IN_QUEUE = re.compile(rb"(.+)/#(?:messages|taken|attempts|dead|errors)/[0-9]{20}\Z", re.DOTALL)


class ListingBackend(Protocol):
    """The calls of recipes/backend.py that a listing needs."""

    async def perform(self, operations: Sequence[Operation]) -> list[BatchResult]: ...

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult: ...


@dataclass(frozen=True, slots=True)
class Participant:
    """A process that holds a lock, leads a job, or waits. A client of etcd has only the last two
    fields. For the leader of an election, `since` is the time at which it became a candidate."""

    host: str | None
    pid: int | None
    since: datetime | None
    lease: int
    fencing_token: int


@dataclass(frozen=True, slots=True)
class LockInfo:
    """`kind` is "lock", "semaphore", "election" or "barrier", or "etcd" if all participants are
    clients of etcd. The waiters are in the order of the queue."""

    name: bytes
    kind: str
    holders: tuple[Participant, ...]
    waiters: tuple[Participant, ...]


@dataclass(frozen=True, slots=True)
class RunInfo:
    """One call of the function of a job. `error` is its exception as text."""

    tick: datetime
    attempt: int
    host: str
    pid: int
    started: datetime
    duration_s: float | None
    outcome: Outcome
    error: str


@dataclass(frozen=True, slots=True)
class JobInfo:
    """A job of `every`, or of `once` with the schedule "once". The state is "idle" between two
    runs, and "stopped" if the job has no process."""

    namespace: bytes
    name: bytes
    schedule: str
    state: Literal["running", "idle", "stopped", "done"]
    leader: Participant | None
    waiters: tuple[Participant, ...]
    current_run: RunInfo | None
    last_run: RunInfo | None
    next_tick: datetime | None


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """`ttl_s` is the remaining time. The process is known if it has a lock or a job under this
    lease."""

    lease: int
    ttl_s: int
    granted_ttl_s: int
    keys: tuple[bytes, ...]
    host: str | None
    pid: int | None


@dataclass(frozen=True, slots=True)
class Claim:
    """A message of a queue that a worker has taken, or that waits for its next attempt."""

    key: bytes
    is_delayed: bool
    lease: int
    host: str | None
    pid: int | None


@dataclass(frozen=True, slots=True)
class QueueInfo:
    """`claims` and `dead_messages` contain only the first ones. Idle workers leave no trace in the
    store."""

    name: bytes
    waiting_count: int
    claim_count: int
    dead_count: int
    claims: tuple[Claim, ...]
    dead_messages: tuple[DeadMessage, ...]


def read_locks(client: HasBackend, prefix: bytes = b"") -> list[LockInfo]:
    """Returns the locks, semaphores, elections and barriers that have a participant, by name.

    With a prefix, reads all keys that start with it. Without one, needs the permission to read all
    keys, and raises PermissionDenied otherwise.
    """
    return run(Listing(client._make_backend(), prefix).locks())


def read_jobs(client: HasBackend, namespace: bytes = b"") -> list[JobInfo]:
    """Returns the jobs of a namespace, by name. Without a namespace, adds the namespaces in which a
    job has a process now, if the client may list all leases."""
    listing, namespaces = Listing(client._make_backend()), {namespace}
    if not namespace:
        with suppress(PermissionDenied):
            namespaces |= run(listing.active_namespaces())
    return run(listing.jobs(namespaces))


class Listing:
    """Reads what has a name with `prefix`. The leases and the keys are read at most once.

    A search of the keys ends after about `searched_keys_max` keys, and then sets `is_partial`."""

    def __init__(
        self, reader: ListingBackend, prefix: bytes = b"", *, searched_keys_max: float = math.inf
    ) -> None:
        self._reader = reader
        self._prefix = prefix
        self._searched_keys_max = searched_keys_max
        self._found: list[KeyValue] | None = None
        self._leases: dict[int, LeaseInfo] | None = None
        self.is_partial = False

    async def locks(self) -> list[LockInfo]:
        keys = [key for key in await self._entry_keys() if _role_of(key) != _JOB_ROLE]
        items = [item for found in await self._ranges(map(ops.get, keys)) for item in found]
        return [_lock_info(name, queue) for name, queue in sorted(_queues(items).items())]

    async def active_namespaces(self) -> set[bytes]:
        """Returns the namespaces in which a job has a process."""
        keys = await self._entry_keys()
        return {key.partition(JOBS)[0] for key in keys if _role_of(key) == _JOB_ROLE}

    async def job_namespaces(self) -> set[bytes]:
        """Returns the namespaces with jobs, also those without a process. Searches the keys."""
        keys = (item.key for item in await self._search() if JOBS in item.key)
        namespaces = {key.partition(JOBS)[0] for key in keys} | await self.active_namespaces()
        return {one for one in namespaces | {self._prefix} if one.startswith(self._prefix)}

    async def jobs(self, namespaces: Iterable[bytes]) -> list[JobInfo]:
        jobs = []
        for namespace, kind in ((one, kind) for one in namespaces for kind in (EVERY, ONCE)):
            _, items = await read_all(self._reader.range, *prefix_range(namespace + kind))
            queues = _queues(items)
            for item in items:
                with suppress(RequestRefused, OverflowError):  # not a record, or not a time
                    record, name = decode_record(item), item.key.removeprefix(namespace + kind)
                    jobs.append(_job_info(namespace, name, record, queues.get(item.key, [])))
        return sorted(jobs, key=lambda job: (job.namespace, job.name, job.schedule))

    async def queue_names(self) -> list[bytes]:
        """Returns the names of the queues that have messages. Searches the keys."""
        keys = [item.key for item in await self._search()]
        keys += (key for lease in await self.leases() for key in lease.keys)
        names = {found[1] for found in map(_IN_QUEUE.match, keys) if found}
        return sorted(name for name in names if (name + b"/").startswith(self._prefix))

    async def queue(self, name: bytes, rows_max: int) -> QueueInfo:
        """Returns a queue with at most `rows_max` claims, and as many dead messages."""
        messages, taken, dead, errors = (
            queue_prefix(name, kind) for kind in ("messages", "taken", "dead", "errors")
        )
        all_messages, claimed, given_up = await self._ranges(
            ops.range(prefix, prefix=True, keys_only=True, limit=rows_max)
            for prefix in (messages, taken, dead)
        )
        leases, claims, dead_messages = await self._leases_by_id(), [], []
        for item in claimed:
            lease = leases.get(item.lease)
            host, pid = (lease.host, lease.pid) if lease else (None, None)
            # A worker that fails writes the claim again, under the lease of the delay.
            key = messages + item.key.removeprefix(taken)
            claims.append(Claim(key, item.version > 1, item.lease, host, pid))
        keys = [key for one in given_up for key in (one.key, errors + one.key.removeprefix(dead))]
        found = await self._ranges(map(ops.get, keys))
        for message, report in zip(found[::2], found[1::2], strict=True):
            if message and report:
                dead_messages.append(
                    decode_dead_message(message[0].key, message[0].value[:MESSAGE_BYTES], report[0])
                )
        waiting_count = max(0, all_messages.count - claimed.count)
        return QueueInfo(
            name, waiting_count, claimed.count, given_up.count, tuple(claims), tuple(dead_messages)
        )

    async def leases(self) -> list[LeaseInfo]:
        """Returns all leases. With a prefix, returns those that have such keys, and only these
        keys."""
        return list((await self._leases_by_id()).values())

    async def _leases_by_id(self) -> dict[int, LeaseInfo]:
        if self._leases is None:
            keys_of: dict[int, list[bytes]] = defaultdict(list)
            if self._prefix:
                for item in await self._search():
                    keys_of[item.lease].append(item.key)
                ids = sorted(filter(None, keys_of))
            else:
                ids = list(decode_only(await self._perform_all([ops.leases()]), LeaseList).leases)
            reads = [ops.lease_time_to_live(lease, keys=not self._prefix) for lease in ids]
            results = (decode_only([one], TimeToLive) for one in await self._perform_all(reads))
            self._leases = {
                lease: _lease_info(lease, found, keys_of.get(lease, found.keys))
                for lease, found in zip(ids, results, strict=True)
                if found
            }
        return self._leases

    async def _entry_keys(self) -> list[bytes]:
        if self._prefix:
            pairs = [(item.key, item.lease) for item in await self._search()]
        else:
            pairs = [(key, one.lease) for one in await self.leases() for key in one.keys]
        return [key for key, lease in pairs if name_or_none(key, lease)]

    async def _search(self) -> list[KeyValue]:
        """Returns the keys with the prefix that can belong to a lease, a job or a queue."""
        if self._found is None:
            self._found, count = [], 0
            pages = scan_pages(self._reader.range, *prefix_range(self._prefix), keys_only=True)
            async with aclosing(pages):
                async for page in pages:
                    if count >= self._searched_keys_max:
                        self.is_partial = True
                        break
                    count += len(page)
                    self._found += (
                        item for item in page if item.lease or JOBS in item.key or b"/#" in item.key
                    )
        return self._found

    async def _ranges(self, operations: Iterable[Operation]) -> list[RangeResult]:
        return [
            decode_only([one], RangeResult) for one in await self._perform_all(list(operations))
        ]

    async def _perform_all(self, operations: Sequence[Operation]) -> list[BatchResult]:
        """Sends the reads in requests whose results fit into a message."""
        results: list[BatchResult] = []
        count = BATCH_OPERATIONS
        while part := operations[len(results) : len(results) + count]:
            try:
                results += await self._reader.perform(part)
            except ResponseTooLarge:
                if count == 1:
                    text = "a lease has too many keys to list; give a prefix"
                    raise ResponseTooLarge(text) from None
                count = max(1, count // 8)
        return results


def _lease_info(lease: int, found: TimeToLive, keys: Sequence[bytes]) -> LeaseInfo:
    label = next(filter(None, (label_or_none(key) for key in keys)), None)
    host, pid = (label.host, label.pid) if label else (None, None)
    return LeaseInfo(lease, found.ttl_s, found.granted_ttl_s, tuple(keys), host, pid)


def _role_of(key: bytes) -> str:
    label = label_or_none(key)
    return "" if label is None else label.role


def _queues(items: Iterable[KeyValue]) -> dict[bytes, list[KeyValue]]:
    """Returns the entries among these keys by the name of their queue, in its order."""
    queues = defaultdict(list)
    for item in sorted(items, key=lambda item: item.create_revision):
        if name := name_or_none(item.key, item.lease):
            queues[name].append(item)
    return queues


def _participant(item: KeyValue, since_ms: int = 0) -> Participant:
    if (label := label_or_none(item.key)) is None:
        return Participant(None, None, None, item.lease, item.create_revision)
    # After a long wait, the value of a lock is the time at which it was acquired.
    if label.role in ("lock", "semaphore") and item.value.isdigit() and len(item.value) <= 14:
        since_ms = int(item.value)
    since = to_datetime(since_ms or label.since_ms)
    return Participant(label.host, label.pid, since, item.lease, item.create_revision)


def _lock_info(name: bytes, queue: Sequence[KeyValue]) -> LockInfo:
    label = next(filter(None, (label_or_none(item.key) for item in queue)), None)
    kind, places = ("etcd", 1) if label is None else (label.role, label.places)
    if kind == "barrier":
        name, places = name.removesuffix(b"/#parties"), 0
    participants = tuple(map(_participant, queue))
    return LockInfo(name, kind, participants[:places], participants[places:])


def _job_info(namespace: bytes, name: bytes, record: Record, queue: Sequence[KeyValue]) -> JobInfo:
    is_written = bool(queue) and queue[0].create_revision == record.writer
    current = record.current if is_written else None
    last = _run_info(record.last, record.last.outcome) if record.last else None
    if record.current is not None and not is_written:
        last = _run_info(record.current, "interrupted")
    since_ms = 0
    if is_written:
        since_ms = record.leading_since_ms or (current.started_ms if current else 0)
    is_done = not record.schedule and record.is_done
    return JobInfo(
        namespace,
        name,
        record.schedule or "once",
        "done" if is_done else "running" if current else "idle" if queue else "stopped",
        _participant(queue[0], since_ms) if queue else None,
        tuple(map(_participant, queue[1:])),
        _run_info(current, "running") if current else None,
        last,
        to_datetime(record.next_tick_ms) if record.schedule else None,
    )


def _run_info(run: Run, outcome: Outcome) -> RunInfo:
    duration_s = None if run.duration_ms is None else run.duration_ms / 1000
    tick, started = to_datetime(run.tick_ms), to_datetime(run.started_ms)
    return RunInfo(tick, run.attempt, run.host, run.pid, started, duration_s, outcome, run.error)
