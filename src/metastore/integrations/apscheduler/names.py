"""How processes recognize each other's jobs. The results are stored, so they must not change."""

import base64
import hashlib
import json
import re
from functools import lru_cache
from typing import Any

from apscheduler.job import Job
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.util import get_callable_name

_RANDOM_ID = re.compile("[0-9a-f]{32}")  # matches the IDs that APScheduler generates
FIRST = " #first "


def has_id(job: Job) -> bool:
    return not _RANDOM_ID.fullmatch(job.id)


def is_one_off(job: Job) -> bool:
    return isinstance(job.trigger, DateTrigger)


def name_of(job: Job) -> str:
    """Returns the name under which the last run is stored."""
    return str(job.id) if has_id(job) else f"{job.name} {job.trigger}"


def first_run_of(job: Job) -> str:
    """Returns the name of the time that is planned for the first run."""
    # The text of a cron trigger lacks its time zone.
    zone = f" {job.trigger.timezone}" if isinstance(job.trigger, CronTrigger) else ""
    return f"{name_of(job)}{FIRST}{job.trigger}{zone}"


@lru_cache(maxsize=1 << 14)  # each round of the scheduler needs the digests of all names
def digest(text: str) -> str:
    """Returns 11 characters, so that one value can list many jobs."""
    return _hashed(text)


def _hashed(text: str) -> str:
    hashed = hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8)
    return base64.b64encode(hashed.digest()).decode().rstrip("=")


def fingerprint_of(job: Job) -> str:
    """Returns a digest that equal one-off jobs share. Their name has neither their arguments nor
    the fraction of the second."""
    time = job.next_run_time.timestamp()
    if has_id(job):
        return _hashed(json.dumps([job.id, time]))
    # The module is left out, because it differs between a script and its import.
    function = get_callable_name(job.func)
    arguments = [_json_or_none(one) for one in job.args]
    keywords = {name: _json_or_none(one) for name, one in job.kwargs.items()}
    return _hashed(json.dumps([job.name, function, time, arguments, keywords], sort_keys=True))


def has_plain_arguments(job: Job) -> bool:
    """Returns whether the fingerprint covers all arguments."""
    return all(_json_or_none(one) for one in (*job.args, *job.kwargs.values()))


def _json_or_none(argument: Any) -> str | None:
    try:
        return json.dumps(argument, sort_keys=True)
    except (TypeError, ValueError, RecursionError):
        return None
