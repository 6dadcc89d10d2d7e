"""The jobs, queues, locks and leases of applications, prepared for the page.

client/activity/ reads them; this module selects the rows and converts them to JSON values. Each
list becomes its `count` and its first `rows`. Times become ages in seconds, so the browser's clock
does not have to be accurate.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import is_dataclass
from datetime import UTC, datetime
from typing import Any

from metastore.activity.findings import judge_lock, stuck_group_note, with_command
from metastore.activity.job_listing import FOLDER_OF, JobInfo, with_recent_runs
from metastore.activity.messages import AttemptInfo, shown_fields
from metastore.activity.names import encode_name
from metastore.activity.queue_listing import QueueInfo, prefix_of_queue, with_messages
from metastore.activity.reader import Reader
from metastore.activity.search import Namespaces, find_namespaces
from metastore.activity.survey import survey
from metastore.base import clock
from metastore.client.activity.locks import LockListing, key_prefixes
from metastore.client.activity.queue_lookup import Cursor, QueueLookup
from metastore.client.activity.reading import RequestReader
from metastore.dashboard.contents import UserCalls, range_of, to_base64
from metastore.dashboard.permitted import PermittedReader, covers, parts_within
from metastore.transport.protocol.auth_ops import Need
from metastore.transport.protocol.operations import prefix_end

ROWS_MAX = 50  # maximum number of rows in a top-level list
INNER_ROWS_MAX = 20  # maximum length of a list within a row, such as a lock's waiters
# The maximum number of reads for one page of messages. Finding ready messages can require skipping
# many taken ones.
PAGE_READS_MAX = 50
SEARCHED_KEYS_MAX = 50_000  # maximum number of keys scanned to find the leases used under a prefix
SHOWN_BYTES_MAX = 2000  # names and values are truncated to this size
TRACEBACK_CHARACTERS_MAX = 20_000
SEARCH_KEPT_FACTOR = 50  # a search result is cached for the search's duration times this factor
SEARCH_KEPT_S_MAX = 60.0
SEARCHES_KEPT_MAX = 100


class NamespaceSearches:
    """Caches namespace searches, which read many keys in a large store."""

    def __init__(self) -> None:
        # Each value is a search result and its expiry time.
        self._found: dict[tuple[str, str, bytes], tuple[Namespaces, float]] = {}

    async def find(self, calls: UserCalls, reader: Reader, prefix: bytes) -> Namespaces:
        began = clock.now()
        self._found = {key: one for key, one in self._found.items() if one[1] > began}
        # The result depends on the permissions, so users do not share it.
        key = calls.caller.token, calls.caller.certificate_name, prefix
        if key in self._found:
            return self._found[key][0]
        namespaces = await find_namespaces(reader, prefix)
        kept_s = min(SEARCH_KEPT_S_MAX, SEARCH_KEPT_FACTOR * (clock.now() - began))
        if len(self._found) < SEARCHES_KEPT_MAX:
            self._found[key] = namespaces, clock.now() + kept_s
        return namespaces


async def read_jobs(
    calls: UserCalls,
    searches: NamespaceSearches,
    prefix: bytes,
    page: int,
    opened: bytes,
    command: str,
) -> dict[str, Any]:
    """Returns the findings of a namespace, and one page of its jobs and queues. The row whose `key`
    is `opened` is on every page, and also has its failures. Whatever the user may not read is left
    out, and `is_restricted` says so."""
    reader: Reader = RequestReader(calls)
    readable = await calls.permitted_parts(Need.READ, prefix)
    is_restricted = readable != [range_of(prefix)]
    if is_restricted and readable:  # if nothing is readable, the node refuses the first read
        reader = PermittedReader(reader, readable)
    activity = await survey(reader, await searches.find(calls, reader, prefix), datetime.now(UTC))
    # A row does not move when its state changes, because a click would then hit another job.
    ordered = sorted(activity.jobs, key=lambda job: job.kind == "once")
    jobs = await with_recent_runs(reader, _page_of(ordered, page, opened), has_failures=False)
    jobs = [(await with_recent_runs(reader, [j]))[0] if _key_of(j) == opened else j for j in jobs]
    queues = [
        await with_messages(reader, queue, INNER_ROWS_MAX) if _key_of(queue) == opened else queue
        for queue in _page_of(activity.queues, page, opened)
    ]
    # If `every` and `once` share a name, the findings lead to the periodic job.
    keys = {("job", job.namespace, job.name): _key_of(job) for job in reversed(ordered)}
    keys |= {("queue", one.namespace, one.name): _key_of(one) for one in activity.queues}
    # A lock has no row in this view.
    found = [(keys.get((f.subject, f.namespace, f.name), b""), f) for f in activity.findings]
    rules: dict[bytes, list[str]] = {}
    for key, finding in found:
        rules.setdefault(key, []).append(finding.rule)
    notes = [(one, stuck_group_note(one, datetime.now(UTC))) for one in activity.queues]
    stuck = [(_key_of(queue), note) for queue, note in notes if note]
    may_write_all = await calls.may_write(*range_of(prefix))

    async def row_of(info: JobInfo | QueueInfo) -> dict[str, Any]:
        key = _key_of(info)
        end = prefix_end(key) if isinstance(info, QueueInfo) else b""
        # The page has only the beginning of a longer name, which can be the name of another row.
        may_write = len(key) <= SHOWN_BYTES_MAX and (
            may_write_all or await calls.may_write(key, end)
        )
        more = {"key": _to_json(key), "rules": rules.get(key, []), "may_write": may_write}
        return dict(_to_json(info) | more)

    async def list_of[Row: (JobInfo, QueueInfo)](
        shown: Sequence[Row], count: int, subject: str
    ) -> dict[str, Any]:
        affected = {key for key, finding in found if finding.subject == subject}
        rows = await asyncio.gather(*map(row_of, shown))
        return {"count": count, "problem_count": len(affected), "rows": rows}

    return {
        "jobs": await list_of(jobs, len(activity.jobs), "job"),
        "queues": await list_of(queues, len(activity.queues), "queue"),
        "locks": {"problem_count": sum(one.subject == "lock" for one in activity.findings)},
        "has_next_page": max(len(activity.jobs), len(activity.queues)) > (page + 1) * ROWS_MAX,
        "findings": {
            "count": len(found) + len(stuck),
            "rows": [
                _to_json(with_command(one, command)) | {"key": _to_json(key)}
                for key, one in (found + stuck)[:ROWS_MAX]
            ],
        },
        "stuck_count": len(stuck),
        "omissions": activity.omissions,
        "is_restricted": is_restricted,
    }


def _page_of[Row: (JobInfo, QueueInfo)](rows: Sequence[Row], page: int, opened: bytes) -> list[Row]:
    return [row for at, row in enumerate(rows) if at // ROWS_MAX == page or _key_of(row) == opened]


def _key_of(info: JobInfo | QueueInfo) -> bytes:
    if isinstance(info, QueueInfo):
        return prefix_of_queue(info)
    return encode_name(info.namespace) + FOLDER_OF[info.kind] + encode_name(info.name)


async def read_message(
    calls: UserCalls, prefix: bytes, message_id: str, group: bytes, *, has_headers: bool
) -> dict[str, Any]:
    """Returns a message of the queue with this prefix, with its whole body, or None. With a
    `group`, that is the message `GroupInfo.first_id`. The values of headers can hold secrets, so
    they are sent only with `has_headers`."""
    lookup = QueueLookup(calls, prefix)
    if group:
        message = next(iter(await lookup.first_of(group)), None)
    else:
        message = await lookup.message(message_id)
    if message is None:
        return {"message": None}
    # Convert the failures separately, because `_to_json` truncates nested lists to INNER_ROWS_MAX.
    more = {"body": to_base64(message.body), "failures": _to_json(message.failures)}
    if has_headers:
        more["headers"] = list(message.headers.items())
    return {"message": _to_json(message) | more}


async def read_messages(calls: UserCalls, prefix: bytes, start: Cursor) -> dict[str, Any]:
    """Returns one page of messages. `next` is the start of the next page, or None."""
    lookup = QueueLookup(calls, prefix)
    rows: list[dict[str, Any]] = []
    for _ in range(PAGE_READS_MAX):
        messages, cursor = await lookup.page(start, INNER_ROWS_MAX - len(rows))
        rows += (
            _to_json(message) | {"is_truncated": message.size_bytes > SHOWN_BYTES_MAX}
            for message in messages
        )
        if cursor is None:
            return {"rows": rows, "next": None}
        start = cursor
        if len(rows) == INNER_ROWS_MAX:
            break
    return {"rows": rows, "next": to_base64(start.start)}


async def read_locks(calls: UserCalls, prefix: bytes) -> dict[str, Any]:
    """Returns the locks, elections and leases with a prefix. The busiest ones come first. Whatever
    the user may not read is left out, and `is_restricted` says so."""
    readable = await calls.permitted_parts(Need.READ, b"")
    wanted = list(map(range_of, key_prefixes(prefix)))
    is_restricted = not all(covers(readable, keys) for keys in wanted)
    reader = None  # if nothing is readable, the node refuses the reads
    if is_restricted and any(parts_within(keys, readable) for keys in wanted):
        reader = PermittedReader(RequestReader(calls), readable)
    listing = LockListing(calls, prefix, searched_keys_max=SEARCHED_KEYS_MAX, search_reader=reader)
    locks = sorted(await listing.locks(), key=lambda lock: -len(lock.waiters))
    leases = sorted(
        await listing.leases(), key=lambda lease: (lease.host is None, -len(lease.keys))
    )
    now = datetime.now(UTC)
    return {
        "findings": _to_json([finding for lock in locks for finding in judge_lock(lock, now)]),
        "locks": _to_json([lock for lock in locks if lock.kind != "election"]),
        "leaders": _to_json([lock for lock in locks if lock.kind == "election"]),
        "leases": _to_json(leases),
        "searched_keys": SEARCHED_KEYS_MAX if listing.is_partial else None,
        "is_restricted": is_restricted,
        "readable": list(map(to_base64, await calls.readable_prefixes())) if reader else [],
    }


def _to_json(value: Any, name: str = "") -> Any:
    """Returns a record, or its field with this name, in a form that JSON can encode."""
    if is_dataclass(value):
        return {field: _to_json(one, field) for field, one in shown_fields(value).items()}
    if isinstance(value, list | tuple):
        if value and isinstance(value[0], AttemptInfo):
            value = value[::-1]  # newest first, like a job's runs
        rows = value[: INNER_ROWS_MAX if name else ROWS_MAX]
        return {"count": len(value), "rows": list(map(_to_json, rows))}
    if isinstance(value, str) and name in ("namespace", "name", "group"):
        # Send names losslessly as Base64, because the browser uses them in later requests.
        value = encode_name(value)
    if isinstance(value, bytes):
        return to_base64(value[:SHOWN_BYTES_MAX])
    if isinstance(value, str):
        part = value[-TRACEBACK_CHARACTERS_MAX:] if name == "traceback" else value[:SHOWN_BYTES_MAX]
        # Strings decoded from JSON can contain lone surrogates.
        return part.encode(errors="replace").decode()
    if isinstance(value, datetime):
        return (datetime.now(UTC) - value).total_seconds()
    return f"{value:x}" if name == "lease" else value
