"""Queues of jobs: each job is given to one worker, and returns to the queue if the worker fails.

The jobs of the queue `name` have the keys `name/jobs/<id>`. A worker takes a job by creating the
key `name/taken/<id>`, which is attached to a lease. If the worker fails, this key disappears with
the lease, and another worker can take the job.

A job can be done twice. A worker can be paused for longer than its lease, and continue when another
worker has taken the job. `job.check()` and `job.done()` then raise LeaseLost. And if `done()`
raises Unavailable or OutcomeUnknown, the job may still be in the queue. Use the `fencing_token` of
the job if the work changes something outside of this store (see lock.py).
"""

import math
import sys
import warnings
from collections.abc import Sequence
from contextlib import suppress

from metastore.client import ops
from metastore.client.arguments import check_timeout, check_ttl, to_bytes, to_name
from metastore.client.comparisons import create_revision, lease_of
from metastore.client.errors import (
    ClientClosed,
    ClientMisused,
    Compacted,
    LeaseLost,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.keys import prefix_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.lease import LeaseState
from metastore.client.recipes.steps import LockingClient, Steps, WatchSteps
from metastore.client.results import KeyValue, RangeResult
from metastore.transport.protocol.schema import Operation

JOB_TTL_S = 10
PAGE = 16  # jobs that are read at once to find one that nobody has taken


def _ids(prefix: bytes) -> tuple[bytes, bytes]:
    """Returns the range of all ids after the prefix. Ids are hexadecimal, so the range does not
    contain the keys of a queue with a longer name, such as `name/jobs`."""
    return prefix + b"0", prefix + b"g"


class AsyncJob(ProcessBound):
    """A job that this client has taken. The end of an `async with` block finishes the job, or gives
    it back if the block has raised an exception."""

    def __init__(
        self, steps: Steps, item: KeyValue, taken_key: bytes, lease: LeaseState, revision: int
    ) -> None:
        """`revision` is the one at which `taken_key` was created."""
        self._steps = steps
        self._lease = lease
        self._taken_key = taken_key
        self.fencing_token = revision  # greater than the tokens of all earlier workers
        self.key = item.key
        self.value = item.value
        self._is_ended = False

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    @property
    def is_held(self) -> bool:
        """False when another worker may have taken the job, because the lease was lost."""
        return self._lease.is_alive

    def check(self) -> None:
        """Raises LeaseLost if another worker may have taken the job."""
        self._check_not_ended()
        self._lease.check()

    def _check_not_ended(self) -> None:
        if self._is_ended:
            raise ClientMisused("this job was already finished or given back; take the next one")

    async def done(self) -> None:
        """Removes the job from the queue. Raises LeaseLost if another worker may have taken the job
        in the meantime. The job is then still in the queue."""
        await self._end([ops.delete(self.key), ops.delete(self._taken_key)])

    async def give_back(self) -> None:
        """Returns the job to the queue, so that another worker can take it."""
        await self._end([ops.delete(self._taken_key)])

    async def _end(self, deletions: Sequence[Operation]) -> None:
        self._check_not_ended()
        self._is_ended = True
        was_alive = self._lease.is_alive
        is_own = create_revision(self._taken_key) == self.fencing_token
        if not await self._steps.revoke(self._lease, ops.txn(is_own, deletions)):
            if not was_alive:
                self._lease.check()  # raises LeaseLost with the first reason
            raise LeaseLost(self._lease.id, f"its key {self._taken_key!r} was deleted")

    async def __aenter__(self) -> "AsyncJob":
        self._check_not_ended()
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if self._is_ended:  # the block has called `done` or `give_back`
            return
        if error_type is None:
            await self.done()
            return
        # The caller receives the error of the block. If this request fails, the job returns to the
        # queue when the lease has expired.
        with suppress(LeaseLost, Unavailable, OutcomeUnknown, ClientClosed):
            await self.give_back()

    def __del__(self) -> None:
        """Gives back a job that the program has dropped. Otherwise its lease would be renewed until
        the end of the process."""
        if self._is_ended or sys.is_finalizing():
            return
        self._lease.abandon()
        text = (
            f"the job {self.key!r} was dropped before its end, and returns to the queue; use "
            "`with job:`, or call done()"
        )
        warnings.warn(text, ResourceWarning, stacklevel=2)


class AsyncQueue(ProcessBound):
    """The queue of the asyncio client, which has the methods of Queue as coroutines."""

    def __init__(self, client: LockingClient, name: str | bytes, ttl_s: int = JOB_TTL_S) -> None:
        check_ttl(ttl_s)
        self._steps = client.lock_steps()
        self._ttl_s = ttl_s
        prefix = to_name(name) + b"/"
        self._jobs = prefix + b"jobs/"
        self._taken = prefix + b"taken/"
        self._range = prefix_range(prefix)

    async def put(self, value: str | bytes) -> bytes:
        """Adds a job at the end of the queue. Returns the key of the job."""
        data = to_bytes(value, "value")
        # The revision orders the jobs: a job that is added later gets a greater one.
        number = (await self._steps.range(self._jobs, b"", keys_only=True)).revision << 16
        while True:
            key = b"%s%020x" % (self._jobs, number)
            if (await self._steps.txn(create_revision(key) == 0, [ops.put(key, data)])).succeeded:
                return key
            number += 1  # another client adds a job at the same moment

    async def take(self, timeout_s: float | None = None) -> AsyncJob | None:
        """Waits for a job and takes it. Returns None if there is no job within `timeout_s`
        seconds."""
        check_timeout(timeout_s)
        deadline = math.inf if timeout_s is None else self._steps.now() + timeout_s
        while True:
            revision, job = await self._take_first()
            if job is not None:
                return job
            with suppress(Compacted):  # search again
                async with self._steps.watch(*self._range, revision + 1) as watch:
                    if not await self._is_one_free(watch, deadline):
                        return None

    async def count(self) -> int:
        """Returns the number of jobs in the queue, including those that workers have taken."""
        return (await self._steps.range(*_ids(self._jobs), count_only=True)).count

    async def _take_first(self) -> tuple[int, AsyncJob | None]:
        """Returns the first job that nobody has taken, and the revision of the search."""
        found = await self._steps.range(*_ids(self._taken), keys_only=True)
        taken = {item.key.removeprefix(self._taken) for item in found.items}
        start, end = _ids(self._jobs)
        while True:
            page = await self._steps.range(start, end, limit=PAGE + len(taken), keys_only=True)
            free = [item for item in page.items if item.key.removeprefix(self._jobs) not in taken]
            if free and (job := await self._take_one_of(free)) is not None:
                return found.revision, job
            if not page.more:
                return found.revision, None
            start = page.items[-1].key + b"\0"

    async def _take_one_of(self, items: Sequence[KeyValue]) -> AsyncJob | None:
        """Returns None if other workers have taken all these jobs in the meantime."""
        lease = await self._steps.lease(self._ttl_s, None)
        key, job = b"", None
        try:
            for item in items:
                key = self._taken + item.key.removeprefix(self._jobs)
                # A finished job and a new one can have the same key.
                is_same = create_revision(item.key) == item.create_revision
                take = [ops.get(item.key), ops.put(key, b"", lease=lease.id)]
                done = await self._steps.txn([create_revision(key) == 0, is_same], take)
                if done.succeeded and isinstance(done.results[0], RangeResult):
                    found = done.results[0].items[0]
                    job = AsyncJob(self._steps, found, key, lease, done.revision)
                    return job
            return None
        finally:
            if job is None:
                # After an error, the cluster may have created the key.
                deletion = ops.txn(lease_of(key) == lease.id, [ops.delete(key)])
                with suppress(Unavailable, OutcomeUnknown, ClientClosed):
                    await self._steps.revoke(lease, deletion)

    async def _is_one_free(self, watch: WatchSteps, deadline: float) -> bool:
        """Waits until a job was added or given back. Returns False at the deadline."""
        finished = b""
        while (event := await watch.get(deadline - self._steps.now())) is not None:
            key = event.item.key
            if key.startswith(self._jobs):
                if event.kind == "put":
                    return True
                finished = key.removeprefix(self._jobs)
            elif event.kind == "delete" and key.removeprefix(self._taken) != finished:
                return True  # the worker has failed, or has given the job back
        return False


class Job(ProcessBound):
    """A job that this client has taken. The end of a `with` block finishes the job, or gives it
    back if the block has raised an exception."""

    def __init__(self, job: AsyncJob) -> None:
        self._job = job
        self.key = job.key
        self.value = job.value
        self.fencing_token = job.fencing_token

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self._job.text

    @property
    def is_held(self) -> bool:
        """False when another worker may have taken the job, because the lease was lost."""
        return self._job.is_held

    def check(self) -> None:
        """Raises LeaseLost if another worker may have taken the job."""
        self._job.check()

    def done(self) -> None:
        """Removes the job from the queue. Raises LeaseLost if another worker may have taken the job
        in the meantime. The job is then still in the queue."""
        run(self._job.done())

    def give_back(self) -> None:
        """Returns the job to the queue, so that another worker can take it."""
        run(self._job.give_back())

    def __enter__(self) -> "Job":
        run(self._job.__aenter__())
        return self

    def __exit__(self, *error: type[BaseException] | None) -> None:
        run(self._job.__aexit__(*error))


class Queue(ProcessBound):
    """A queue of jobs. Each job is a value of this store, so it is limited to about 1.5 MB.

        client.queue("mails").put("to: ann")
        while (job := client.queue("mails").take(timeout_s=60)) is not None:
            with job:
                send(job.text)

    docs/guide/recipes.md describes when a job is done twice.
    """

    def __init__(self, client: LockingClient, name: str | bytes, ttl_s: int = JOB_TTL_S) -> None:
        """`ttl_s` is the time in seconds after which the job of a failed worker returns to the
        queue."""
        self._queue = AsyncQueue(client, name, ttl_s)

    def put(self, value: str | bytes) -> bytes:
        """Adds a job at the end of the queue. Returns the key of the job."""
        return run(self._queue.put(value))

    def take(self, timeout_s: float | None = None) -> Job | None:
        """Waits for a job and takes it. Returns None if there is no job within `timeout_s` seconds.
        If `timeout_s` is None, there is no limit."""
        job = run(self._queue.take(timeout_s))
        return None if job is None else Job(job)

    def count(self) -> int:
        """Returns the number of jobs in the queue, including those that workers have taken."""
        return run(self._queue.count())
