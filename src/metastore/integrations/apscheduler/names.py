"""How processes recognize each other's jobs. The results are stored, so they must not change."""

import base64
import hashlib
import json
import re
from functools import lru_cache, partial
from typing import Any, NamedTuple

from apscheduler.job import Job
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.util import get_callable_name

from metastore.client.runs.function import origin_of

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


class Fingerprint(NamedTuple):
    """The identity of a one-off job beyond its name, which has neither the arguments nor the
    fraction of the second."""

    origin: str  # not part of the digest, because processes can differ in the name of a module
    digest: str


def call_of(job: Job) -> "partial[Any]":
    """Returns the innermost function with all its arguments."""
    call = partial(job.func, *job.args, **job.kwargs)
    while isinstance(inner := call.func, partial):
        call = partial(inner.func, *inner.args, *call.args, **(inner.keywords | call.keywords))
    return call


def fingerprint_of(job: Job) -> Fingerprint:
    time = job.next_run_time.timestamp()
    if has_id(job):
        return Fingerprint("", _hashed(json.dumps([job.id, time])))
    call = call_of(job)
    arguments = [_json_or_none(one) for one in call.args]
    keywords = {name: _json_or_none(one) for name, one in call.keywords.items()}
    parts = [job.name, get_callable_name(call.func), time, arguments, keywords]
    return Fingerprint(origin_of(call.func), _hashed(json.dumps(parts, sort_keys=True)))


def has_plain_arguments(job: Job) -> bool:
    """Returns whether the fingerprint covers all arguments."""
    call = call_of(job)
    return all(_json_or_none(one) for one in (*call.args, *call.keywords.values()))


def _json_or_none(argument: Any) -> str | None:
    try:
        return json.dumps(argument, sort_keys=True)
    except (TypeError, ValueError, RecursionError):
        return None
