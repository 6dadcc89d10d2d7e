"""Decides for each operation of a request whether its user may carry it out.

All permissions are decided here, for tokens and for the users of the etcd API. An operation that is
not listed in `_RULES` needs the role root. The checks are stricter than those of etcd 3.5, which
does not check:

* operations in nested transactions
* the lease and the previous value of a put in a transaction
* whether there is a user for COMPACT, LEASES, the keys of a lease and changes of alarms

A check returns what the user may not do, such as "write 'a/k'", or "" if the user may.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from metastore.engines.auth.tables import AuthTables, User
from metastore.engines.leases import Leases
from metastore.engines.reading.ranges import NO_END
from metastore.engines.sessions import SessionTable
from metastore.engines.validation import NO_KEY, put_refusal, txn_refusal
from metastore.transport.protocol import auth_ops
from metastore.transport.protocol.auth_ops import AS_TOKEN, ROOT, AuthAction, Need, Permission
from metastore.transport.protocol.schema import (
    Code,
    Flag,
    Op,
    Operation,
    Result,
    prefix_end,
    ranges_of,
)

OLD_REVISION: Final[Result] = (int(Code.INVALID_ARGUMENT), auth_ops.AUTH_OLD_REVISION)
DENIED: Final[Result] = (int(Code.PERMISSION_DENIED), auth_ops.PERMISSION_DENIED)
NO_NAME: Final[Result] = (int(Code.INVALID_ARGUMENT), auth_ops.USER_EMPTY)
NO_TOKEN: Final[Result] = (int(Code.PERMISSION_DENIED), auth_ops.UNKNOWN_TOKEN)

CALLERS_MAX = 10_000  # the number of cached callers; the cache is cleared when it is full
SHOWN_BYTES_MAX = 100  # of a key in an error message

_ONLY_ROOT = "do this; it needs the cluster secret or the role root"
_PREV_KV, _IF_ABSENT = int(Flag.PREV_KV), int(Flag.IF_ABSENT)
_OF_RANGES = frozenset(map(int, (Op.RANGE, Op.FILTERED_RANGE, Op.DELETE_RANGE)))


class KeySet:
    """The union of several ranges (key, range_end). `range_end` is that of a RANGE (schema.py).

    As in etcd, adjacent and overlapping ranges are merged, so several can together cover one."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []  # exclusive; None if there is no upper bound
        for key, range_end in sorted(ranges):
            self._add(key, _end(key, range_end))

    def __bool__(self) -> bool:
        return bool(self._starts)

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Returns whether the set contains the whole range.

        For an empty range, returns whether the set contains `key`."""
        place = bisect_right(self._starts, key or b"\0") - 1  # no key is empty
        if place < 0:
            return False
        has_end = self._ends[place]
        if has_end is None:
            return True
        if key >= has_end:
            return False
        end = _end(key, range_end)
        return end is not None and end <= has_end

    def covers_all(self, keys: Sequence[bytes]) -> bool:
        """Returns whether the set contains every key in `keys`, which must be in ascending order.

        The cost depends on the number of ranges in the set, and hardly on the number of keys."""
        place = 0
        while place < len(keys):
            if not self.covers(keys[place]):
                return False
            end = self._ends[bisect_right(self._starts, keys[place]) - 1]
            place = len(keys) if end is None else bisect_left(keys, end, place)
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
    """The permissions of a user without the role root. The user has shown a token, or has logged
    in at the gateway as in etcd."""

    def __init__(
        self, name: str, has_token: bool, tables: AuthTables, leases: Leases, sessions: SessionTable
    ) -> None:
        self.name = name
        self.has_token = has_token
        self.leases = leases
        self.sessions = sessions
        self.is_known = name in tables.users
        user = tables.users.get(name, User(b"", 0))
        self.roles = user.roles
        grants = tables.grants_of(user)
        self.reads = KeySet(grant[1:] for grant in grants if grant[0] != Permission.WRITE)
        self.writes = KeySet(grant[1:] for grant in grants if grant[0] != Permission.READ)

    def check(self, operations: Iterable[Operation]) -> str:
        for operation in operations:
            rule = _RULES.get(operation[0])
            if lack := _ONLY_ROOT if rule is None else rule(self, operation):
                return lack
        return ""

    def read(self, key: bytes, range_end: bytes = b"") -> str:
        return "" if self.reads.covers(key, range_end) else f"read {_shown(key, range_end)}"

    def write(self, key: bytes, range_end: bytes = b"") -> str:
        return "" if self.writes.covers(key, range_end) else f"write {_shown(key, range_end)}"

    def owns(self, owner: str | None) -> bool:
        """Returns whether a lease or a session is open to this user. The users of the etcd API
        share those without an owner, as in etcd."""
        return not self.has_token if owner is None else bool(owner) and owner == self.name

    def use_lease(self, lease_id: int, *, is_renewal: bool = False) -> str:
        """Checks whether the user may renew the lease, or end it and attach keys to it."""
        lease = self.leases.get(lease_id)
        if lease is None:
            return ""  # the operation will fail, unless its own request grants the lease
        # Without an owner, the keys decide, because they are deleted with the lease.
        needs_keys = lease.owner is None and not is_renewal
        if self.owns(lease.owner) and (not needs_keys or self.writes.covers_all(lease.keys)):
            return ""
        return f"use the lease {lease_id:x}, which is not its own"


class Authorizer:
    """Checks a request with the header of a user before any of its operations is carried out."""

    def __init__(self, tables: AuthTables, leases: Leases, sessions: SessionTable) -> None:
        self._tables = tables
        self._leases = leases
        self._sessions = sessions
        self._callers: dict[
            tuple[str, bool], UserRights
        ] = {}  # valid for `_revision` of the tables
        self._revision = tables.revision

    def refusal_or_none(self, header: Operation, operations: Sequence[Operation]) -> Result | None:
        """Returns an error unless the user of the header may carry out all `operations`."""
        tables = self._tables
        if header[0] == AS_TOKEN:  # always checked, also while auth is off
            token = tables.tokens.get(header[1])
            if token is None:
                return NO_TOKEN
            caller = self._caller(token.user, has_token=True)
            lack = "" if ROOT in caller.roles else caller.check(operations)
            return (DENIED[0], f"the user {token.user!r} may not {lack}") if lack else None
        _, name, revision = header
        # Check the revision even while auth is off. Otherwise, a gateway that has not noticed the
        # change would continue to accept its logins.
        if revision < tables.revision:
            return OLD_REVISION
        if not tables.is_enabled or ROOT in (caller := self._caller(name, has_token=False)).roles:
            return None
        for operation in operations:
            if caller.check((operation,)):  # the clients of etcd compare the texts of errors
                return _shape_refusal(operation) or (DENIED if name else NO_NAME)
        return None

    def owner_of(self, header: Operation) -> str | None:
        """Returns the owner of the leases and sessions that an allowed request creates."""
        return self._tables.tokens[header[1]].user if header[0] == AS_TOKEN else None

    def _caller(self, name: str, *, has_token: bool) -> UserRights:
        if self._revision != self._tables.revision or len(self._callers) >= CALLERS_MAX:
            self._callers.clear()
            self._revision = self._tables.revision
        caller = self._callers.get((name, has_token))
        if caller is None:
            caller = UserRights(name, has_token, self._tables, self._leases, self._sessions)
            self._callers[name, has_token] = caller
        return caller


def _shape_refusal(operation: Operation) -> Result | None:
    """Returns an error if the operation is not well-formed, else None.

    etcd makes this check before it checks the user, so this error has priority."""
    if operation[0] == Op.PUT:
        return put_refusal(operation)
    if operation[0] == Op.TXN:
        return txn_refusal(operation)
    return NO_KEY if operation[0] in _OF_RANGES and not operation[1] else None


def _shown(key: bytes, range_end: bytes) -> str:
    first, end = (repr(part[:SHOWN_BYTES_MAX])[1:] for part in (key, range_end))
    if range_end == b"\0":
        return f"the keys from {first} on" if key > b"\0" else "all keys"
    if range_end == prefix_end(key):
        return f"the keys with the prefix {first}"
    return f"the keys from {first} to {end}" if range_end else first


# The rules, one for each operation


def _put(caller: UserRights, operation: Operation) -> str:
    _, key, _, lease, flags = operation
    lack = caller.write(key) or (caller.read(key) if flags & _PREV_KV else "")
    return lack or (caller.use_lease(lease) if lease else "")


def _extended_put(caller: UserRights, operation: Operation) -> str:
    _, key, _, lease, flags, _ = operation
    lack = caller.write(*ranges_of(operation)[0]) or caller.use_lease(lease)
    return lack or (caller.read(key) if flags & (_PREV_KV | _IF_ABSENT) else "")


def _add(caller: UserRights, operation: Operation) -> str:
    lacks = (caller.write(*keys) or caller.read(*keys) for keys in ranges_of(operation))
    return next(filter(None, lacks), "")


def _claim(caller: UserRights, operation: Operation) -> str:
    return _add(caller, operation) or caller.use_lease(operation[4])


def _range(caller: UserRights, operation: Operation) -> str:
    return caller.read(operation[1], operation[2])


def _delete(caller: UserRights, operation: Operation) -> str:
    _, key, range_end, flags = operation
    return caller.write(key, range_end) or (caller.read(key, range_end) if flags & _PREV_KV else "")


def _txn(caller: UserRights, operation: Operation) -> str:
    """Checks both branches. Otherwise, the result would reveal which branch was taken."""
    _, compares, success, failure = operation
    lack = next(filter(None, (caller.read(*compare[2:4]) for compare in compares)), "")
    return lack or caller.check(success) or caller.check(failure)


def _grant(caller: UserRights, _: Operation) -> str:
    return "" if caller.writes or not caller.has_token else "write, so it may not grant a lease"


def _time_to_live(caller: UserRights, operation: Operation) -> str:
    _, lease, wants_keys = operation
    may_see = caller.is_known and caller.reads.covers_all(caller.leases.keys_of(lease))
    return "" if may_see or not wants_keys else f"read all keys of the lease {lease:x}"


def _leases(caller: UserRights, _: Operation) -> str:
    may_list = caller.reads.covers(b"\0", b"\0") if caller.has_token else caller.is_known
    return "" if may_list else "read all keys, so it may not list all leases"


def _compact(caller: UserRights, _: Operation) -> str:
    """A compaction takes the history from all users. etcd allows it to each of them."""
    return "" if caller.is_known and not caller.has_token else _ONLY_ROOT


def _session(caller: UserRights, operation: Operation) -> str:
    session = caller.sessions.get(operation[1])
    return "" if session is None or caller.owns(session.owner) else "use another user's session"


def _auth(caller: UserRights, operation: Operation) -> str:
    _, action, *fields = operation
    if action == AuthAction.CHECK and fields[0] != Need.ADMIN:
        return (caller.read if fields[0] == Need.READ else caller.write)(*fields[1:])
    is_own_user = action == AuthAction.USER_GET and fields[0] == caller.name
    is_own_role = action == AuthAction.ROLE_GET and fields[0] in caller.roles
    return "" if is_own_user or is_own_role else _ONLY_ROOT


_RULES: Mapping[int, Callable[[UserRights, Operation], str]] = {
    int(Op.PUT): _put,
    int(Op.DELETE_RANGE): _delete,
    int(Op.RANGE): _range,
    int(Op.FILTERED_RANGE): _range,
    int(Op.TXN): _txn,
    int(Op.EXTENDED_PUT): _extended_put,
    int(Op.ADD): _add,
    int(Op.CLAIM): _claim,
    int(Op.COMPACT): _compact,
    int(Op.LEASE_GRANT): _grant,
    int(Op.SHARED_LEASE_GRANT): _grant,
    int(Op.LEASE_REVOKE): lambda caller, revoke: caller.use_lease(revoke[1]),
    int(Op.LEASE_KEEP_ALIVE): lambda caller, renewal: caller.use_lease(renewal[1], is_renewal=True),
    int(Op.LEASE_TIME_TO_LIVE): _time_to_live,
    int(Op.LEASES): _leases,
    int(Op.ALARMS): lambda caller, _: "",
    int(Op.SESSION): _session,
    int(Op.SESSION_OPEN): _session,
    int(Op.SESSION_CLOSE): _session,
    int(Op.AUTH): _auth,
}
