"""The keys and the record of a job. The code that runs jobs is in client/jobs/.

    _jobs/every/<name>, _jobs/once/<name>      the Record
    the same key, then /<participant>          one for each process (see participants.py); for
                                               `every`, its value is the process's `Record.function`
    the same key, then /#abandoned-<n>         the Run <n>, with a TTL, while its function is still
                                               running after its time limit or a lost lease
    _jobs/recent/every/<name>/#runs/<n>        the recent Runs, without tracebacks
    _jobs/recent/<kind>/<name>/#failures/<n>   the recent failed Runs, with tracebacks

The recent runs have their own keys because the record is written twice for each run. Values are
JSON. Times are integer milliseconds since the Unix epoch, by the clock of the writing process.
"""

import json
from typing import Any, Self

import msgspec
from msgspec.structs import asdict, replace

JOBS = b"_jobs/"
EVERY, ONCE, RECENT = JOBS + b"every/", JOBS + b"once/", JOBS + b"recent/"
ABANDONED = b"/#abandoned-"
RUNS_KEPT = 20
FAILURES_KEPT = 5
# A clock that was set in the wrong time zone is off by at most 26 hours. A job waits this long for
# its clock to reach the last tick. A tick that lies further ahead must have had a wrong clock.
AHEAD_MS_MAX = 26 * 3600 * 1000

# The outcomes of a run. Only the tick of an interrupted run is repeated.
RUNNING, OK, FAILED, INTERRUPTED = "running", "ok", "failed", "interrupted"


class Stored(msgspec.Struct, frozen=True, kw_only=True):
    """Keeps the fields that it does not know, so that two versions can run side by side."""

    unknown: dict[str, object] = {}

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Raises ValueError if another application has written the value."""
        return cls.from_fields(parse_json(value))

    @classmethod
    def from_fields(cls, fields: object) -> Self:
        """Does the same as `decode`, given the result of `parse_json`."""
        try:
            return msgspec.convert(_set_unknown_aside(cls, fields), cls)
        except RecursionError:
            raise ValueError("it is nested too deeply") from None

    def encode(self) -> bytes:
        """Returns the JSON that the store has."""
        return json.dumps(self, default=_all_fields, separators=(",", ":")).encode()


class Run(Stored, frozen=True, kw_only=True):
    """One call of the function of a job."""

    number: int  # 1 for the job's first run, 2 for its second run, and so on
    tick_ms: int
    attempt: int  # 1 for the first attempt, 2 for the first retry, and so on
    host: str
    pid: int
    started_ms: int
    late_after_ms: int | None = None  # a run that takes longer than this is probably stuck
    duration_ms: int | None = None
    outcome: str = RUNNING
    error: str = ""  # why the run failed or was interrupted
    traceback: str = ""

    def is_same(self, other: Run | None) -> bool:
        """The numbers alone begin again if somebody deletes the record."""
        own = (self.number, self.pid, self.started_ms)
        return other is not None and own == (other.number, other.pid, other.started_ms)


class Record(Stored, frozen=True, kw_only=True):
    """The state of a job. Whoever changes it must compare its revision."""

    # The create revision of the participant key of the process that leads, or has led last.
    writer: int
    function: str = ""  # the function's module and qualified name
    runs_count: int = 0
    failures_count: int = 0
    consecutive_failures: int = 0  # reset by a successful run
    current: Run | None = None  # the run that has started and has no result yet
    last: Run | None = None  # the last run with a result, without its traceback
    # The other fields are for `every`.
    schedule: str = ""
    leading_since_ms: int = 0
    last_tick_ms: int = 0  # the latest scheduled time for which a run has started
    next_tick_ms: int = 0
    resumed_ms: int = 0  # when the job was resumed; 0 once its next run has been scheduled
    settled_tick_ms: int = 0  # the latest scheduled time whose run has succeeded or failed
    covered_ms: int = 0  # `Tick.due_times` yields only the scheduled times after this one
    usual_ms: int = 0  # the duration of the last run that has succeeded
    is_paused: bool = False
    is_requested: bool = False  # True while a run requested with `run_now` is waiting to start

    @property
    def is_done(self) -> bool:
        """Whether a job of `once` has succeeded, and no process runs its function any more."""
        has_succeeded = self.last is not None and self.last.outcome == OK
        return has_succeeded and self.current is None and not self.schedule

    @property
    def interrupted(self) -> Run | None:
        """The run whose tick waits for its next attempt."""
        last = self.last
        is_open = last and last.outcome == INTERRUPTED and last.tick_ms != self.settled_tick_ms
        return last if is_open and self.current is None else None

    def with_result(self, run: Run) -> Record:
        """Returns the record after this run has ended. If another process has taken the job over
        meanwhile, the result ends the attempts at its tick, but replaces no newer result."""
        current, last = self.current, self.last
        record = replace(self, failures_count=self.failures_count + (run.outcome == FAILED))
        if run.outcome != INTERRUPTED and run.tick_ms in _ticks_of(current, last):
            record = replace(record, settled_tick_ms=run.tick_ms)
        if run.is_same(current):
            record = replace(record, current=None)
        elif not (run.is_same(last) or run.tick_ms in _ticks_of(self.interrupted)):
            return record
        record = replace(record, last=replace(run, traceback=""))
        if run.outcome == OK:
            return replace(record, consecutive_failures=0, usual_ms=run.duration_ms or 0)
        return replace(
            record, consecutive_failures=self.consecutive_failures + (run.outcome == FAILED)
        )


def is_same_function(origin: str, other: str) -> bool:
    """Compares two values of `Record.function`. One file can be `shop.app` in one process, and
    `app` in another."""
    shorter, longer = sorted((f".{origin}", f".{other}"), key=len)
    return longer.endswith(shorter)


def parse_json(value: bytes) -> Any:
    """Raises ValueError if the value is not JSON, and no other exception."""
    try:
        return json.loads(value)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def recent_runs_prefix(namespace: bytes, kind: bytes, name: bytes) -> bytes:
    """`kind` is EVERY or ONCE. "runs/" or "failures/" and a number follow the prefix."""
    return namespace + RECENT + kind.removeprefix(JOBS) + name + b"/#"


def recent_run_items(prefix: bytes, record: Record, run: Run) -> list[tuple[bytes, bytes]]:
    """Returns the keys and values for a run whose result `record` contains. Each replaces the
    oldest one."""
    items = []
    if record.schedule and 0 <= record.runs_count - run.number < RUNS_KEPT:
        key = b"%sruns/%d" % (prefix, run.number % RUNS_KEPT)
        items.append((key, replace(run, traceback="").encode()))
    if run.outcome == FAILED:
        key = b"%sfailures/%d" % (prefix, record.failures_count % FAILURES_KEPT)
        items.append((key, run.encode()))
    return items


def _ticks_of(*runs: Run | None) -> list[int]:
    return [run.tick_ms for run in runs if run is not None]


def _set_unknown_aside(kind: type[Stored], fields: object) -> object:
    if isinstance(fields, int) and fields.bit_length() > 64:
        raise ValueError("a number is too large")  # Python refuses to format huge integers
    if not isinstance(fields, dict):
        return fields
    names = set(kind.__struct_fields__) - {"unknown"}
    known = {name: _set_unknown_aside(Run, fields[name]) for name in names & fields.keys()}
    return known | {"unknown": {name: fields[name] for name in fields.keys() - names}}


def _all_fields(stored: Stored) -> dict[str, Any]:
    fields = asdict(stored)
    return dict(fields.pop("unknown") | fields)
