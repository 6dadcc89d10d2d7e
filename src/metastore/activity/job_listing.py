"""Reads the jobs of a namespace, and the recent runs of a job."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Literal

from msgspec import structs

from metastore.activity.jobs import (
    ABANDONED,
    EVERY,
    INTERRUPTED,
    ONCE,
    RECENT,
    Record,
    Run,
    is_same_function,
    recent_runs_prefix,
)
from metastore.activity.names import decode_name, encode_name
from metastore.activity.participants import (
    Participant,
    name_or_none,
    participant_of,
    participants_by_name,
    utc_time,
)
from metastore.activity.reader import (
    Item,
    Reader,
    first_keys,
    first_with_prefix,
    read_groups,
    read_prefix,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Range, prefix_end

type JobKind = Literal["every", "once"]
type JobState = Literal["running", "idle", "paused", "stopped", "done"]

FOLDER_OF: dict[JobKind, bytes] = {"every": EVERY, "once": ONCE}
ONCE_KEYS_MAX = 1000  # maximum keys read per namespace, because finished `once` jobs pile up
PARTICIPANTS_MAX = 1000  # maximum number of processes that are listed for one job
HOST_CHARACTERS_MAX = 255
RECENT_KEYS_MAX = 100
ABANDONED_MAX = 100  # maximum number of abandoned runs that are listed for one job
FUNCTIONS_MAX, FUNCTION_BYTES_MAX = 10, 500  # for `JobInfo.declared_functions`


@dataclass(frozen=True, slots=True)
class RunInfo:
    """One run of a job.

    Attributes:
        number: The sequence number of the run, starting at 1.
        tick: The time for which the run was scheduled.
        attempt: The attempt at this tick, starting at 1.
        late_after_s: The duration in seconds after which the run is probably hung, or None.
        duration_s: The duration in seconds, or None if the run has not reported a result.
        outcome: "running", "ok", "failed" or "interrupted".
        error: Why the run failed or was interrupted, or "".
        traceback: The traceback. It is set only for the runs in `JobInfo.failures`.
    """

    number: int
    tick: datetime
    attempt: int
    host: str
    pid: int
    started: datetime
    late_after_s: float | None
    duration_s: float | None
    outcome: str
    error: str
    traceback: str


@dataclass(frozen=True, slots=True)
class JobInfo:
    """The stored state of a job that was declared with `every` or `once`.

    Attributes:
        schedule: The schedule as text, or "once".
        function: The module and qualified name of the function.
        state: "running", "idle" (between runs), "paused", "stopped" (no process declares the job)
            or "done" (a `once` job has succeeded).
        is_requested: Whether a run requested with `run_now` is waiting to start.
        leader: The process that runs the job, or None.
        waiters: The processes that would take over the job, in order.
        last_tick: The last tick of the schedule that has begun, or None.
        consecutive_failures: The number of failed runs since the last success.
        declared_functions: The functions that the job's processes declare under its name, the
            leader's first. If there are several, only the first one runs.
        abandoned_runs: The runs whose function is still running although it has exceeded its time
            limit or lost its lease, newest first. Their processes report them every few seconds.
        runs: The last 20 runs of an `every` job, newest first. Set only by `Job.info`.
        failures: The last 5 failed runs, with tracebacks. Set only by `Job.info`.
    """

    namespace: str
    name: str
    kind: JobKind
    schedule: str
    function: str
    state: JobState
    is_paused: bool
    is_requested: bool
    leader: Participant | None
    waiters: tuple[Participant, ...]
    current_run: RunInfo | None
    last_run: RunInfo | None
    last_tick: datetime | None
    next_tick: datetime | None
    runs_count: int
    failures_count: int
    consecutive_failures: int
    runs: tuple[RunInfo, ...] = ()
    failures: tuple[RunInfo, ...] = ()
    declared_functions: tuple[str, ...] = ()
    abandoned_runs: tuple[RunInfo, ...] = ()


async def read_jobs(
    reader: Reader, namespace: bytes, kind: JobKind, keys_max: int
) -> tuple[list[JobInfo], bool]:
    """Returns the jobs in the first `keys_max` keys, and whether there are more keys. Jobs of
    `once` that have failed are found behind this limit, too."""
    folder = namespace + FOLDER_OF[kind]
    items, has_more = await read_prefix(reader, folder, keys_max)
    participants: dict[bytes, list[Item]] = defaultdict(list)
    abandoned: dict[bytes, list[Item]] = defaultdict(list)
    for item in items:
        await reader.checkpoint()
        if name := name_or_none(item.key, item.lease):
            participants[name].append(item)
        elif item.lease and ABANDONED in item.key:
            abandoned[item.key.rpartition(ABANDONED)[0]].append(item)
    jobs = []
    for item in items:
        await reader.checkpoint()
        # A job whose participant keys were cut off would seem to have no process.
        is_whole = not has_more or item.key + b"/g" <= items[-1].key
        if is_whole and not item.lease:
            ordered = sorted(
                participants.get(item.key, ()), key=lambda participant: participant.create_revision
            )
            reports = abandoned.get(item.key, [])[:ABANDONED_MAX]
            if job := _info_or_none(namespace, kind, item, ordered[:PARTICIPANTS_MAX], reports):
                jobs.append(job)
    if has_more and kind == "once":
        names = await _failed_once(reader, namespace) - {encode_name(job.name) for job in jobs}
        jobs += await read_named_jobs(reader, namespace, kind, sorted(names))
    return jobs, has_more


async def read_named_jobs(
    reader: Reader, namespace: bytes, kind: JobKind, names: Iterable[bytes]
) -> list[JobInfo]:
    """Returns the jobs with these names that exist."""
    keys = [namespace + FOLDER_OF[kind] + name for name in names]
    groups = {
        key: (schema.range_(key), participants_range(key), _abandoned_range(key)) for key in keys
    }
    jobs = []
    for record, participants, abandoned in (await read_groups(reader, groups)).values():
        await reader.checkpoint()
        for item in record.items:
            ordered = participants_by_name(participants.items).get(item.key, ())
            reports = [
                one for one in abandoned.items if one.key.rpartition(ABANDONED)[0] == item.key
            ]
            if job := _info_or_none(namespace, kind, item, ordered, reports):
                jobs.append(job)
    return jobs


def participants_range(key: bytes) -> Range:
    """Returns the range that contains the participant keys of the job with this key."""
    return first_keys(key + b"/0", key + b"/g", PARTICIPANTS_MAX)


def _abandoned_range(key: bytes) -> Range:
    return first_with_prefix(key + ABANDONED, ABANDONED_MAX)


async def with_recent_runs(
    reader: Reader, jobs: Sequence[JobInfo], *, has_failures: bool = True
) -> list[JobInfo]:
    """Returns the jobs with their `runs`, and if requested with their `failures`."""
    fields = ("runs", "failures") if has_failures else ("runs",)
    prefixes = [
        recent_runs_prefix(encode_name(job.namespace), FOLDER_OF[job.kind], encode_name(job.name))
        + field.encode()
        + b"/"
        for job in jobs
        for field in fields
    ]
    ranges = [first_keys(prefix, prefix_end(prefix), RECENT_KEYS_MAX) for prefix in prefixes]
    runs = (_runs_of(page.items) for page in await reader.read(ranges))
    return [
        replace(job, runs=next(runs), failures=next(runs) if has_failures else ()) for job in jobs
    ]


async def _failed_once(reader: Reader, namespace: bytes) -> set[bytes]:
    """Returns the names of the `once` jobs that have recent runs, which only a failure stores."""
    folder = namespace + RECENT + b"once/"
    items, _ = await read_prefix(reader, folder, ONCE_KEYS_MAX, keys_only=True)
    return {item.key.removeprefix(folder).rpartition(b"/#")[0] for item in items}


def _runs_of(items: Iterable[Item]) -> tuple[RunInfo, ...]:
    runs = []
    for item in items:
        with suppress(ValueError, OverflowError):  # skip keys written by other applications
            runs.append(_run_info(Run.decode(item.value)))
    return tuple(sorted(runs, key=lambda run: -run.number))


def _info_or_none(
    namespace: bytes,
    kind: JobKind,
    item: Item,
    participants: Sequence[Item],
    reports: Sequence[Item],
) -> JobInfo | None:
    """Returns None if another application has written the key."""
    name = item.key.removeprefix(namespace + FOLDER_OF[kind])
    try:
        return _info(namespace, name, kind, Record.decode(item.value), participants, reports)
    except ValueError, OverflowError:
        return None


def _info(
    namespace: bytes,
    name: bytes,
    kind: JobKind,
    record: Record,
    participants: Sequence[Item],
    reports: Sequence[Item],
) -> JobInfo:
    current, last, since_ms = record.current, record.last, 0
    if participants and participants[0].create_revision == record.writer:
        since_ms = record.leading_since_ms or (current.started_ms if current else 0)
    elif current is not None:  # the process that started this run is gone
        last = structs.replace(current, outcome=INTERRUPTED)
        current = None
    # A process can report a run before the record shows that the run was abandoned.
    abandoned = (run for run in _runs_of(reports) if not current or run.number != current.number)
    return JobInfo(
        namespace=decode_name(namespace),
        name=decode_name(name),
        kind=kind,
        schedule=record.schedule or "once",
        function=record.function,
        state=_state(record, is_running=current is not None, has_process=bool(participants)),
        is_paused=record.is_paused,
        is_requested=record.is_requested,
        leader=participant_of(participants[0], since_ms) if participants else None,
        waiters=tuple(map(participant_of, participants[1:])),
        current_run=_run_info(current) if current else None,
        last_run=_run_info(last) if last else None,
        last_tick=utc_time(record.last_tick_ms) if record.last_tick_ms else None,
        next_tick=utc_time(record.next_tick_ms)
        if record.next_tick_ms and not (record.is_paused or record.resumed_ms)
        else None,
        runs_count=record.runs_count,
        failures_count=record.failures_count,
        consecutive_failures=record.consecutive_failures,
        declared_functions=_declared_functions(participants),
        abandoned_runs=tuple(abandoned),
    )


def _declared_functions(participants: Sequence[Item]) -> tuple[str, ...]:
    found: list[str] = []
    for value in dict.fromkeys(one.value[-FUNCTION_BYTES_MAX:] for one in participants):
        origin = value.decode(errors="replace")
        is_new = origin and not any(is_same_function(origin, one) for one in found)
        if is_new and len(found) < FUNCTIONS_MAX:
            found.append(origin)
    return tuple(found)


def _state(record: Record, *, is_running: bool, has_process: bool) -> JobState:
    if record.is_done:
        return "done"
    if is_running:
        return "running"
    if record.is_paused:
        return "paused"
    return "idle" if has_process else "stopped"


def _run_info(run: Run) -> RunInfo:
    return RunInfo(
        number=run.number,
        tick=utc_time(run.tick_ms),
        attempt=run.attempt,
        host=run.host[:HOST_CHARACTERS_MAX],
        pid=run.pid,
        started=utc_time(run.started_ms),
        late_after_s=None if run.late_after_ms is None else run.late_after_ms / 1000,
        duration_s=None if run.duration_ms is None else run.duration_ms / 1000,
        outcome=run.outcome,
        error=run.error,
        traceback=run.traceback,
    )
