"""Queues of jobs: each job is given to one worker, and returns to the queue if the worker fails.

    name/jobs/#<id>       the job; the id is the next number of a sequence
    name/taken/#<id>      its claim, under the lease of a worker or of the delay before a retry
    name/attempts/#<id>   how often it was claimed
    name/dead/#<id>       a job without attempts left, and name/errors/#<id> its last failure

Adding, taking and ending a job are one request each, however many clients do so at the same time.
"""

import math
from contextlib import suppress
from typing import Generic, TypeVar

from metastore.client import ops
from metastore.client.arguments import (
    NOT_GIVEN,
    TTL_MAX_S,
    check_number,
    check_timeout,
    check_ttl,
    to_value,
)
from metastore.client.calls.paging import scan_pages
from metastore.client.comparisons import create_revision
from metastore.client.errors import Compacted, InvalidRequest, LeaseLost
from metastore.client.keys import prefix_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.job import (
    AsyncJob,
    BaseJob,
    DeadJob,
    Job,
    QueueRules,
    decode_dead_job,
)
from metastore.client.recipes.steps import LockingClient, WatchSteps
from metastore.client.results import KeyValue, PutResult, decode_only
from metastore.transport.protocol.schema import Operation

ATTEMPTS_MAX = 10
RETRY_DELAY_S = 2
JOB_BYTES_MAX = 1536 * 1024  # so that the request that moves it to the dead jobs is not too large
# All idle workers see a new job. One that has come too late for it waits a random time before its
# next claim, so that a job does not cost one request for each idle worker.
BACKOFFS_MS = (0, 20, 100, 500)
NO_RESULT = "its worker has ended or lost its lease, without a result"

AnyJob = TypeVar("AnyJob", bound=BaseJob)


class BaseQueue(ProcessBound, Generic[AnyJob]):
    """The part that the queues of the threaded and the asyncio client share."""

    _job_class: type[AnyJob]

    def __init__(
        self,
        client: LockingClient,
        name: str | bytes,
        *,
        ttl_s: int = TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: int = RETRY_DELAY_S,
    ) -> None:
        check_ttl(ttl_s)
        check_number("retry_delay_s", retry_delay_s, maximum=TTL_MAX_S, of="seconds")
        if max_attempts is not None:
            check_number("max_attempts", max_attempts, minimum=1)
        self._steps = client._lock_steps()
        self._name = name
        whole_name = self._steps.namespace.whole_key(name, "name")
        self._rules = QueueRules(whole_name, ttl_s, max_attempts, retry_delay_s)
        self._jobs, self._taken = self._rules.prefix("jobs"), self._rules.prefix("taken")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _put(self, data: bytes) -> bytes:
        if len(data) > JOB_BYTES_MAX:
            text = f"the job has {len(data)} bytes, and at most {JOB_BYTES_MAX} are allowed; "
            raise InvalidRequest(text + "store the data elsewhere, and put its name into the queue")
        results = await self._steps.perform([ops.put_next(self._jobs, data)])
        return self._steps.namespace.short_key(decode_only(results, PutResult).key or b"")

    async def _take(self, timeout_s: float | None) -> AnyJob | None:
        check_timeout(timeout_s)
        deadline = math.inf if timeout_s is None else self._steps.now() + timeout_s
        keys, misses = (self._jobs, prefix_range(self._taken)[1]), 0
        while not (job := await self._claim())._entry and self._steps.now() < deadline:
            with suppress(Compacted):  # then claim again
                async with self._steps.watch(*keys, job._revision + 1) as watch:
                    while await self._is_one_free(watch, job._revision, misses, deadline):
                        if (job := await self._claim())._entry:
                            return job
                        misses += 1
                    break
        return job if job._entry else None

    async def _claim(self) -> AnyJob:
        """Returns a job, which has no entry if none was free."""
        while True:
            job, attempts_max = self._job_class(self._steps, self._rules), self._rules.max_attempts
            if not await job._claim() or attempts_max is None or job.attempts <= attempts_max:
                return job
            job.attempts -= 1
            with suppress(LeaseLost):
                await job._fail(job._detach(), NO_RESULT)

    async def _is_one_free(
        self, watch: WatchSteps, revision: int, misses: int, deadline: float
    ) -> bool:
        """Waits until a job has become free after `revision`, and no other worker has claimed it
        during the backoff. Returns False at the deadline."""
        now, randbelow = self._steps.now, self._steps.keeper.environment.randbelow
        backoff_s = randbelow(BACKOFFS_MS[min(misses, len(BACKOFFS_MS) - 1)] + 1) / 1000
        free: set[bytes] = set()
        ended, claim_at = b"", deadline
        while (event := await watch.get(claim_at - now())) is not None:
            key, is_put = event.item.key, event.kind == "put"
            is_job = key.startswith(self._jobs)
            if event.item.mod_revision <= revision or not (is_job or key.startswith(self._taken)):
                continue
            job_id = key.rpartition(b"#")[2]
            if is_job and not is_put:
                ended = job_id
            if is_job == is_put and job_id != ended:  # a new job, or the end of a claim
                free.add(job_id)
            else:
                free.discard(job_id)
            claim_at = min(claim_at, now() + backoff_s) if free else deadline
            if now() >= claim_at:
                break
        return bool(free)

    async def _count(self) -> int:
        return (await self._steps.range(*prefix_range(self._jobs), count_only=True)).count

    async def _dead_jobs(self) -> list[DeadJob]:
        jobs, reports = await self._read("dead"), await self._read("errors")
        return [
            decode_dead_job(self._steps.namespace.short_key(item.key), item.value, reports[job_id])
            for job_id, item in jobs.items()
            if job_id in reports  # otherwise it was put back in between
        ]

    async def _read(self, kind: str) -> dict[bytes, KeyValue]:
        keys = prefix_range(self._rules.prefix(kind))
        pages = scan_pages(
            self._steps.range, *keys, revision=0, keys_only=False, level="linearizable"
        )
        return {item.key.removeprefix(keys[0]): item async for page in pages for item in page}

    async def _end_dead(self, job: DeadJob, *, is_put_back: bool) -> bool:
        dead = self._rules.prefix("dead")
        key = self._steps.namespace.whole_key(job.key) if isinstance(job, DeadJob) else b""
        if not key.startswith(dead):
            raise InvalidRequest(f"job must be one of dead_jobs() of this queue, not {job!r:.60}")
        report = self._rules.prefix("errors") + key.removeprefix(dead)
        changes: list[Operation] = [ops.delete(key), ops.delete(report)]
        changes += [ops.put_next(self._jobs, job.value)] * is_put_back
        return (await self._steps.txn(create_revision(key) > 0, changes)).succeeded


class Queue(BaseQueue[Job]):
    """A queue of jobs. Each job is a value of this store, so it is limited to 1.5 MiB.

        client.queue("mails").put("to: ann")
        while (job := client.queue("mails").take(timeout_s=60)) is not None:
            with job:
                send(job.text)

    Any thread can use a queue. docs/python/recipes.md describes when a job is done twice.
    """

    _job_class = Job

    def put(self, value: str | bytes | None = None, *, json: object = NOT_GIVEN) -> bytes:
        """Adds a job at the end of the queue, and returns its key. `json` is an object to store as
        JSON in place of `value`."""
        return run(self._put(to_value(value, json)))

    def take(self, timeout_s: float | None = None) -> Job | None:
        """Waits for a job and takes it. Returns None if there is no job within `timeout_s` seconds.
        If `timeout_s` is None, there is no limit."""
        return run(self._take(timeout_s))

    def count(self) -> int:
        """Returns the number of jobs that wait, are taken or are delayed."""
        return run(self._count())

    def dead_jobs(self) -> list[DeadJob]:
        """Returns the jobs that have used up their attempts, in the order of the queue."""
        return run(self._dead_jobs())

    def put_back(self, job: DeadJob) -> bool:
        """Adds a dead job at the end of the queue, with all its attempts. Returns False if another
        client has already put it back or discarded it."""
        return run(self._end_dead(job, is_put_back=True))

    def discard(self, job: DeadJob) -> bool:
        """Deletes a dead job. Returns False if it does not exist any more."""
        return run(self._end_dead(job, is_put_back=False))


class AsyncQueue(BaseQueue[AsyncJob]):
    """The queue of the asyncio client, which has the methods of Queue as coroutines."""

    _job_class = AsyncJob

    async def put(self, value: str | bytes | None = None, *, json: object = NOT_GIVEN) -> bytes:
        return await self._put(to_value(value, json))

    async def take(self, timeout_s: float | None = None) -> AsyncJob | None:
        return await self._take(timeout_s)

    async def count(self) -> int:
        return await self._count()

    async def dead_jobs(self) -> list[DeadJob]:
        return await self._dead_jobs()

    async def put_back(self, job: DeadJob) -> bool:
        return await self._end_dead(job, is_put_back=True)

    async def discard(self, job: DeadJob) -> bool:
        return await self._end_dead(job, is_put_back=False)
