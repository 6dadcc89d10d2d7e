"""The tables of users, roles and tokens, and their stored form (meta_rows.py).

A change of a user or a role rewrites one row. This module does not check whether it is allowed.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import msgpack

from metastore.base.decoding import decode
from metastore.engines.contract import FromLaterRelease, StorageDamaged
from metastore.transport.protocol import rules
from metastore.transport.protocol.auth_ops import Permission

# The owner name on the administrator's leases and sessions. No user can have an empty name.
ADMINISTRATOR = ""

AUTH_ROW = b"auth/"
ROLE_ROW = AUTH_ROW + b"role/"
SCALARS_ROW = AUTH_ROW + b"scalars"
TOKEN_ROW = AUTH_ROW + b"token/"
USER_ROW = AUTH_ROW + b"user/"

type Grant = tuple[int, bytes, bytes]
"""(permission, key, range_end)"""

type Role = tuple[Grant, ...]
"""The permissions of a role by ascending (key, range_end). Each (key, range_end) occurs once."""


class User(NamedTuple):
    """One user. `password_revision` is the auth revision in which the password was set."""

    password_hash: bytes
    password_revision: int
    roles: tuple[str, ...] = ()  # sorted by name


class StoredToken(NamedTuple):
    """The public half of a token. `id` is the auth revision in which the token was added."""

    user: str
    id: int
    # Fingerprints of the cluster secrets that the token works with.
    fingerprints: tuple[str, ...] = ()


class AuthTables:
    """All users, roles and tokens, and whether auth is on. At first, auth is off and the tables are
    empty. `tokens` is by public key. Other modules must not modify the tables directly."""

    def __init__(self) -> None:
        self.revision = rules.FIRST_AUTH_REVISION
        self.is_enabled = False
        self.token_secret = b""  # signs etcd login tokens, which are not stored themselves
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self.tokens: dict[str, StoredToken] = {}
        # Metadata rows to write, by name (None deletes the row). The attribute itself is None
        # unless the engine tracks changes.
        self.changed_rows: dict[bytes, bytes | None] | None = None
        self.size_bytes = 0

    # Changes. For a new auth revision after changes of the tables, the caller calls `advance`.

    def change(self, *changes: tuple[bytes, str, User | Role | StoredToken | None]) -> bool:
        """Makes the changes (prefix of the meta row, name, new value). The value None deletes.

        Returns False and changes nothing if the new size would exceed a limit."""
        tables: dict[bytes, dict[str, Any]]
        tables = {ROLE_ROW: self.roles, TOKEN_ROW: self.tokens, USER_ROW: self.users}
        size_bytes, meta_rows = self.size_bytes, {}
        for prefix, name, value in changes:
            row, before = prefix + name.encode(), tables[prefix].get(name)
            old, new = (None if one is None else _encode(one) for one in (before, value))
            if len(new or b"") > max(rules.ROLE_BYTES_MAX, len(old or b"")):
                return False
            size_bytes += _size_bytes(row, new) - _size_bytes(row, old)
            meta_rows[row] = new
        if size_bytes > max(rules.AUTH_BYTES_MAX, self.size_bytes):
            return False
        self.size_bytes = size_bytes
        for prefix, name, value in changes:
            if value is None:
                del tables[prefix][name]
            else:
                tables[prefix][name] = value
        if self.changed_rows is not None:
            self.changed_rows.update(meta_rows)
        return True

    def put_user(self, name: str, user: User) -> bool:
        return self.change((USER_ROW, name, user))

    def put_role(self, name: str, role: Role) -> bool:
        return self.change((ROLE_ROW, name, role))

    def grants_of(self, user: User) -> list[Grant]:
        """Returns the permissions of all roles of the user."""
        return [grant for role in user.roles for grant in self.roles.get(role, ())]

    def enable(self, token_secret: bytes) -> None:
        """Turns auth on. `token_secret` is ignored if there is already a secret.

        The secret stays the same until auth is turned off."""
        self.is_enabled = True
        self.token_secret = self.token_secret or token_secret
        self._note_scalars()

    def disable(self) -> None:
        """Turns auth off and creates a new auth revision.

        As in etcd, all tokens that were signed before become invalid permanently."""
        self.is_enabled = False
        self.token_secret = b""
        self.advance()

    def advance(self, *, at_least: int = 0) -> None:
        """Creates a new auth revision."""
        self.revision = max(self.revision + 1, at_least)
        self._note_scalars()

    # Meta rows: the stored form of the tables

    def meta_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the tables as meta rows (name, value), by ascending name, as they are at this
        call.

        Another thread may read the result while the tables change. There are no meta rows if the
        tables were never changed."""
        return _rows(dict(self.roles), self._scalars(), dict(self.tokens), dict(self.users))

    def load(self, meta_rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Fills empty tables from meta rows, which can be in any order.

        Raises StorageDamaged if a meta row is invalid."""
        for name, value in meta_rows:
            try:
                self._load(name, value)
            except ValueError:
                raise StorageDamaged(f"invalid user or role row: {name!r}") from None
            # Count the size exactly as at run time. Otherwise, the same change could exceed the
            # limit on some replicas only, after their restart.
            if name != SCALARS_ROW:
                self.size_bytes += _size_bytes(name, value)

    def _load(self, name: bytes, value: bytes) -> None:
        """Raises ValueError if the row is invalid."""
        if name.startswith(ROLE_ROW):
            role = decode(tuple[tuple[Permission, bytes, bytes], ...], value)
            self.roles[name.removeprefix(ROLE_ROW).decode()] = role
        elif name.startswith(USER_ROW):
            self.users[name.removeprefix(USER_ROW).decode()] = decode(User, value)
        elif name.startswith(TOKEN_ROW):
            self.tokens[name.removeprefix(TOKEN_ROW).decode()] = decode(StoredToken, value)
        elif name == SCALARS_ROW:
            scalars = decode(tuple[int, bool, bytes], value)
            self.revision, self.is_enabled, self.token_secret = scalars
        else:
            raise FromLaterRelease("the state", f"unknown meta row {name!r}")

    def _scalars(self) -> tuple[int, bool, bytes]:
        return self.revision, self.is_enabled, self.token_secret

    def _note_scalars(self) -> None:
        if self.changed_rows is not None:
            self.changed_rows[SCALARS_ROW] = _encode(self._scalars())


_SCALARS_AT_FIRST = (rules.FIRST_AUTH_REVISION, False, b"")


def _rows(
    roles: Mapping[str, Role],
    scalars: tuple[int, bool, bytes],
    tokens: Mapping[str, StoredToken],
    users: Mapping[str, User],
) -> Iterator[tuple[bytes, bytes]]:
    for name in sorted(roles):
        yield ROLE_ROW + name.encode(), _encode(roles[name])
    if scalars != _SCALARS_AT_FIRST:
        yield SCALARS_ROW, _encode(scalars)
    for key in sorted(tokens):
        yield TOKEN_ROW + key.encode(), _encode(tokens[key])
    for name in sorted(users):
        yield USER_ROW + name.encode(), _encode(users[name])


def _size_bytes(name: bytes, value: bytes | None) -> int:
    return 0 if value is None else len(name) + len(value)


def _encode(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed
