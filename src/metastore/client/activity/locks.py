"""Reads the locks and the leases of a cluster, for `metastore locks` and the dashboard.

Each holder and each waiter has a key under a lease, so the keys of all leases lead to them without
a scan of the store. The results consist of several reads, and are no snapshot of one revision.
Times are those of the clock of the process that has written them.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from metastore.activity.entries import (
    Participant,
    entries_by_name,
    label_or_none,
    name_or_none,
    participant_of,
)
from metastore.activity.queues import CONSUMER_ROLE
from metastore.activity.reader import Item, first_keys
from metastore.client import ops
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.arguments import prefix_range
from metastore.client.coroutine_runner import run
from metastore.client.errors import ResponseTooLarge
from metastore.client.recipes.backend import HasBackend
from metastore.client.results import LeaseList, TimeToLive, decode_only
from metastore.transport.protocol import schema

PAGE_KEYS = 1000


@dataclass(frozen=True, slots=True)
class LockInfo:
    """`kind` is "lock", "semaphore", "election" or "barrier", or "etcd" if all participants are
    clients of etcd. The waiters are in the order of the queue."""

    name: bytes
    kind: str
    holders: tuple[Participant, ...]
    waiters: tuple[Participant, ...]


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """`ttl_s` is the remaining time. The process is known if it has a lock or a job under this
    lease."""

    lease: int
    ttl_s: int
    granted_ttl_s: int
    keys: tuple[bytes, ...]
    host: str | None
    pid: int | None


def read_locks(client: HasBackend, prefix: bytes = b"") -> list[LockInfo]:
    """Returns the locks, semaphores, elections and barriers that have a participant, by name.

    With a prefix, reads all keys that start with it. Without one, needs the permission to read all
    keys, and raises PermissionDenied otherwise. The prefix is not relative to a namespace.
    """
    return run(LockListing(client._make_backend(), prefix).locks())


class LockListing:
    """Reads what has a name with `prefix`. The leases and the keys are read at most once.

    A search of the keys ends after about `searched_keys_max` keys, and then sets `is_partial`."""

    def __init__(
        self, requests: Requests, prefix: bytes = b"", *, searched_keys_max: float = math.inf
    ) -> None:
        self._reader = RequestReader(requests)
        self._prefix = prefix
        self._searched_keys_max = searched_keys_max
        self._leases: list[LeaseInfo] | None = None
        self.is_partial = False

    async def locks(self) -> list[LockInfo]:
        keys = [
            key
            for lease in await self.leases()
            for key in lease.keys
            if name_or_none(key, lease.lease) and not _is_of_job_or_queue(key)
        ]
        pages = await self._reader.read([schema.range_(key) for key in keys])
        found = entries_by_name(item for page in pages for item in page.items)
        return [_lock_info(name, entries) for name, entries in sorted(found.items())]

    async def leases(self) -> list[LeaseInfo]:
        """Returns all leases. With a prefix, returns those that have such keys, and only these
        keys."""
        if self._leases is None:
            if self._prefix:
                keys_of = await self._search()
                ids = sorted(keys_of)
            else:
                keys_of = {}
                listed = decode_only(await self._reader.perform_all([ops.leases()]), LeaseList)
                ids = list(listed.leases)
            reads = [ops.lease_time_to_live(lease, keys=not self._prefix) for lease in ids]
            try:
                results = await self._reader.perform_all(reads)
            except ResponseTooLarge:
                raise ResponseTooLarge("a lease has too many keys to list; give a prefix") from None
            self._leases = [
                _lease_info(lease, found, keys_of.get(lease, found.keys))
                for lease, result in zip(ids, results, strict=True)
                if (found := decode_only([result], TimeToLive))
            ]
        return self._leases

    async def _search(self) -> dict[int, list[bytes]]:
        """Returns the keys with the prefix by their lease."""
        keys_of = defaultdict(list)
        (start, end), count = prefix_range(self._prefix), 0
        while count < self._searched_keys_max:
            (page,) = await self._reader.read([first_keys(start, end, PAGE_KEYS, keys_only=True)])
            for item in page.items:
                if item.lease:
                    keys_of[item.lease].append(item.key)
            if not page.more:
                return keys_of
            start, count = page.items[-1].key + b"\0", count + len(page.items)
        self.is_partial = True
        return keys_of


def _lease_info(lease: int, found: TimeToLive, keys: Sequence[bytes]) -> LeaseInfo:
    label = next(filter(None, (label_or_none(key) for key in keys)), None)
    host, pid = (label.host, label.pid) if label else (None, None)
    return LeaseInfo(lease, found.ttl_s, found.granted_ttl_s, tuple(keys), host, pid)


def _is_of_job_or_queue(key: bytes) -> bool:
    label = label_or_none(key)
    return label is not None and label.role in ("job", CONSUMER_ROLE)


def _lock_info(name: bytes, entries: Sequence[Item]) -> LockInfo:
    label = next(filter(None, (label_or_none(item.key) for item in entries)), None)
    kind, places = ("etcd", 1) if label is None else (label.role, label.places)
    if kind == "barrier":
        name, places = name.removesuffix(b"/#parties"), 0
    participants = tuple(map(participant_of, entries))
    return LockInfo(name, kind, participants[:places], participants[places:])
