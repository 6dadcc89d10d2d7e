"""Reads and checks all jobs, queues and locks, at a cost that is bounded for any store."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from metastore.activity.findings import ActivityFinding, Subject, judge_job, judge_lock, judge_queue
from metastore.activity.job_listing import ONCE_KEYS_MAX, JobInfo, read_jobs
from metastore.activity.locks import read_locks_below
from metastore.activity.queue_listing import QueueInfo, read_queue_names, read_queues
from metastore.activity.reader import Reader
from metastore.activity.search import Namespaces

# The limits of one survey, for all namespaces together
EVERY_KEYS_MAX = 50_000  # each periodic job (`every`) has one key, plus one key per process
ONCE_JOBS_MAX = 5 * ONCE_KEYS_MAX
QUEUES_MAX = 1000
LOCK_KEYS_MAX = 20_000
LOCK_KEYS_PER_FOLDER_MAX = 5000  # maximum number of keys read under one prefix, such as `_locks/`
# The number of `once` job keys that each namespace may read even if the survey's total is used up.
ONCE_KEYS_MIN = 20


@dataclass(frozen=True, slots=True)
class Activity:
    """The jobs and queues of a namespace, and their problems.

    Names and namespaces are strings. Bytes that are not UTF-8 appear as surrogate escapes, which
    `Client.namespace`, `Client.job` and `Client.queue` accept.

    Attributes:
        jobs: The jobs, sorted by namespace and name.
        queues: The queues, sorted by namespace and name.
        findings: The problems with jobs, queues and locks that need attention. Empty if all is
            well.
        omissions: Descriptions of anything that was skipped because of its size or a missing
            permission.
    """

    jobs: tuple[JobInfo, ...]
    queues: tuple[QueueInfo, ...]
    findings: tuple[ActivityFinding, ...]
    omissions: tuple[str, ...]


async def survey(
    reader: Reader,
    namespaces: Namespaces,
    now: datetime,
    subjects: Collection[Subject] = ("job", "queue", "lock"),
    *,
    is_exact: bool = True,
) -> Activity:
    """Reads the namespaces that search.py has found. The result is not a snapshot at one revision.
    Without `is_exact`, the messages of the queues are not counted to their end."""
    omissions = []
    if namespaces.is_partial:
        omissions.append(
            "not all keys were searched, so the jobs and queues of some namespaces may be missing; "
            "if you use namespaces, list each one by itself, as in `metastore queues --namespace "
            "PREFIX`"
        )
    prefixes = sorted(namespaces.prefixes)
    jobs = await _jobs(reader, prefixes, omissions) if "job" in subjects else []
    queues: list[QueueInfo] = []
    for namespace in prefixes if "queue" in subjects else ():
        names, has_more = await read_queue_names(reader, namespace, QUEUES_MAX - len(queues))
        queues += await read_queues(reader, namespace, sorted(names), now, is_exact=is_exact)
        if has_more:
            omissions.append("there are too many queues to read all of them")
    findings: list[ActivityFinding] = []
    for job in jobs:
        await reader.checkpoint()
        findings += judge_job(job, now)
    for queue in queues:
        await reader.checkpoint()
        findings += judge_queue(queue, now)
    if "lock" in subjects:
        findings += await _lock_findings(reader, sorted(namespaces.lock_folders), now, omissions)
    return Activity(tuple(jobs), tuple(queues), tuple(findings), tuple(dict.fromkeys(omissions)))


async def _lock_findings(
    reader: Reader, folders: list[bytes], now: datetime, omissions: list[str]
) -> list[ActivityFinding]:
    findings: list[ActivityFinding] = []
    keys_left = LOCK_KEYS_MAX
    for folder in folders:
        keys_max = min(keys_left, LOCK_KEYS_PER_FOLDER_MAX)
        locks, keys_count, has_more = await read_locks_below(reader, folder, keys_max)
        keys_left -= keys_count
        if has_more:
            omissions.append("there are too many locks to read all of them")
        for lock in locks:
            await reader.checkpoint()
            findings += judge_lock(lock, now)
    return findings


async def _jobs(reader: Reader, namespaces: list[bytes], omissions: list[str]) -> list[JobInfo]:
    jobs: list[JobInfo] = []
    every_keys_left, once_left = EVERY_KEYS_MAX, ONCE_JOBS_MAX
    for namespace in namespaces:
        periodic, has_more = await read_jobs(reader, namespace, "every", every_keys_left)
        every_keys_left -= sum(1 + bool(job.leader) + len(job.waiters) for job in periodic)
        if has_more:
            omissions.append("there are too many periodic jobs to read all of them")
        keys_max = max(ONCE_KEYS_MIN, min(once_left, ONCE_KEYS_MAX))
        single, has_more = await read_jobs(reader, namespace, "once", keys_max)
        once_left -= len(single)
        if has_more:
            omissions.append(
                "there are too many once() jobs, so only the first ones and the failed ones were "
                "read"
            )
        jobs += sorted(periodic + single, key=lambda job: (job.name, job.kind))
    return jobs
