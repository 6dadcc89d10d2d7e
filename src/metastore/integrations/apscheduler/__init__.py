"""A job store for APScheduler 3, with which each job runs in only one of many processes.

job_store   the job store, which shows its scheduler only the runs that this process may start
names       how processes recognize each other's jobs
assignment  which process runs a job
history     the runs that have started, in any process
one_offs    whether a one-off job repeats one that has run
"""

try:
    import apscheduler.job  # noqa: F401
except ModuleNotFoundError as error:
    raise ImportError("this module requires APScheduler 3: pip install 'apscheduler<4'") from error

from metastore.integrations.apscheduler.job_store import LeaderJobStore

__all__ = ["LeaderJobStore"]
