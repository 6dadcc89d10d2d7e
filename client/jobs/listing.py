"""Reads the locks and the jobs of a cluster, for `metastore locks` and `metastore jobs`.

Each holder and each waiter has a key under a lease, so the keys of all leases lead to them without
a scan of the store. The results consist of several reads, and are no snapshot of one revision.
Times are those of the clock of the process that has written them. The functions take a client of
the whole store, not a namespace of it.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from metastore.client import ops
from metastore.client.client import Client
from metastore.client.errors import AnswerTooLarge, PermissionDenied, RequestRefused
from metastore.client.jobs.record import EVERY, JOBS, ONCE, Outcome, Record, Run, decode_record
from metastore.client.jobs.schedule import to_datetime
from metastore.client.recipes.lock_queue import label_or_none, name_or_none
from metastore.client.results import BatchResult, KeyValue, RangeResult, TimeToLive, decode_only
from metastore.transport.protocol.schema import Operation

BATCH_OPERATIONS = 500
_JOB_ROLE = "job"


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


def read_locks(client: Client, prefix: bytes = b"") -> list[LockInfo]:
    """Returns the locks, semaphores, elections and barriers that have a participant, by name.

    With a prefix, reads all keys that start with it. Without one, needs the permission to read all
    keys, and raises PermissionDenied otherwise.
    """
    if prefix:
        found = client.scan(prefix, prefix=True, keys_only=True)
        keys = [item.key for item in found if name_or_none(item.key, item.lease)]
    else:
        keys = list(_entry_keys(client))
    results = _read_all(client, [ops.get(key) for key in keys if _role_of(key) != _JOB_ROLE])
    items = [item for result in results for item in decode_only([result], RangeResult).items]
    return [_lock_info(name, queue) for name, queue in sorted(_queues(items).items())]


def read_jobs(client: Client, namespace: bytes = b"") -> list[JobInfo]:
    """Returns the jobs of a namespace, by name. Without a namespace, adds the namespaces in which a
    job has a process now, if the client may list all leases."""
    namespaces = {namespace}
    if not namespace:
        with suppress(PermissionDenied):
            keys = (key for key in _entry_keys(client) if _role_of(key) == _JOB_ROLE)
            namespaces.update(key.partition(JOBS)[0] for key in keys)
    jobs = [job for one in namespaces for job in _jobs_in(client, one)]
    return sorted(jobs, key=lambda job: (job.namespace, job.name, job.schedule))


def _entry_keys(client: Client) -> Iterator[bytes]:
    leases = client.admin.leases()
    results = _read_all(client, [ops.lease_time_to_live(lease, keys=True) for lease in leases])
    for lease, result in zip(leases, results, strict=True):
        yield from (
            key for key in decode_only([result], TimeToLive).keys if name_or_none(key, lease)
        )


def _read_all(client: Client, operations: Sequence[Operation]) -> list[BatchResult]:
    """Sends the reads in requests whose results fit into a message."""
    results: list[BatchResult] = []
    count = BATCH_OPERATIONS
    while part := operations[len(results) : len(results) + count]:
        try:
            results += client.batch(part, return_refused=True)
        except AnswerTooLarge:
            if count == 1:
                raise AnswerTooLarge("a lease has too many keys to list; give a prefix") from None
            count = max(1, count // 8)
    return results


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
        name, places = name.removesuffix(b"/parties"), 0
    participants = tuple(map(_participant, queue))
    return LockInfo(name, kind, participants[:places], participants[places:])


def _jobs_in(client: Client, namespace: bytes) -> Iterator[JobInfo]:
    for kind in (EVERY, ONCE):
        items = list(client.scan(namespace + kind, prefix=True))
        queues = _queues(items)
        for item in items:
            with suppress(RequestRefused):  # not a record
                record, name = decode_record(item), item.key.removeprefix(namespace + kind)
                yield _job_info(namespace, name, record, queues.get(item.key, []))


def _job_info(namespace: bytes, name: bytes, record: Record, queue: Sequence[KeyValue]) -> JobInfo:
    is_written = bool(queue) and queue[0].create_revision == record.writer
    current = record.current if is_written else None
    last = _run_info(record.last, record.last.outcome) if record.last else None
    if record.current is not None and not is_written:
        last = _run_info(record.current, "interrupted")
    since_ms = (record.leading_since_ms or (current.started_ms if current else 0)) * is_written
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
