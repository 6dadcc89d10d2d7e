"""The operations on tokens, and their results. The threaded and the asyncio client share them."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from metastore.client.arguments import ALL_KEYS, prefix_range
from metastore.client.errors import InvalidRequest
from metastore.transport.protocol.auth_ops import (
    ROOT,
    ListTokens,
    Permission,
    TokenAdd,
    TokenRecord,
    TokenRevoke,
    TokensOk,
)
from metastore.transport.protocol.operations import Operation, prefix_end

type Prefixes = str | bytes | Iterable[str | bytes]


class KeyRange(NamedTuple):
    """The keys of one permission, as in `Client.range`. As text, a prefix ends with `*`."""

    key: bytes
    range_end: bytes

    def __str__(self) -> str:
        key, end = (part.decode(errors="backslashreplace") for part in self)
        if self == ALL_KEYS:
            return "*"
        if self.range_end == prefix_end(self.key):
            return f"{key}*"
        return f"{key}..{end.strip(chr(0))}" if end else key


@dataclass(frozen=True, slots=True)
class TokenInfo:
    """The stored record of a token. The token itself cannot be computed from this record.

    Attributes:
        id: Identifies the token among the user's tokens. Newer tokens have higher IDs.
        public_key: The token's public key, encoded as Z85.
        roles: The roles of the user.
        read: The keys that these roles may read.
        write: The keys that these roles may write.
        fingerprints: The fingerprints of the secrets that the token's URL works with, as shown in a
            node's status.
    """

    user: str
    id: int
    public_key: str
    roles: tuple[str, ...]
    read: tuple[KeyRange, ...]
    write: tuple[KeyRange, ...]
    fingerprints: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TokenList:
    revision: int
    tokens: tuple[TokenInfo, ...]


def add(
    user: str, public_key: str, read: Prefixes, write: Prefixes, fingerprints: Iterable[str]
) -> Operation:
    """Returns the operation of `admin.token_add`. Raises InvalidRequest."""
    if not isinstance(user, str) or not isinstance(public_key, str):
        raise InvalidRequest("the user and the public key of a token must be of type str")
    permissions = dict.fromkeys(_ranges(read), Permission.READ)
    permissions |= dict.fromkeys(_ranges(write), Permission.READWRITE)
    grants = tuple(
        (permission, keys.key, keys.range_end) for keys, permission in permissions.items()
    )
    return TokenAdd(user, public_key, grants, tuple(fingerprints))


def revoke(user: str, token_id: int | None) -> Operation:
    """Returns the operation of `admin.token_revoke`. Raises InvalidRequest."""
    if not isinstance(user, str):
        raise InvalidRequest("the user of a token must be of type str")
    if token_id is not None and not (type(token_id) is int and 0 < token_id < 1 << 63):
        raise InvalidRequest(f"a token ID must be a positive integer, not {token_id!r}")
    return TokenRevoke(user, token_id or 0)


def list_all() -> Operation:
    return ListTokens()


def token_list_of(result: TokensOk) -> TokenList:
    return TokenList(result.revision, tuple(map(_token, result.tokens)))


def _token(token: TokenRecord) -> TokenInfo:
    grants = ((Permission.READWRITE, *ALL_KEYS),) if ROOT in token.roles else token.grants
    read = tuple(KeyRange(key, end) for kind, key, end in grants if kind != Permission.WRITE)
    write = tuple(KeyRange(key, end) for kind, key, end in grants if kind != Permission.READ)
    return TokenInfo(token.user, token.id, token.key, token.roles, read, write, token.fingerprints)


def _ranges(prefixes: Prefixes) -> list[KeyRange]:
    if isinstance(prefixes, str | bytes) or not isinstance(prefixes, Iterable):
        prefixes = [prefixes]
    return [KeyRange(*prefix_range(prefix)) for prefix in prefixes]
