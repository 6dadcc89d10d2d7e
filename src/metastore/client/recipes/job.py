"""A job that a worker has taken from a queue (work_queue.py), and the ways in which it ends.

A job can be done twice. A worker can be paused for longer than its lease, and continue when another
worker has taken the job. `job.check()` and `job.done()` then raise LeaseLost. Use the
`fencing_token` of the job if the work changes something outside of this store (see lock.py).
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from metastore.client import ops
from metastore.client.errors import ClientClosed, OperationalError
from metastore.client.leases.background import LOG
from metastore.client.leases.keeper import undoing
from metastore.client.leases.lease_state import Entry
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.holder import Holder, deletion_of, from_reserve
from metastore.client.recipes.steps import Steps
from metastore.client.results import ClaimResult, HasValue, KeyValue, decode_only
from metastore.transport.protocol.schema import Operation

RETRY_DELAY_S_MAX = 3600  # the delay stops growing here
REASON_CHARACTERS_MAX = 1000


def queue_prefix(name: bytes, kind: str) -> bytes:
    # With the "#", the prefix does not contain the keys of a queue such as `name/jobs`.
    return b"%s/%s/#" % (name, kind.encode())


@dataclass(frozen=True, slots=True)
class QueueRules:
    """The options of one queue, and the prefixes of its keys. The id of a job follows each
    prefix."""

    name: bytes
    ttl_s: int
    max_attempts: int | None
    retry_delay_s: int

    def prefix(self, kind: str) -> bytes:
        return queue_prefix(self.name, kind)

    def delay_s(self, attempts: int) -> int:
        grown_s = self.retry_delay_s << min(attempts - 1, 32)
        return max(self.retry_delay_s, min(grown_s, RETRY_DELAY_S_MAX))


@dataclass(frozen=True, slots=True)
class DeadJob(HasValue):
    """A job that has used up its attempts. `reason` describes the last failure."""

    key: bytes
    value: bytes
    attempts: int
    reason: str


def decode_dead_job(key: bytes, value: bytes, report: KeyValue) -> DeadJob:
    """If another program has written the report, its text becomes the reason."""
    with suppress(ValueError, RecursionError):
        match report.json():
            case {"attempts": int(attempts), "reason": str(reason)}:
                return DeadJob(key, value, attempts, reason)
    return DeadJob(key, value, 0, report.value[:REASON_CHARACTERS_MAX].decode(errors="replace"))


class BaseJob(Holder, HasValue):
    """The part that the jobs of the threaded and the asyncio client share."""

    _kind = "job"
    _not_held = "this job has ended, or was taken before a fork; take the next one"

    key: bytes = b""
    value: bytes
    attempts: int = 0  # how often the job has been taken, this time included
    fencing_token: int  # greater than the tokens of all earlier workers

    def __init__(self, steps: Steps, rules: QueueRules) -> None:
        super().__init__(steps)
        self._rules = rules
        self._id = b""
        self._revision = 0  # of the store, after the claim

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} attempts={self.attempts} {self._state_text}>"

    @property
    def is_held(self) -> bool:
        """False when the job has ended, or when another worker may have taken it."""
        return self._is_valid

    def check(self) -> None:
        """Raises LeaseLost if another worker may have taken the job."""
        self._held.check()

    async def _claim(self) -> bool:
        """Makes this object the first free job. Returns False if there is none."""
        jobs, taken, attempts = map(self._rules.prefix, ("jobs", "taken", "attempts"))

        async def claim(entry: Entry) -> bool:
            def make() -> list[Operation]:
                entry.lease.counts[taken] = attempts
                return [ops.claim(jobs, taken, counts=attempts, lease=entry.lease)]

            results = await self._keeper.write(entry, make, self._steps.perform)
            claimed = decode_only(results, ClaimResult)
            self._revision = self.fencing_token = claimed.revision
            if claimed.item is None:
                entry.forget()
                return False
            self._id = claimed.item.key.removeprefix(jobs)
            self.key = self._steps.namespace.short_key(claimed.item.key)
            self.value, self.attempts = claimed.item.value, claimed.count
            entry.confirm(self._key_of("taken"), claimed.revision)
            entry.ending = deletion_of(entry)  # from now on, the attempt counts
            return True

        return await self._take(self._keeper.shared_lease(self._rules.ttl_s), claim)

    def _key_of(self, kind: str) -> bytes:
        return self._rules.prefix(kind) + self._id

    async def _finish(self, entry: Entry, changes: Sequence[Operation]) -> None:
        if not await self._end(entry, ops.txn(entry.ownership, changes)):
            entry.lose()
            entry.check()

    def _removal(self) -> list[Operation]:
        # The job goes first, so that waiting workers do not take the end of the claim for a chance.
        return [ops.delete(self._key_of(kind)) for kind in ("jobs", "attempts", "taken")]

    async def _give_back(self, entry: Entry) -> None:
        await self._finish(entry, undoing(entry.lease, entry.key))

    async def _fail(self, entry: Entry, reason: str) -> None:
        rules = self._rules
        if rules.max_attempts is None or self.attempts < rules.max_attempts:
            # The delay is a claim with a lease of its own, so it needs no clock of a worker.
            delay_s = rules.delay_s(self.attempts)
            claim = from_reserve(ops.put(entry.key, b"", ttl_s=max(1, delay_s)))
            await self._finish(entry, [claim if delay_s else ops.delete(entry.key)])
            return
        report = json.dumps({"attempts": self.attempts, "reason": reason[:REASON_CHARACTERS_MAX]})
        puts = [ops.put(self._key_of("dead"), self.value), ops.put(self._key_of("errors"), report)]
        await self._finish(entry, [*self._removal(), *map(from_reserve, puts)])
        LOG.warning("a job is dead key=%r attempts=%d: %.200s", self.key, self.attempts, reason)

    def _begin_block(self) -> None:
        self._held.is_in_block = True

    async def _end_block(self, entry: Entry | None, error: BaseException | None) -> None:
        if (entry := self._own(entry)) is None:  # the block has ended the job itself
            return
        if error is None:
            await self._finish(entry, self._removal())
            return
        with suppress(OperationalError, ClientClosed):  # the caller gets the error of the block
            await self._fail(entry, repr(error))


class Job(BaseJob):
    """A job that this client has taken. The end of a `with` block calls `done`, or `fail` if the
    block has raised an exception.

    Each of the three endings raises LeaseLost if another worker may have taken the job in the
    meantime. After Unavailable or OutcomeUnknown, the client repeats the request in the background
    as long as it holds the job.
    """

    def done(self) -> None:
        """Removes the job from the queue."""
        run(self._finish(self._detach(), self._removal()))

    def fail(self, reason: str = "") -> None:
        """Returns the job to the queue after a delay. After the last attempt, moves it to the dead
        jobs, together with the reason."""
        run(self._fail(self._detach(), str(reason)))

    def give_back(self) -> None:
        """Returns the job to the queue at once. This attempt does not count."""
        run(self._give_back(self._detach()))

    def __enter__(self) -> Self:
        self._begin_block()
        return self

    def __exit__(self, _: object, error: BaseException | None, *__: object) -> None:
        entry, self._entry = self._entry, None
        run(self._end_block(entry, error))


class AsyncJob(BaseJob):
    """The job of the asyncio client, which has the methods of Job as coroutines."""

    async def done(self) -> None:
        await self._finish(self._detach(), self._removal())

    async def fail(self, reason: str = "") -> None:
        await self._fail(self._detach(), str(reason))

    async def give_back(self) -> None:
        await self._give_back(self._detach())

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, *__: object) -> None:
        entry, self._entry = self._entry, None
        await self._end_block(entry, error)
