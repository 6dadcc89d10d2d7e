"""The part that `every` and `once` share: writes the record of a job, and runs its function.

A run has two writes. The claim stores that it begins, and succeeds only while this process is the
first of the job's queue. The revision of the claim is the fencing token. The second write stores
the result. Each write also requires that no other process has changed the record, so neither a
late request nor a former leader can overwrite a newer state.

    _jobs/every/<name>, _jobs/once/<name>   the Record, as JSON
    the same key, then /<entry>             the queue of its processes (recipes/lock_queue.py)

Times are whole milliseconds since 1970, in UTC.
"""

import json
import logging
import os
import traceback
from abc import abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import asdict, dataclass, replace
from datetime import UTC, tzinfo
from typing import Any, Literal, TypeAlias, TypeVar

from metastore.client import ops
from metastore.client.comparisons import mod_revision
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client.jobs.function import (
    Failure,
    Function,
    JobCall,
    run_in_new_loop,
    run_in_this_loop,
)
from metastore.client.jobs.schedule import to_datetime
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.process_bound import check_process
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.holder import from_reserve
from metastore.client.recipes.leader import (
    AsyncLeadership,
    BaseCampaign,
    BaseLeadership,
    Leadership,
)
from metastore.client.results import KeyValue, RangeResult, TxnResult, decode_only

JOBS = b"_jobs/"
EVERY, ONCE = JOBS + b"every/", JOBS + b"once/"

Outcome: TypeAlias = Literal["running", "ok", "failed", "interrupted"]

# This logger has no handler, so Python prints its warnings if the program has not set up logging.
LOG = logging.getLogger("metastore.jobs")
RETRY_S = 0.2  # after a request without a result
ERROR_CHARACTERS_MAX = 1000
T = TypeVar("T")
_CALLING: ContextVar[tuple[JobCall, ...]] = ContextVar("calling", default=())


@dataclass(frozen=True, slots=True)
class Run:
    """One call of the function of a job. `attempt` counts the runs of its tick from 1."""

    tick_ms: int
    attempt: int
    host: str
    pid: int
    started_ms: int
    duration_ms: int | None = None
    outcome: Outcome = "running"
    error: str = ""
    number: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    writer: int = 0  # the revision of the queue entry of the process that has written the record
    current: Run | None = None  # has begun, and has no result yet
    last: Run | None = None  # the last run with a result
    # The other fields are for `every`.
    schedule: str = ""
    next_tick_ms: int = 0
    leading_since_ms: int = 0
    clock_ms: int = 0  # the JobClock at this write
    is_handed_over: bool = False  # the writer has resigned directly after this write

    @property
    def is_done(self) -> bool:
        """Whether a job of `once` has succeeded."""
        return self.last is not None and self.last.outcome == "ok"

    def encode(self) -> bytes:
        return json.dumps(asdict(self), separators=(",", ":")).encode()


def decode_record(item: KeyValue) -> Record:
    """Raises RequestRefused if another program has written the key."""
    try:
        fields = json.loads(item.value)
        runs = {name: fields[name] and Run(**fields[name]) for name in ("current", "last")}
        record = Record(**fields | runs)
        _check_types(record)
        return record
    except (KeyError, TypeError, ValueError, RecursionError):
        text = f"the key {item.key!r} does not contain the record of a job; delete it"
        raise RequestRefused(text) from None


def _check_types(part: Record | Run) -> None:
    for name, kind in type(part).__annotations__.items():
        value = getattr(part, name)
        if not isinstance(value, str if kind == Outcome else kind):
            raise TypeError(name)
        if isinstance(value, Run):
            _check_types(value)


class Runner(BaseCampaign):
    """This process as a candidate for one job. `key` is the key of the record."""

    _kind = _role = "job"
    _zone: tzinfo = UTC
    _call: JobCall | None = None

    def __init__(
        self,
        client: HasBackend,
        key: bytes,
        function: Function,
        ttl_s: int,
        timeout_s: float | None = None,
    ) -> None:
        super().__init__(client, key, ttl_s=ttl_s, timeout_s=timeout_s)
        self.function = function
        self.process_id = os.getpid()
        self._key = self._queue.prefix.removesuffix(b"/")
        self._record = Record()  # as last read or written, with the result of the last run
        self._revision = 0  # of the stored record

    @abstractmethod
    async def _call_function(self, call: JobCall) -> Failure: ...

    @abstractmethod
    def _check_may_retry(self, entry: LeaseEntry, error: Exception) -> None:
        """Raises an error if the result of a run cannot wait for the cluster any longer."""

    def is_calling_here(self) -> bool:
        """Returns whether the current thread or task is inside the function of this job."""
        return self._call in _CALLING.get()

    def _check_running(self) -> None:
        super()._check_running()
        if os.getpid() != self.process_id:
            raise ClientClosed("the job belongs to the parent process")

    def _on_loss(self, entry: LeaseEntry) -> None:
        super()._on_loss(entry)
        if (call := self._call) is not None and call.entry is entry:
            call.interrupt()

    async def _persist(
        self, request: Callable[[], Awaitable[T]], check: Callable[[Exception], object]
    ) -> T:
        """Repeats a request during an outage, until `check` raises an error."""
        while True:
            try:
                return await request()
            except (Unavailable, OutcomeUnknown) as error:
                check(error)
                await self._backend.sleep(RETRY_S)

    async def _load(self, timeout_s: float | None = None) -> None:
        results = await self._backend.perform([ops.get(self._key)], timeout_s)
        self._record, self._revision = _record_in(decode_only(results, RangeResult))

    async def _store(
        self,
        record: Record,
        entry: LeaseEntry,
        *,
        is_claim: bool = True,
        uses_reserve: bool = True,
        timeout_s: float | None = None,
    ) -> bool:
        """Writes the record. Returns False, and loads it, if another process has changed it. With
        `is_claim`, raises LeaseLost unless the entry is still in the queue."""
        record = replace(record, writer=entry.revision)
        put = ops.put(self._key, record.encode())
        while True:
            is_unchanged = mod_revision(self._key) == self._revision
            writes = [from_reserve(put) if uses_reserve else put]
            change = ops.txn(is_unchanged, writes, [ops.get(self._key)])
            request = ops.txn(entry.ownership if is_claim else [], [change])
            fenced = decode_only(await self._backend.perform([request], timeout_s), TxnResult)
            if not fenced:
                entry.lose()
                entry.check()
            changed = decode_only([*fenced.results], TxnResult)
            if changed:
                self._record, self._revision = record, fenced.revision
                return True
            found, self._revision = _record_in(decode_only([*changed.results], RangeResult))
            if found.writer != entry.revision:  # otherwise an earlier attempt was applied
                self._record = found
                return False

    def _new_run(self, tick_ms: int, attempt: int) -> Run:
        return Run(tick_ms, attempt, *self._keeper.environment.process(), self._wall_ms())

    async def _run(self, leadership: BaseLeadership[Any], run: Run) -> tuple[Outcome, Failure]:
        """Calls the function for the run that was just claimed. Enters the result in `_record`."""
        entry, started_at = leadership._entry, self._backend.now()
        if entry.is_lost:  # the reply to the claim has come late
            return "interrupted", LeaseLost(entry.lease.id, "it ended before the run began")
        time = to_datetime(run.tick_ms, self._zone)
        call = self._call = JobCall(self.function, leadership, time, self._revision, run.attempt)
        if leadership._must_stop:
            call.interrupt()
        outer = _CALLING.get()
        try:
            _CALLING.set((*outer, call))
            failure = await self._call_function(call)
        finally:
            _CALLING.set(outer)
            self._call = None
        if failure is not None and os.getpid() != self.process_id:
            raise failure
        check_process(self.process_id)  # the function has forked, and returned in the child
        outcome = _outcome_of(failure, is_stopped=call.stop.is_set() or entry.is_lost)
        if outcome != "interrupted":
            duration_ms = round((self._backend.now() - started_at) * 1000)
            last = replace(run, duration_ms=duration_ms, outcome=outcome, error=_text_of(failure))
            self._record = replace(self._record, current=None, last=last)
        if call.cancellation is not None:
            raise call.cancellation
        return outcome, failure

    async def _store_result(self, record: Record, entry: LeaseEntry) -> bool:
        """Needs no lease: a run that has finished must not be repeated if that can be avoided."""
        return await self._persist(
            lambda: self._store(record, entry, is_claim=False),
            lambda error: self._check_may_retry(entry, error),
        )


class InThread(Runner):
    """A runner of the threaded client."""

    def _make_leadership(self, entry: LeaseEntry) -> Leadership:
        return Leadership(entry, self._keeper.environment.make_signal())

    async def _call_function(self, call: JobCall) -> Failure:
        made, failure = (None, None) if call.function.is_coroutine else call.call_plain()
        if made is None and not call.function.is_coroutine:
            return failure
        return run_in_new_loop(call, made)


class InLoop(Runner):
    """A runner of the asyncio client."""

    def _make_leadership(self, entry: LeaseEntry) -> AsyncLeadership:
        return AsyncLeadership(entry, AsyncSignal())

    async def _call_function(self, call: JobCall) -> Failure:
        return await run_in_this_loop(call)


def _record_in(found: RangeResult) -> tuple[Record, int]:
    """Returns the record with its revision."""
    if not found.items:
        return Record(), 0
    return decode_record(found.items[0]), found.items[0].mod_revision


def _outcome_of(failure: Failure, *, is_stopped: bool) -> Outcome:
    if failure is None:
        return "ok"
    is_cancelled = not isinstance(failure, Exception | SystemExit)
    is_reaction = is_cancelled or isinstance(failure, LeaseLost | ClientClosed)
    return "interrupted" if is_stopped and is_reaction else "failed"


def _text_of(failure: Failure) -> str:
    text = "" if failure is None else "".join(traceback.format_exception_only(failure))
    return text.strip()[:ERROR_CHARACTERS_MAX]
