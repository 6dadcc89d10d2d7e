"""Reads the jobs, the queues and their findings with the requests of a client."""

from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from typing import Protocol

from metastore.activity.findings import Subject
from metastore.activity.reader import Item, Page
from metastore.activity.search import Namespaces, find_namespaces
from metastore.activity.survey import Activity, survey
from metastore.client.errors import PermissionDenied, ResponseTooLarge
from metastore.client.recipes.backend import Backend
from metastore.client.results import BatchResult, KeyValue, RangeResult, decode_only
from metastore.transport.protocol.operations import Operation, Range

BATCH_OPERATIONS = 500


class Requests(Protocol):
    """The one call that this package needs. The Backend of a client has it."""

    async def perform(self, operations: Sequence[Operation]) -> list[BatchResult]: ...


class RequestReader:
    """Implements Reader of activity/reader.py."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    async def read(self, ranges: Sequence[Range]) -> list[Page]:
        return list(map(page_of, await self.perform_all(ranges)))

    async def checkpoint(self) -> None:
        pass

    async def perform_all(self, operations: Sequence[Operation]) -> list[BatchResult]:
        """Sends the reads in requests whose results fit into a message."""
        results: list[BatchResult] = []
        count = BATCH_OPERATIONS
        while part := operations[len(results) : len(results) + count]:
            try:
                results += await self._requests.perform(part)
            except ResponseTooLarge:
                if len(part) == 1:
                    raise
                count = max(1, len(part) // 8)
        return results


def page_of(result: BatchResult) -> Page:
    found = decode_only([result], RangeResult)
    return Page(list(map(item_of, found.items)), found.more, found.count)


def item_of(found: KeyValue) -> Item:
    return Item(
        found.key,
        found.value,
        found.create_revision,
        found.mod_revision,
        found.version,
        found.lease,
    )


async def read_activity(
    requests: Requests,
    prefix: bytes = b"",
    subjects: Collection[Subject] = ("job", "queue", "lock"),
    now: datetime | None = None,
) -> Activity:
    """Returns the jobs and the queues of the namespace `prefix`, and of the namespaces within it.

    Raises PermissionDenied if the caller may not read the jobs or the queues of `prefix` itself.
    """
    reader = RequestReader(requests)
    namespaces = await readable_namespaces(reader, prefix)
    return await survey(reader, namespaces, now or datetime.now(UTC), subjects)


async def readable_namespaces(reader: RequestReader, prefix: bytes) -> Namespaces:
    try:
        return await find_namespaces(reader, prefix)
    except PermissionDenied:
        # The caller may still be allowed to read this prefix's jobs and queues.
        return Namespaces(frozenset({prefix}), is_partial=True)


async def activity_of(backend: Backend) -> Activity:
    """Returns the activity of a client's namespace, judged by the clock of this client."""
    now = datetime.fromtimestamp(backend.renewer.environment.wall_time(), UTC)
    return await read_activity(backend, backend.namespace.prefix, now=now)
