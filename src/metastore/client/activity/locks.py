"""Reads a cluster's locks and leases, for `metastore locks` and the dashboard.

Every holder and waiter has a leased key, so listing the keys of all leases finds them without
scanning the store. A listing takes several reads and is not a snapshot at one revision. Times come
from the clock of the process that wrote them.
"""

import math
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from metastore.activity.locks import PREFIX_OF_KIND, LockInfo, is_report, locks_among
from metastore.activity.participants import label_or_none, name_or_none
from metastore.activity.queues import CONSUMER_ROLE
from metastore.activity.reader import Reader, first_keys
from metastore.client import ops
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.arguments import prefix_range
from metastore.client.errors import PermissionDenied, ResponseTooLarge
from metastore.client.process.coroutine_runner import run
from metastore.client.recipes.backend import HasBackend
from metastore.client.results import LeaseList, TimeToLive, decode_only
from metastore.transport.protocol import schema

PAGE_KEYS = 1000
NAMESPACE_DEPTH_MAX = 8
LEASE_LISTINGS_MAX = 3
# The usual ends of a namespace, and the others, such as in "shop-". Each kind has its own limit, so
# that the dashes of a UUID do not hide the slash after it.
_SEPARATORS = re.compile(rb"[/:](?=.)"), re.compile(rb"[^/:A-Za-z0-9](?=.)")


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
    """Returns the locks, semaphores, elections, barriers and rate limits that are in use, by name.

    The prefix applies to the namespace of a lock joined with its name. Without a prefix, the call
    needs the permission to read all keys, and raises PermissionDenied otherwise.
    """
    return run(LockListing(client._make_backend(), prefix).locks())


class LockListing:
    """Reads what has a name with `prefix`. Later calls reuse the leases and the keys.

    A search of the keys ends after about `searched_keys_max` keys, and then sets `is_partial`. A
    `search_reader` limits the listing to the keys that it returns, even without a prefix."""

    def __init__(
        self,
        requests: Requests,
        prefix: bytes = b"",
        *,
        searched_keys_max: float = math.inf,
        search_reader: Reader | None = None,
    ) -> None:
        self._reader = RequestReader(requests)
        self._search_reader = search_reader or self._reader
        self._is_search = bool(prefix or search_reader)
        self._prefix = prefix
        self._keys_left = searched_keys_max
        self._leases: list[LeaseInfo] | None = None
        self._keys_of: Mapping[int, Sequence[bytes]] = {}  # lease ID -> attached keys
        self.is_partial = False

    async def locks(self) -> list[LockInfo]:
        # A key with a TTL gets a new lease at each write, so the lease of a report can be gone.
        await self.leases()
        keys = dict.fromkeys(
            key
            for lease, keys in self._keys_of.items()
            for key in keys
            if is_report(key) or (name_or_none(key, lease) and not _is_of_job_or_queue(key))
        )
        pages = await self._reader.read([schema.range_(key) for key in keys])
        return locks_among([item for page in pages for item in page.items])

    async def leases(self) -> list[LeaseInfo]:
        """Returns all leases. After a search, returns those that have keys that it has found, and
        only these keys."""
        if self._leases is None:
            if self._is_search:
                self._keys_of = await self._search()
                self._leases = await self._read_leases(sorted(self._keys_of))
            else:
                self._leases = await self._all_leases()
                self._keys_of = {one.lease: one.keys for one in self._leases}
        return self._leases

    async def _all_leases(self) -> list[LeaseInfo]:
        """Looks for new leases if one has ended meanwhile, because its key may have moved."""
        found: dict[int, LeaseInfo] = {}
        for _ in range(LEASE_LISTINGS_MAX):
            listed = decode_only(await self._reader.perform_all([ops.leases()]), LeaseList)
            ids = [lease for lease in listed.leases if lease not in found]
            found |= {one.lease: one for one in await self._read_leases(ids)}
            if all(lease in found for lease in ids):
                break
        return list(found.values())

    async def _read_leases(self, ids: Sequence[int]) -> list[LeaseInfo]:
        reads = [ops.lease_time_to_live(lease, keys=not self._is_search) for lease in ids]
        try:
            results = await self._reader.perform_all(reads)
        except ResponseTooLarge:
            raise ResponseTooLarge("a lease has too many keys to list; specify a prefix") from None
        return [
            _lease_info(lease, found, self._keys_of.get(lease, found.keys))
            for lease, result in zip(ids, results, strict=True)
            if (found := decode_only([result], TimeToLive))
        ]

    async def _search(self) -> dict[int, list[bytes]]:
        """Returns the keys that belong to the prefix, by their lease. Raises PermissionDenied only
        if the caller may read none of the ranges that can contain them."""
        leases: dict[bytes, int] = {}  # key -> lease ID
        prefixes, refusals = key_prefixes(self._prefix), []
        for prefix in prefixes:
            try:
                leases |= await self._leased_keys(prefix)
            except PermissionDenied as error:
                try:  # a token for one lock covers only the folder with its name
                    leases |= await self._leased_keys(prefix + b"/")
                except PermissionDenied:
                    refusals.append(error)
        if len(refusals) == len(prefixes):
            raise refusals[0]
        keys_of = defaultdict(list)
        for key, lease in sorted(leases.items()):
            keys_of[lease].append(key)
        return keys_of

    async def _leased_keys(self, prefix: bytes) -> dict[bytes, int]:
        leases: dict[bytes, int] = {}
        start, end = prefix_range(prefix)
        while self._keys_left > 0:
            keys = first_keys(start, end, PAGE_KEYS, keys_only=True)
            (page,) = await self._search_reader.read([keys])
            leases |= {item.key: item.lease for item in page.items if item.lease}
            self._keys_left -= len(page.items)
            if not page.more:
                return leases
            start = page.items[-1].key + b"\0"
        self.is_partial = True
        return leases


def key_prefixes(prefix: bytes) -> list[bytes]:
    """Returns the prefixes of the keys of all locks whose namespace and name start with `prefix`.

    The namespace can end at any separator in `prefix`. The last result covers the longer
    namespaces and the locks of etcd clients."""
    ends = [0]
    for pattern in _SEPARATORS:
        ends += (found.end() for found in islice(pattern.finditer(prefix), NAMESPACE_DEPTH_MAX))
    reserved = PREFIX_OF_KIND.values()
    return [*(prefix[:end] + one + prefix[end:] for end in ends for one in reserved), prefix]


def _lease_info(lease: int, found: TimeToLive, keys: Sequence[bytes]) -> LeaseInfo:
    label = next(filter(None, (label_or_none(key) for key in keys)), None)
    host, pid = (label.host, label.pid) if label else (None, None)
    return LeaseInfo(lease, found.ttl_s, found.granted_ttl_s, tuple(keys), host, pid)


def _is_of_job_or_queue(key: bytes) -> bool:
    label = label_or_none(key)
    return label is not None and label.role in ("job", CONSUMER_ROLE)
