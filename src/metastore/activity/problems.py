"""The names of the rules about jobs, queues and locks, and the phrases that their texts share."""

from typing import Literal, TypeAlias

from metastore.activity.reports import FailureStreak

NAME_BYTES_MAX = 500  # longer names are truncated in the text of a finding

Rule: TypeAlias = Literal[
    "job_failing",
    "job_hanging",
    "job_name_conflict",
    "job_overdue",
    "job_without_process",
    "job_without_result",
    "job_waiting_for_clock",
    "queue_dead_letters",
    "queue_backlog",
    "queue_hanging",
    "queue_failing",
    "lock_hanging",
    "leader_failing",
    "scheduler_waiting_for_clock",
]


def last_failure(streak: FailureStreak) -> str:
    return f"on {streak.host}:{streak.pid}" + (f" ({streak.error})" if streak.error else "")


def shown(name: bytes) -> str:
    return name[:NAME_BYTES_MAX].decode(errors="backslashreplace")
