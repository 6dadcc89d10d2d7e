"""The tables of users, roles and tokens, and their stored form as facts.

First in the reading order of engines/auth. A *fact* is a name and a value in bytes, which the
engine stores. A change of a user or a role rewrites one fact. This module does not check whether a
change is allowed.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, TypeAlias

import msgpack

from metastore.engines.contract import StorageDamaged
from metastore.transport.protocol.auth_ops import Permission

FIRST_AUTH_REVISION = 1  # as in etcd; each change adds 1
ROLE_BYTES_MAX = 1 << 20  # the maximum size of one encoded role or user
AUTH_BYTES_MAX = 64 << 20  # the maximum size of all encoded roles, users and tokens

ADMINISTRATOR = ""  # as the owner of a lease or a session; no user has this name

AUTH_FACT = b"auth/"
ROLE_FACT = AUTH_FACT + b"role/"
SCALARS_FACT = AUTH_FACT + b"scalars"
TOKEN_FACT = AUTH_FACT + b"token/"
USER_FACT = AUTH_FACT + b"user/"

Grant: TypeAlias = tuple[int, bytes, bytes]
"""(permission, key, range_end)"""

Role: TypeAlias = tuple[Grant, ...]
"""The permissions of a role by ascending (key, range_end). Each (key, range_end) occurs once."""


class User(NamedTuple):
    """One user. `password_revision` is the auth revision in which the password was set."""

    password_hash: bytes
    password_revision: int
    roles: tuple[str, ...] = ()  # ascending


class Token(NamedTuple):
    """The public half of a token. `id` is the auth revision in which the token was added."""

    user: str
    id: int


class AuthTables:
    """All users, roles and tokens, and whether auth is on. At first, auth is off and the tables are
    empty. `tokens` is by public key. Other modules must not modify the tables directly."""

    def __init__(self) -> None:
        self.revision = FIRST_AUTH_REVISION
        self.is_enabled = False
        self.token_secret = b""  # signs the tokens of etcd's Authenticate, which are not stored
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self.tokens: dict[str, Token] = {}
        self.changed_facts: dict[bytes, bytes | None] | None = None  # None if not collected
        self._size_bytes = 0

    # Changes. For a new auth revision after changes of the tables, the caller calls `advance`.

    def change(self, *changes: tuple[bytes, str, User | Role | Token | None]) -> bool:
        """Makes the changes (prefix of the fact, name, new value). The value None deletes.

        Returns False and changes nothing if the new size would exceed a limit."""
        tables: dict[bytes, dict[str, Any]]
        tables = {ROLE_FACT: self.roles, TOKEN_FACT: self.tokens, USER_FACT: self.users}
        size_bytes, facts = self._size_bytes, {}
        for prefix, name, value in changes:
            fact, before = prefix + name.encode(), tables[prefix].get(name)
            old, new = (None if one is None else _encode(one) for one in (before, value))
            if len(new or b"") > max(ROLE_BYTES_MAX, len(old or b"")):
                return False
            size_bytes += _size_bytes(fact, new) - _size_bytes(fact, old)
            facts[fact] = new
        if size_bytes > max(AUTH_BYTES_MAX, self._size_bytes):
            return False
        self._size_bytes = size_bytes
        for prefix, name, value in changes:
            if value is None:
                del tables[prefix][name]
            else:
                tables[prefix][name] = value
        if self.changed_facts is not None:
            self.changed_facts.update(facts)
        return True

    def put_user(self, name: str, user: User) -> bool:
        return self.change((USER_FACT, name, user))

    def put_role(self, name: str, role: Role) -> bool:
        return self.change((ROLE_FACT, name, role))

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

    def advance(self) -> None:
        """Creates a new auth revision."""
        self.revision += 1
        self._note_scalars()

    # Facts: the stored form of the tables

    def facts(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the tables as facts (name, value), by ascending name, as they are at this call.

        Another thread may read the result while the tables change. There are no facts if the tables
        were never changed."""
        return _facts(dict(self.roles), self._scalars(), dict(self.tokens), dict(self.users))

    def load(self, facts: Iterable[tuple[bytes, bytes]]) -> None:
        """Fills empty tables from facts, which can be in any order.

        Raises StorageDamaged if a fact is invalid."""
        for name, value in facts:
            try:
                self._load(name, msgpack.unpackb(value, use_list=False))
            except Exception:
                raise StorageDamaged(f"a fact that is no user or role: {name!r}") from None
            # Count the size exactly as at run time. Otherwise, the same change could exceed the
            # limit on some replicas only, after their restart.
            if name != SCALARS_FACT:
                self._size_bytes += _size_bytes(name, value)

    def _load(self, name: bytes, value: Any) -> None:
        """Loads one fact. Raises any exception if the fact is invalid."""
        if name.startswith(ROLE_FACT):
            role = tuple(_checked(grant, (int, bytes, bytes)) for grant in value)
            for permission, *_ in role:
                Permission(permission)
            self.roles[name[len(ROLE_FACT) :].decode()] = role
        elif name.startswith(USER_FACT):
            user = User(*_checked(value, (bytes, int, tuple)))
            _checked(user.roles, (str,) * len(user.roles))
            self.users[name[len(USER_FACT) :].decode()] = user
        elif name.startswith(TOKEN_FACT):
            self.tokens[name[len(TOKEN_FACT) :].decode()] = Token(*_checked(value, (str, int)))
        elif name == SCALARS_FACT:
            self.revision, self.is_enabled, self.token_secret = _checked(value, (int, bool, bytes))
        else:
            raise KeyError(name)

    def _scalars(self) -> tuple[int, bool, bytes]:
        return self.revision, self.is_enabled, self.token_secret

    def _note_scalars(self) -> None:
        if self.changed_facts is not None:
            self.changed_facts[SCALARS_FACT] = _encode(self._scalars())


_SCALARS_AT_FIRST = (FIRST_AUTH_REVISION, False, b"")


def encode_owner(owner: str | None) -> bytes:
    """Returns the end of the fact of a lease or a session."""
    return b"" if owner is None else b"@" + owner.encode()


def decode_owner(data: bytes) -> str | None:
    """Raises ValueError if `encode_owner` has not made the data."""
    if data[:1] not in (b"", b"@"):
        raise ValueError(data)
    return data[1:].decode() if data else None


def _facts(
    roles: Mapping[str, Role],
    scalars: tuple[int, bool, bytes],
    tokens: Mapping[str, Token],
    users: Mapping[str, User],
) -> Iterator[tuple[bytes, bytes]]:
    for name in sorted(roles):
        yield ROLE_FACT + name.encode(), _encode(roles[name])
    if scalars != _SCALARS_AT_FIRST:
        yield SCALARS_FACT, _encode(scalars)
    for key in sorted(tokens):
        yield TOKEN_FACT + key.encode(), _encode(tokens[key])
    for name in sorted(users):
        yield USER_FACT + name.encode(), _encode(users[name])


def _size_bytes(name: bytes, value: bytes | None) -> int:
    return 0 if value is None else len(name) + len(value)


def _checked(value: Any, types: tuple[type, ...]) -> Any:
    if tuple(map(type, value)) != types:
        raise TypeError(types)
    return value


def _encode(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed
