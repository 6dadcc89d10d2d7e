"""Performs operations with the permissions of a caller.

Read this after node_connection.py. Every request begins with a header that names the caller's user,
and the state machine checks that user's permissions. The header comes from a cache (see Access), so
the request is retried if users or roles changed in the meantime.
"""

from collections.abc import Callable, Sequence

from metastore.client.connections.client_keys import ClientSecurity
from metastore.etcd.batcher import BATCH_SIZE_MAX, Batcher
from metastore.etcd.calls import NOBODY, Access, ApiError, AuthError, Caller, Status, UserIdentity
from metastore.etcd.failures import ConnectionDenied
from metastore.etcd.node_connection import REQUEST_TIMEOUT_S, NodeConnection, as_request, success_of
from metastore.transport.protocol.auth_ops import Need, PermissionCheck
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import LeaseKeepAlive, Operation, Returning
from metastore.transport.protocol.results import Failure, Ok, Result

# Maximum attempts at a call rejected for an old auth revision or an unknown token.
STALE_ATTEMPTS_MAX = 8
RENEWAL_BATCH_SIZE_MAX = 1000  # maximum number of keep-alives batched into one request
BATCHERS_MAX = 100  # limit on cached Batcher objects; idle ones are evicted when it is reached
_OUTDATED = (Reason.AUTH_OLD_REVISION, Reason.UNKNOWN_TOKEN)


class NodeClient(NodeConnection):
    """A connection that also makes requests for callers.

    A gateway must set `access` before it opens its ports. It is not a constructor argument, because
    the authenticator reads the users through this connection. Only `metastore dashboard` leaves it
    None: its requests have no header, so they run with the permissions of the connection.
    """

    def __init__(
        self,
        client_address: str,
        status_address: str,
        *,
        security: ClientSecurity | None = None,
        private_id: bytes = b"",
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        super().__init__(
            client_address,
            status_address,
            security=security,
            private_id=private_id,
            timeout_s=timeout_s,
        )
        self.access: Access | None = None
        self.token_user = ""  # the user of this connection's own token, once `user_of` has found it
        # By user, read level, and operation, so that a keep-alive never queues behind puts.
        self._batchers: dict[tuple[UserIdentity, ReadLevel, type], Batcher] = {}

    async def execute[Success: Ok](
        self,
        caller: Caller,
        operation: Returning[Success],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Success:
        """Performs one operation as the user of the caller, and returns its result. Raises
        ApiError."""
        results = await self.execute_all(
            caller, as_request(operation), level=level, timeout_s=timeout_s
        )
        return success_of(results[-1], operation.result_type)

    async def execute_all(
        self,
        caller: Caller,
        operations: Sequence[Operation],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Sequence[Result]:
        """Performs operations in one request as the user of the caller, and returns their results.
        Raises ApiError if the request or its last operation was refused."""
        if self.access is None:
            results = await self._perform(operations, level, timeout_s)
            success_of(results[-1], Ok)
            return results
        # A keep-alive must not wait for a large delete, as a linearizable lookup of its user would.
        is_renewal = isinstance(operations[-1], LeaseKeepAlive)
        lookup_level = ReadLevel.LOCAL if is_renewal else level
        for attempt in range(STALE_ATTEMPTS_MAX):
            sender = caller
            if is_renewal:
                await self.access.refresh(ReadLevel.LOCAL)
                sender = self.access.without_unneeded_login(caller)
            identity = await self.access.identity_of(sender, lookup_level)
            results = await self._perform((identity.header, *operations), level, timeout_s)
            if isinstance(last := results[-1], Ok):
                return results
            failure = last
            if failure.reason not in _OUTDATED:
                break
            if attempt:  # the first refresh did not help, so switch to linearizable reads
                level = lookup_level = ReadLevel.LINEARIZABLE
            await self.access.refresh(lookup_level)
        raise _error_for(failure, identity.user)

    async def user_of(self, caller: Caller, level: ReadLevel) -> str:
        """Returns the user whose permissions the caller has, or "" if that is an anonymous caller
        or the administrator. Raises ApiError."""
        if self.access is not None:
            return (await self.access.identity_of(caller, level)).user
        if not self.token_user:
            # A token does not contain the name of its user. A node tells it only in a denial.
            try:
                await self.execute(caller, PermissionCheck(Need.ADMIN, b"", b""), level=level)
            except ConnectionDenied as denial:
                self.token_user = denial.user
        return self.token_user

    def submit[Success: Ok](
        self,
        caller: Caller,
        operation: Returning[Success],
        on_result: Callable[[Success | Exception], None],
        is_dropped: Callable[[], bool],
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> bool:
        """Performs a small operation as the caller's user, batched with other calls' operations.

        `on_result` receives the result that `execute` would return, or the exception. The operation
        is not sent if `is_dropped` returns True by then. Returns False if the caller can only be
        identified by `execute`.
        """
        identity = NOBODY if self.access is None else self.access.known_or_none(caller)
        if identity is None:
            return False
        key = (identity, level, type(operation))
        batcher = self._batchers.get(key) or self._add_batcher(*key)
        batcher.add(operation, caller, on_result, is_dropped)
        return True

    def _add_batcher(self, identity: UserIdentity, level: ReadLevel, kind: type) -> Batcher:
        header = () if self.access is None else (identity.header,)

        async def execute(operations: Sequence[Operation]) -> Sequence[Result]:
            return await self._perform((*header, *operations), level, None)

        async def execute_alone(caller: Caller, operation: Operation) -> Ok:
            return await self.execute(caller, operation, level=level)

        if len(self._batchers) >= BATCHERS_MAX:
            self._batchers = {key: one for key, one in self._batchers.items() if not one.is_idle}
        size = RENEWAL_BATCH_SIZE_MAX if kind is LeaseKeepAlive else BATCH_SIZE_MAX
        batcher = self._batchers[identity, level, kind] = Batcher(execute, execute_alone, size)
        return batcher

    async def check(
        self,
        caller: Caller,
        need: Need,
        key: bytes = b"",
        range_end: bytes = b"",
        *,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> None:
        """Raises ApiError if the caller does not have the permission `need`. Used for calls that
        are not operations of the store."""
        if self.access is None:
            return
        operation = PermissionCheck(need, key, range_end)
        try:
            await self.execute(caller, operation, level=level)
        except ApiError as denial:
            if level == ReadLevel.LINEARIZABLE or denial.code == Status.UNAVAILABLE:
                raise
            # The permission may have been granted since. The refusal of the own node counts if no
            # other node replies.
            try:
                await self.execute(caller, operation)
            except ApiError as error:
                raise denial if error.code == Status.UNAVAILABLE else error from None


def _error_for(failure: Failure, user: str) -> ApiError:
    if failure.code == Status.PERMISSION_DENIED:  # etcd clients match the exact message
        return AuthError(Status.PERMISSION_DENIED, Reason.PERMISSION_DENIED.message, user)
    if failure.reason is Reason.USER_EMPTY and not user:
        return AuthError(Status(failure.code), failure.message)
    return ApiError(Status(failure.code), failure.message, failure.reason)
