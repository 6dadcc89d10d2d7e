"""Reads the store with the permissions of the user of a page, also while there is no leader."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from metastore.client import errors, ops
from metastore.client.results import BatchResult, RangeResult, decode_only, decode_result
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import AnswerTooLarge
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol.auth_ops import AuthAction, Need, Permission, auth
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Op, Operation, prefix_end

LEADER_S = 2.0  # the wait for the leader, before the data of the own node are shown
# Every user may ask for a lease with its keys, and the lease 0 never exists.
ANY_USER: Operation = (int(Op.LEASE_TIME_TO_LIVE), 0, True)


class UserReads:
    """The reads of one request. Implements Reader of client/jobs/listing.py. Call `begin` first.

    The methods raise ApiError, or the errors of the client library that paging depends on."""

    def __init__(self, link: NodeClient, caller: Caller) -> None:
        self._link = link
        self._caller = caller
        self._level = ReadLevel.LOCAL
        self.is_current = False  # whether the reads see all writes from before `begin`

    async def begin(self) -> None:
        """Checks that the caller is a user. A page needs many reads, so the own node serves them
        unless it is behind the leader."""
        newest = None
        try:
            async with asyncio.timeout(LEADER_S):
                newest = (await self._link.ask(self._caller, ANY_USER, timeout_s=LEADER_S))[1]
        except TimeoutError:
            pass
        except ApiError as error:
            if error.code != Status.UNAVAILABLE:
                raise
        own = (await self._link.ask(self._caller, ANY_USER, level=ReadLevel.LOCAL))[1]
        self.is_current = newest is not None
        if newest is not None and own < newest:
            self._level = ReadLevel.LINEARIZABLE

    async def perform(self, operations: Sequence[Operation]) -> list[BatchResult]:
        try:
            results = await self._link.ask_all(self._caller, operations, level=self._level)
        except AnswerTooLarge as error:
            raise errors.AnswerTooLarge(error.message) from None
        return list(map(decode_result, operations, results))

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        options.pop("level", None)
        return decode_only(await self.perform([ops.range(key, range_end, **options)]), RangeResult)

    async def may_write(self, key: bytes) -> bool:
        try:
            await self._ask(auth(AuthAction.CHECK, int(Need.WRITE), key, b""))
        except ApiError as error:
            if error.code != Status.PERMISSION_DENIED:
                raise
            return False
        return True

    async def readable_prefixes(self) -> list[bytes]:
        """Returns the prefixes that the roles of the user may read, if the user has a name."""
        prefixes = set()
        if (access := self._link.access) is not None:
            with suppress(ApiError):
                user = (await access.identity_of(self._caller, self._level)).user
                for role in (await self._ask(auth(AuthAction.USER_GET, user)))[2]:
                    for right, key, end in (await self._ask(auth(AuthAction.ROLE_GET, role)))[2]:
                        if right != Permission.WRITE and end == prefix_end(key):
                            prefixes.add(key)
        return sorted(prefixes)

    async def _ask(self, operation: Operation) -> Sequence[Any]:
        return await self._link.ask(self._caller, operation, level=self._level)
