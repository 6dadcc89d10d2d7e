"""Checks whether a user is allowed to perform each operation of a request.

Each operation declares what it needs (`missing_permission` in protocol/operations.py), and this
module decides what a user has. An operation that declares nothing needs the role root. Users of
the etcd API need the same permissions as tokens, but are checked only while auth is enabled.

A check returns what the user may not do, such as "write 'a/k'", or "" if the operation is allowed.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from metastore.engines.auth.tables import AuthTables, User
from metastore.engines.leases.table import Leases
from metastore.engines.records import NO_END
from metastore.engines.sessions import SessionTable
from metastore.engines.writing.validation import NO_KEY, put_refusal, txn_refusal
from metastore.transport.protocol.auth_ops import (
    ROOT,
    CallerHeader,
    Permission,
    TokenHeader,
    UserFlag,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    DeleteRange,
    Operation,
    Put,
    Range,
    Txn,
    missing_permission,
    prefix_end,
)
from metastore.transport.protocol.results import Failure

OLD_REVISION: Final = Reason.AUTH_OLD_REVISION.failure
DENIED: Final = Reason.PERMISSION_DENIED.failure
NO_NAME: Final = Reason.USER_EMPTY.failure
NO_TOKEN: Final = Reason.UNKNOWN_TOKEN.failure

CALLERS_MAX = 10_000  # maximum number of cached callers; the cache is cleared when it is full
SHOWN_BYTES_MAX = 100  # an error message shows at most this many bytes of a key

_ONLY_ROOT = "perform this operation, which requires the cluster secret or the root role"


class KeySet:
    """The union of several ranges (key, range_end). `range_end` has the same meaning as in a Range.

    As in etcd, adjacent and overlapping ranges are merged, so several can together cover one."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []  # exclusive ends; None means no upper bound
        for key, range_end in sorted(ranges):
            self._add(key, _end(key, range_end))

    def __bool__(self) -> bool:
        return bool(self._starts)

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the set contains the whole range.

        For an empty range, returns whether the set contains `key`."""
        # An empty `key` is treated as b"\0", the smallest valid key.
        position = bisect_right(self._starts, key or b"\0") - 1
        if position < 0:
            return False
        has_end = self._ends[position]
        if has_end is None:
            return True
        if key >= has_end:
            return False
        end = _end(key, range_end)
        return end is not None and end <= has_end

    def covers_all(self, keys_from: Callable[[bytes], Sequence[bytes]]) -> bool:
        """Returns whether the set contains all keys of a collection. `keys_from` returns the
        collection's first keys from a given key on. It is called once for each range in use."""
        start: bytes | None = b""
        while start is not None and (keys := keys_from(start)):
            if not self.covers(keys[0]):
                return False
            start = self._ends[bisect_right(self._starts, keys[0]) - 1]
        return True

    def _add(self, key: bytes, end: bytes | None) -> None:
        """Adds the range [key, end). The calls must be in ascending order of `key`."""
        if self._ends:
            last = self._ends[-1]
            if last is None:
                return
            if key <= last:
                self._ends[-1] = None if end is None else max(last, end)
                return
        self._starts.append(key)
        self._ends.append(end)


def _end(key: bytes, range_end: bytes) -> bytes | None:
    if range_end == NO_END:
        return None
    return range_end or key + b"\x00"


class UserRights:
    """The permissions of a user without the root role, who has presented a token or logged in at
    the gateway as in etcd. Implements Rights.

    Without `is_strict`, a login is enough to have a lease, as in etcd, whose clients open a session
    even to observe an election."""

    def __init__(
        self,
        name: str,
        tables: AuthTables,
        leases: Leases,
        sessions: SessionTable,
        *,
        has_token: bool,
        is_strict: bool,
    ) -> None:
        self.name = name
        self.has_token = has_token
        self.is_strict = is_strict
        self.leases = leases
        self.sessions = sessions
        self.is_known = name in tables.users
        user = tables.users.get(name, User(b"", 0))
        self.roles = user.roles
        grants = tables.grants_of(user)
        self.reads = KeySet(grant[1:] for grant in grants if grant[0] != Permission.WRITE)
        self.writes = KeySet(grant[1:] for grant in grants if grant[0] != Permission.READ)
        # Valid for one request, whose operations can name a lease thousands of times.
        self.checked_leases: dict[tuple[KeySet, int], bool] = {}

    def _covers_lease(self, permitted: KeySet, lease_id: int) -> bool:
        """Returns whether all keys of the lease are permitted, which may need a database search."""
        if (permitted, lease_id) not in self.checked_leases:
            keys_from = partial(self.leases.keys_of, lease_id, limit=1)
            self.checked_leases[permitted, lease_id] = permitted.covers_all(keys_from)
        return self.checked_leases[permitted, lease_id]

    def missing_to_read(self, key: bytes, range_end: bytes = b"") -> str:
        return "" if self.reads.covers(key, range_end) else f"read {_shown(key, range_end)}"

    def missing_to_write(self, key: bytes, range_end: bytes = b"") -> str:
        return "" if self.writes.covers(key, range_end) else f"write {_shown(key, range_end)}"

    def owns(self, owner: str | None) -> bool:
        """Returns whether this user may use a lease or a session. As in etcd, users of the etcd API
        share the leases and sessions that have no owner."""
        return not self.has_token if owner is None else bool(owner) and owner == self.name

    def missing_to_use_lease(self, lease_id: int) -> str:
        """Checks whether the user may renew the lease, or attach keys to it."""
        if not self.has_token and self.missing_to_grant_lease():
            return "write any key, which is required to use a lease"
        lease = self.leases.get(lease_id)
        if lease is None:
            # Allowed: the operation fails later anyway, unless the same request grants the lease.
            return ""
        # Without an owner, the keys decide, because they are deleted with the lease.
        needs_keys = lease.owner is None
        if self.owns(lease.owner) and (not needs_keys or self._covers_lease(self.writes, lease_id)):
            return ""
        return f"use lease {lease_id:x}, which belongs to another user"

    def missing_to_revoke_lease(self, lease_id: int) -> str:
        """Owning the lease is not enough, because the administrator can attach any key to it."""
        may_delete = self._covers_lease(self.writes, lease_id)
        missing = "" if may_delete else f"delete all keys attached to lease {lease_id:x}"
        return self.missing_to_use_lease(lease_id) or missing

    def missing_to_grant_lease(self) -> str:
        may_grant = self.writes if self.is_strict else self.is_known
        return "" if may_grant else "write any key, which is required to grant a lease"

    def missing_to_see_lease(self, lease_id: int, *, with_keys: bool) -> str:
        # The lease 0 never exists. The dashboard asks for it in order to check a login.
        if not (self.roles if lease_id and self.is_strict else self.is_known):
            return "view leases without a role"
        may_see = not with_keys or self._covers_lease(self.reads, lease_id)
        return "" if may_see else f"read all keys attached to lease {lease_id:x}"

    def missing_to_list_leases(self) -> str:
        may_list = self.reads.covers(b"\0", b"\0")
        return "" if may_list else "read all keys, which is required to list all leases"

    def missing_to_list_alarms(self) -> str:
        return "" if self.name else "list alarms without logging in"

    def missing_to_use_session(self, session_id: int) -> str:
        session = self.sessions.get(session_id)
        return "" if session is None or self.owns(session.owner) else "use another user's session"

    def missing_to_see_user(self, name: str) -> str:
        return "" if name == self.name else _ONLY_ROOT

    def missing_to_see_role(self, name: str) -> str:
        return "" if name in self.roles else _ONLY_ROOT

    def missing_to_administer(self) -> str:
        return _ONLY_ROOT


class Authorizer:
    """Checks a request with the header of a user before any of its operations is carried out."""

    def __init__(self, tables: AuthTables, leases: Leases, sessions: SessionTable) -> None:
        self._tables = tables
        self._leases = leases
        self._sessions = sessions
        # A cache of permissions, valid only for the auth revision in `_revision`.
        self._callers: dict[tuple[str, bool, bool], UserRights] = {}
        self._revision = tables.revision

    def refusal_or_none(
        self, header: CallerHeader, operations: Sequence[Operation]
    ) -> Failure | None:
        """Returns an error unless the user of the header may carry out all `operations`."""
        tables = self._tables
        if isinstance(header, TokenHeader):  # tokens are checked even while auth is off
            token = tables.tokens.get(header.key)
            if token is None:
                return NO_TOKEN
            caller = self._caller(token.user, has_token=True, is_strict=True)
            lack = "" if ROOT in caller.roles else missing_permission(operations, caller)
            if lack:
                return Reason.PERMISSION_DENIED.detailed(f"the user {token.user!r} may not {lack}")
            return None
        name = header.user
        # Check the revision even while auth is off. Otherwise, a gateway that has not noticed the
        # change would continue to accept its logins.
        if header.auth_revision < tables.revision:
            return OLD_REVISION
        if not tables.is_enabled:
            return OLD_REVISION if header.flags & UserFlag.AUTH_ON else None
        caller = self._caller(name, has_token=False, is_strict=bool(header.flags & UserFlag.STRICT))
        if ROOT in caller.roles:
            return None
        for operation in operations:
            if operation.missing_permission(caller):
                # Return etcd's errors without details, because etcd clients compare the texts.
                return _shape_refusal(operation) or (DENIED if name else NO_NAME)
        return None

    def owner_of(self, header: CallerHeader) -> str | None:
        """Returns the owner of the leases and sessions that an allowed request creates."""
        return self._tables.tokens[header.key].user if isinstance(header, TokenHeader) else None

    def _caller(self, name: str, *, has_token: bool, is_strict: bool) -> UserRights:
        if self._revision != self._tables.revision or len(self._callers) >= CALLERS_MAX:
            self._callers.clear()
            self._revision = self._tables.revision
        caller = self._callers.get((name, has_token, is_strict))
        if caller is None:
            caller = UserRights(
                name,
                self._tables,
                self._leases,
                self._sessions,
                has_token=has_token,
                is_strict=is_strict,
            )
            self._callers[name, has_token, is_strict] = caller
        caller.checked_leases.clear()
        return caller


def _shape_refusal(operation: Operation) -> Failure | None:
    """Returns an error if the operation is not well-formed, else None.

    etcd makes this check before it checks the user, so this error has priority."""
    match operation:
        case Put():
            return put_refusal(operation)
        case Txn():
            return txn_refusal(operation)
        case Range(key=b"") | DeleteRange(key=b""):
            return NO_KEY
    return None


def _shown(key: bytes, range_end: bytes) -> str:
    first, end = (repr(part[:SHOWN_BYTES_MAX])[1:] for part in (key, range_end))
    if range_end == b"\0":
        return f"the keys starting at {first}" if key > b"\0" else "all keys"
    if range_end == prefix_end(key):
        return f"the keys with the prefix {first}"
    return f"the keys from {first} to {end}" if range_end else first
