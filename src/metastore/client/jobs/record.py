"""The election among a job's processes, and the writes to its record (see activity/jobs.py).

A run takes two writes. The first, the claim, records the start and succeeds only while this process
is first in the job's queue. Its revision is the fencing token. The second stores the result and
does not need the lease, because a finished run should not be repeated.

Operators and former leaders also change the record. Each write is therefore a function of the
stored record, and is recomputed if the record has changed.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

from msgspec.structs import astuple, replace

from metastore.activity.jobs import (
    FAILED,
    INTERRUPTED,
    JOBS,
    OK,
    Record,
    Run,
    recent_run_items,
    recent_runs_prefix,
)
from metastore.client import ops
from metastore.client.arguments import INT64_MAX, to_name
from metastore.client.comparisons import mod_revision
from metastore.client.errors import MetastoreError, RequestRefused
from metastore.client.jobs.job_call import JobCall
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process.callbacks import noop
from metastore.client.recipes.backend import Backend, HasBackend, wall_ms
from metastore.client.recipes.contender import Contender
from metastore.client.recipes.lock_queue import QueueView
from metastore.client.recipes.wait import Wait
from metastore.client.recipes.waiter import Waiter
from metastore.client.requests.admission import exempt
from metastore.client.results import RangeResult, TxnResult, decode_only
from metastore.client.runs.calls import Call, Outcome
from metastore.client.runs.tracebacks import reason_of, traceback_of

NO_RECORD = Record(writer=0)


class Election(Contender):
    """This process as a candidate for a job. `key` is the record's key, within the namespace."""

    _kind = _role = "job"
    _not_held = "this process is not the job's leader"
    _is_loss_logged = False  # do not log lost leadership; the job logs the interrupted run
    call: JobCall | None = None  # the current call, which is interrupted if leadership is lost

    def __init__(self, client: HasBackend, key: bytes, ttl_s: int | timedelta) -> None:
        super().__init__(client, key, b"", ttl_s=ttl_s)
        # This prefix covers all the keys that a job writes.
        self._participant.needed_prefix = self._backend.namespace.whole_key(JOBS)
        # Called by the lease renewer when leadership is lost; must not block.
        self.on_loss: Callable[[], object] = noop
        # Called while `win` waits, and raises an error to abort the wait.
        self.check_running: Callable[[], object] = noop
        # Gets the leader's participant key before this process waits.
        self.before_waiting: Callable[[bytes], Awaitable[None]] | None = None

    @property
    def is_leader(self) -> bool:
        return self._is_valid

    def new_wait(self, deadline: float) -> Wait:
        """Returns a wait whose attempts can call `win`."""
        return Wait(self._participant, deadline)

    async def win(self, value: bytes, deadline: float = math.inf) -> LeasedKey | None:
        """Returns the LeasedKey of this process when it leads, or None at the deadline. Raises
        LeaseLost and the errors of requests."""
        if await self._attempt(value, deadline, is_in_block=True):
            return self._held
        return None

    def _check_running(self) -> None:
        self.check_running()

    async def resign(self) -> None:
        if self.call is not None and self.call.has_begun and not self.call.is_done:
            return  # the function is still running, so a new leader's run would overlap with it
        leased, self._leased = self._own(self._leased), None
        if leased is not None:
            with suppress(MetastoreError):  # the lease renewer retries a failed release
                await self._release(leased)

    async def _wait(self, waiter: Waiter, view: QueueView, deadline: float) -> bool:
        leased = waiter.leased
        if self.before_waiting and view.participants and view.participants[0].key != leased.key:
            await self.before_waiting(view.participants[0].key)
        return await super()._wait(waiter, view, deadline)

    def _on_loss(self, leased: LeasedKey) -> None:
        if (call := self.call) is not None and call.leased is leased:
            if leased.is_lost:
                call.abandon()
                call.report_until_done()
            else:
                call.interrupt()
        self.on_loss()


class StoredRecord:
    """The record of one job, as it was last read or written. `kind` is EVERY or ONCE."""

    def __init__(self, backend: Backend, kind: bytes, name: str | bytes) -> None:
        self._backend = backend
        self.key = backend.namespace.whole_key(kind + to_name(name), "name")
        self._recent = recent_runs_prefix(backend.namespace.prefix, kind, to_name(name))
        self.record = NO_RECORD
        self.revision = 0  # the record's revision, or 0 if there is no record

    async def load(self, timeout_s: float | None = None) -> int:
        """Returns the revision of the store."""
        found = decode_only(
            await self._backend.perform([ops.get(self.key)], timeout_s), RangeResult
        )
        self._take_in(found)
        return found.revision

    async def update(
        self,
        change: Callable[[Record], Record | None],
        *,
        leader: LeasedKey | None = None,
        ended: Run | None = None,
        is_exempt: bool = True,
    ) -> bool:
        """Stores `change` of the record. Returns False if `change` returns None.

        Args:
            change: It can get a record that contains its own change, if a reply was lost.
            leader: Raises LeaseLost unless this LeasedKey is still in the queue.
            ended: The run to add to the recent runs.
            is_exempt: Whether a full store accepts the write.
        """
        while (record := change(self.record)) is not None:
            items = [(self.key, record.encode())]
            items += recent_run_items(self._recent, record, ended) if ended else []
            puts = [ops.put(key, value) for key, value in items]
            puts = [exempt(put) for put in puts] if is_exempt else puts
            write = ops.txn(mod_revision(self.key) == self.revision, puts, [ops.get(self.key)])
            fenced = await self._backend.txn(leader.ownership if leader else [], [write])
            if leader and not fenced:
                leader.lose()
                leader.check()
            if written := decode_only([*fenced.results], TxnResult):
                self.record, self.revision = record, fenced.revision
                return True
            self._take_in(decode_only([*written.results], RangeResult))
        return False

    def new_run(self, tick_ms: int, attempt: int) -> Run:
        host, pid = self._backend.renewer.environment.process()
        number, now_ms = self.record.runs_count + 1, wall_ms(self._backend)
        return Run(
            number=number, tick_ms=tick_ms, attempt=attempt, host=host, pid=pid, started_ms=now_ms
        )

    def _take_in(self, found: RangeResult) -> None:
        try:
            self.record = _decode(found.items[0].value) if found.items else NO_RECORD
        except ValueError as error:
            raise RequestRefused(
                f"the key {self.key!r} does not contain a job record ({error}); another "
                "application may be using it, so choose a different job name"
            ) from None
        self.revision = found.items[0].mod_revision if found.items else 0


def _decode(value: bytes) -> Record:
    """Raises ValueError, also for numbers that would fail later, in the middle of a run."""
    record = Record.decode(value)
    for part in filter(None, (record, record.current, record.last)):
        if any(isinstance(one, int) and not 0 <= one <= INT64_MAX for one in astuple(part)):
            raise ValueError("a number is out of range")
    return record


def result_of(run: Run, call: Call, outcome: Outcome, failure: BaseException | None) -> Run:
    """Returns the run with the result of its call."""
    match outcome:
        case Outcome.SUCCEEDED:
            stored = OK
        case Outcome.GAVE_UP | Outcome.DISRUPTED:
            stored = INTERRUPTED
        case _:
            stored = FAILED
    duration_s = call.duration_s or call.leased.lease.now() - call.started_at
    return replace(
        run,
        duration_ms=round(duration_s * 1000),
        outcome=stored,
        error=reason_of(failure),
        traceback=traceback_of(failure),
    )
