"""How processes recognize each other's jobs. The results are stored, so they must not change."""

import base64
import dataclasses
import hashlib
import json
import re
import weakref
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from pathlib import PurePath
from typing import Any, NamedTuple
from uuid import UUID

from apscheduler.job import Job
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.util import get_callable_name

from metastore.client.runs.function import origin_of

_RANDOM_ID = re.compile("[0-9a-f]{32}")  # matches the IDs that APScheduler generates
FIRST, ARGUMENTS = " #first ", " #arguments "
_SUFFIXES: dict[int, tuple[str, weakref.ref[Job]]] = {}  # by identity, as a job is not hashable


def has_id(job: Job) -> bool:
    return not _RANDOM_ID.fullmatch(job.id)


def is_one_off(job: Job) -> bool:
    return isinstance(job.trigger, DateTrigger)


def name_of(job: Job) -> str:
    """Returns the name under which the last run is stored."""
    suffix = "" if is_one_off(job) else suffix_of(job)  # a one-off job has its fingerprint
    return str(job.id) if has_id(job) else f"{job.name} {job.trigger}{suffix}"


def suffix_of(job: Job) -> str:
    """Returns the part of a name that stands for the comparable arguments of a recurring job. The
    first call fixes it, because a job must not become another one by changing its arguments."""
    if (key := id(job)) not in _SUFFIXES:
        is_needed = not has_id(job) and any(comparable(job))
        suffix = ARGUMENTS + _hashed(json.dumps(_arguments_of(job))) if is_needed else ""
        _SUFFIXES[key] = suffix, weakref.ref(job, partial(_SUFFIXES.pop, key))
    return _SUFFIXES[key][0]


def first_run_of(job: Job) -> str:
    """Returns the name of the time that is planned for the first run."""
    # The text of a cron trigger lacks its time zone.
    zone = f" {job.trigger.timezone}" if isinstance(job.trigger, CronTrigger) else ""
    return f"{name_of(job)}{FIRST}{job.trigger}{zone}"


def _hashed(text: str) -> str:
    """Returns 11 characters, so that one value can list many jobs."""
    hashed = hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8)
    return base64.b64encode(hashed.digest()).decode().rstrip("=")


digest = lru_cache(maxsize=1 << 14)(_hashed)  # each round of the scheduler needs it for all names


class Fingerprint(NamedTuple):
    """The identity of a one-off job beyond its name, which has neither the arguments nor the
    fraction of the second."""

    origin: str  # not part of the digest, because processes can differ in the name of a module
    digest: str


def call_of(job: Job) -> partial[Any]:
    """Returns the innermost function with all its arguments."""
    call = partial(job.func, *job.args, **job.kwargs)
    while isinstance(inner := call.func, partial):
        call = partial(inner.func, *inner.args, *call.args, **(inner.keywords | call.keywords))
    return call


def fingerprint_of(job: Job) -> Fingerprint:
    at = job.next_run_time.timestamp()
    if has_id(job):
        return Fingerprint("", _hashed(json.dumps([job.id, at])))
    call = call_of(job)
    parts = [job.name, get_callable_name(call.func), at, *_arguments_of(job)]
    return Fingerprint(origin_of(call.func), _hashed(json.dumps(parts, sort_keys=True)))


def comparable(job: Job) -> list[bool]:
    """Returns for each argument whether processes can compare it."""
    arguments, keywords = _arguments_of(job)
    return [one is not None for one in (*arguments, *keywords.values())]


def _arguments_of(job: Job) -> tuple[list[str | None], dict[str, str | None]]:
    call = call_of(job)
    keywords = {name: _json_or_none(call.keywords[name]) for name in sorted(call.keywords)}
    return [_json_or_none(one) for one in call.args], keywords


def _json_or_none(argument: Any) -> str | None:
    try:
        return json.dumps(argument, sort_keys=True, default=_to_plain)
    except TypeError, ValueError, RecursionError:
        return None


def _to_plain(value: Any) -> object:
    """Converts immutable values. A mutable object is often the state or the settings of its own
    process, and comparing it would run a common job in each process."""
    kind: Any = type(value)
    if isinstance(value, UUID | date | time | timedelta | Decimal | PurePath):
        return str(value)
    if isinstance(value, Enum):
        return [kind.__name__, value.name or value.value]  # a flag can lack a name
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        names = [one.name for one in dataclasses.fields(kind) if one.compare]
        return [kind.__name__, {name: getattr(value, name, None) for name in names}]
    if hasattr(kind, "__pydantic_fields__") and getattr(kind, "model_config", {}).get("frozen"):
        # Not `dict(value)`, which also has the cached properties that this process has read.
        fields = {name: vars(value).get(name) for name in kind.__pydantic_fields__}
        return [kind.__name__, fields, value.__pydantic_extra__]
    raise TypeError("the value is not comparable")
