"""The store's contents for the page: lists a folder, and reads or changes a key.

Keys and values are base64-encoded. IDs and revisions are strings, because JavaScript rounds
integers above 2^53.
"""

import asyncio
from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from metastore.activity.reader import Item, Reader, first_keys
from metastore.client import errors, ops
from metastore.client.activity.reading import RequestReader
from metastore.client.comparisons import mod_revision
from metastore.client.results import (
    BatchResult,
    KeyValue,
    RangeResult,
    TxnResult,
    decode_only,
    decode_result,
)
from metastore.dashboard.permitted import KeyRange, PermittedReader, covers, parts_within
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    ROOT,
    Need,
    Permission,
    PermissionCheck,
    RoleGet,
    UserGet,
)
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    LeaseTimeToLive,
    Operation,
    Returning,
    prefix_end,
)
from metastore.transport.protocol.results import Ok

LEADER_S = 2.0  # wait this long for the leader before showing the local node's data
# Every user may ask for a lease with its keys, and the lease 0 never exists.
ANY_USER = LeaseTimeToLive(0, True)

FOLDER_ROWS = 100
FOLDER_BYTES_MAX = 1 << 20  # a listing stops reading once its keys add up to this size
# The number of keys to read at the start of a listing and after each subfolder. It is small because
# the next keys often share a subfolder, which yields only one row.
FIRST_READ_KEYS = 4


class UserCalls:
    """The reads and writes of one request, with the permissions of its user.

    The methods raise ApiError, or the errors that client/activity/ handles."""

    def __init__(
        self, node_client: NodeClient, caller: Caller, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> None:
        self._node_client = node_client
        self.caller = caller
        self._level = level
        self.is_current = True  # False if reads may be stale because the leader was not reached
        self._all_grants: list[tuple[int, bytes, bytes]] | None = None

    async def allow_local_reads(self) -> None:
        """Checks that the caller is a user, and lets the local node serve the reads unless it is
        behind the leader. A page needs many reads, even while there is no leader."""
        newest = None
        try:
            async with asyncio.timeout(LEADER_S):
                newest = (
                    await self._node_client.execute(self.caller, ANY_USER, timeout_s=LEADER_S)
                ).revision
        except TimeoutError:
            pass
        except ApiError as error:
            if error.code != Status.UNAVAILABLE:
                raise
        own = (
            await self._node_client.execute(self.caller, ANY_USER, level=ReadLevel.LOCAL)
        ).revision
        self.is_current = newest is not None
        if newest is None or own >= newest:
            self._level = ReadLevel.LOCAL

    async def perform(self, operations: Sequence[Operation]) -> list[BatchResult]:
        level = self._level
        try:
            results = await self._node_client.execute_all(self.caller, operations, level=level)
        except ResultTooLarge as error:
            raise errors.ResponseTooLarge(error.message) from None
        except ApiError as error:
            if error.code == Status.PERMISSION_DENIED:
                raise errors.PermissionDenied(error.message) from None
            if error.reason is Reason.COMPACTED:
                raise errors.Compacted(error.message, 0) from None
            raise
        return list(map(decode_result, operations, results, strict=False))

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        options.pop("level", None)
        return decode_only(await self.perform([ops.range(key, range_end, **options)]), RangeResult)

    async def may_write(self, key: bytes, range_end: bytes = b"") -> bool:
        return await self._may(Need.WRITE, key, range_end)

    async def permitted_parts(
        self, need: Need, prefix: bytes, *, has_single_keys: bool = False
    ) -> list[KeyRange]:
        """Returns the ranges with this prefix that the user may read, or write. By default, a
        permission for a single key is left out, because it is only a fragment of a job or a queue.
        """
        whole = range_of(prefix)
        if await self._may(need, *whole):
            return [whole]
        grants = [grant for grant in await self._grants(need) if grant.end or has_single_keys]
        return parts_within(whole, (KeyRange(key, end or key + b"\0") for key, end in grants))

    async def readable_prefixes(self) -> list[bytes]:
        grants = await self._grants(Need.READ)
        return sorted({key for key, end in grants if end == prefix_end(key)})

    async def _may(self, need: Need, key: bytes, range_end: bytes) -> bool:
        if self._node_client.token_user:
            # Without a leader, a node does not deny the request of a token, but lets it time out.
            return covers(await self._grants(need), KeyRange(key, range_end))
        try:
            await self._execute(PermissionCheck(need, key, range_end))
        except ApiError as error:
            if error.code != Status.PERMISSION_DENIED:
                raise
            return False
        return True

    async def _grants(self, need: Need) -> list[KeyRange]:
        """Returns the ranges that the roles of the user permit, if the user has a name. The user
        is the same whether a gateway has received the token or the command connects with it."""
        if self._all_grants is None:
            self._all_grants = await self._read_grants()
        other = Permission.WRITE if need == Need.READ else Permission.READ
        return [KeyRange(key, end) for right, key, end in self._all_grants if right != other]

    async def _read_grants(self) -> list[tuple[int, bytes, bytes]]:
        grants: list[tuple[int, bytes, bytes]] = []
        try:
            if user := await self._node_client.user_of(self.caller, self._level):
                for role in (await self._execute(UserGet(user))).names:
                    if role == ROOT:
                        return [(Permission.READWRITE, *range_of(b""))]
                    grants += (await self._execute(RoleGet(role))).grants
        except ApiError as error:
            # The user or a role may not exist. Other errors must not look like missing permissions.
            if error.code in (Status.UNAVAILABLE, Status.UNAUTHENTICATED):
                raise
        return grants

    async def _execute[Success: Ok](self, operation: Returning[Success]) -> Success:
        return await self._node_client.execute(self.caller, operation, level=self._level)


def range_of(prefix: bytes) -> KeyRange:
    return KeyRange(prefix or b"\0", prefix_end(prefix))


async def read_folder(reads: UserCalls, prefix: bytes, start: bytes) -> dict[str, Any]:
    """Returns the keys and the subfolders with a prefix, from the key `start` on. A subfolder ends
    with the first slash after the prefix. Its keys are counted, but not read. `next` is the start
    of the next page, or None. Whatever the user may not read is left out, and `is_restricted` says
    so."""
    first, end = whole = range_of(prefix)
    reader: Reader = RequestReader(reads)
    readable = await reads.permitted_parts(Need.READ, prefix, has_single_keys=True)
    is_restricted = readable != [whole]
    if is_restricted and readable:  # if nothing is readable, the node refuses the first read
        reader = PermittedReader(reader, readable)
    (counted,) = await reader.read([schema.range_(first, end, count_only=True)])
    rows: list[Item | bytes] = []
    position: bytes | None = max(first, start)
    limit, size_bytes = FIRST_READ_KEYS, 0
    while position is not None and len(rows) < FOLDER_ROWS and size_bytes < FOLDER_BYTES_MAX:
        limit = min(limit, FOLDER_ROWS - len(rows))
        (page,) = await reader.read([first_keys(position, end, limit, keys_only=True)])
        for item in page.items:
            if item.key >= position:
                slash = item.key.find(b"/", len(prefix))
                rows.append(item if slash < 0 else item.key[: slash + 1])
                position = item.key + b"\0" if slash < 0 else prefix_end(item.key[: slash + 1])
                size_bytes += len(position)
        limit = FIRST_READ_KEYS if rows and isinstance(rows[-1], bytes) else limit * 8
        position = position if page.more else None
    if position is not None:
        (page,) = await reader.read([first_keys(position, end, 1, keys_only=True)])
        position = position if page.items else None
    return {
        "count": counted.total,
        "rows": await _rows(reader, rows),
        "next": position and to_base64(position),
        "may_create": bool(await reads.permitted_parts(Need.WRITE, prefix)),
        "is_restricted": is_restricted,
    }


async def _rows(reader: Reader, rows: Sequence[Item | bytes]) -> list[dict[str, Any]]:
    folders = [row for row in rows if isinstance(row, bytes)]
    counting = [schema.range_(*range_of(folder), count_only=True) for folder in folders]
    counts = (page.total for page in await reader.read(counting))
    return [
        {"key": to_base64(row), "count": next(counts)} if isinstance(row, bytes) else _item(row)
        for row in rows
    ]


async def read_key(reads: UserCalls, key: bytes, revision: int) -> dict[str, Any]:
    """Returns a key as of a revision, where 0 means the latest. `item` is None if the key did not
    exist. `may_list_lease` says whether the user finds its lease among the locks and leases."""
    found = await reads.range(key, b"", revision=revision)
    listed = await reads.permitted_parts(Need.READ, key) if found and found[0].lease else []
    return {
        "item": _item(found[0]) if found else None,
        "may_write": await reads.may_write(key),
        "may_list_lease": covers(listed, KeyRange(key, b"")),
    }


async def change_key(
    calls: UserCalls, key: bytes, revision: int, value: bytes | None
) -> dict[str, Any]:
    """Writes a key, or deletes it if `value` is None, but only if it still has this revision. The
    revision of a missing key is 0. If nothing was changed, `item` is the current item, or None."""
    # Without its lease, the key of a lock or a worker would stay after its process has ended.
    change = ops.delete(key) if value is None else ops.put(key, value, ignore_lease=revision > 0)
    attempt = ops.txn(mod_revision(key) == revision, [change], [ops.get(key)])
    done = decode_only(await calls.perform([attempt]), TxnResult)
    present = None if done else done.result(0, RangeResult)
    return {"is_done": done.succeeded, "item": _item(present[0]) if present else None}


def _item(item: KeyValue | Item) -> dict[str, Any]:
    return {
        "key": to_base64(item.key),
        "value": to_base64(item.value),
        "create_revision": str(item.create_revision),
        "mod_revision": str(item.mod_revision),
        "version": item.version,
        "lease": f"{item.lease:x}" if item.lease else None,
    }


def to_base64(data: bytes) -> str:
    return b64encode(data).decode()
