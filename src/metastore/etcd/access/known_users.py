"""Caches the auth state, users and tokens, and loads them from the node on demand.

Used by authenticator.py. The cache may be stale, but the state machine rejects requests with an
outdated auth revision, which triggers a reload. Concurrent callers share one request.
"""

import asyncio
import hmac
import math
import time
from collections import OrderedDict
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from metastore.etcd.calls import UserIdentity
from metastore.etcd.node_connection import NodeConnection
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.encryption.tokens import token_or_none
from metastore.transport.protocol.auth_ops import ROOT, CredentialsGet, TokenGet, UserFlag
from metastore.transport.protocol.envelope import ReadLevel

USERS_MAX = 10_000

type _Question = tuple[str, ReadLevel]  # (name of the user, read level)

TOKENS_MAX = 20_000
REREAD_S = 1.0  # minimum interval between checks of the secret file for a rotated secret


class AuthState(NamedTuple):
    is_enabled: bool
    auth_revision: int
    token_secret: bytes


class Credentials(NamedTuple):
    """The reply to one request. `password_revision` is 0 if the user does not exist.
    `password_hash` is b"" if the user has no password. `revision` is the revision of the store."""

    state: AuthState
    revision: int
    password_hash: bytes
    password_revision: int


class KnownUser(NamedTuple):
    identity: UserIdentity
    password_revision: int


class SecretKeys:
    """The keys in the gateway's secret file, which follow a rotation within REREAD_S."""

    def __init__(self, connection: NodeConnection) -> None:
        self._connection = connection
        self._curves: Sequence[CurveClient] = ()
        self._read_s = -math.inf

    def curves(self) -> Sequence[CurveClient]:
        """Returns the keys of each secret, the newest first, or nothing without a secret."""
        security, now = self._connection.security, time.monotonic()
        if security is not None and now - self._read_s >= REREAD_S:
            self._curves, self._read_s = security.curves(), now
        return self._curves

    def signing_keys(self, token_secret: bytes) -> Sequence[bytes]:
        """Returns the keys that sign and verify simple tokens.

        Every disk and backup contains `token_secret`, and no rotation changes it. It must therefore
        be useless without the cluster's current secret."""
        curves = self.curves() if token_secret else ()
        return [_signing_key(token_secret, one.keys.secret) for one in curves] or [token_secret]


@lru_cache(maxsize=8)
def _signing_key(token_secret: bytes, private_key: str) -> bytes:
    return hmac.digest(token_secret, b"metastore signing key\0" + private_key.encode(), "sha256")


class KnownUsers:
    """The user cache of one event loop. `state` is None until the first reply. `nobody` is the
    identity of anonymous callers in that state."""

    def __init__(self, connection: NodeConnection, *, is_strict: bool = False) -> None:
        """With `is_strict`, users need the same permissions for leases as tokens."""
        self._flags = UserFlag.STRICT if is_strict else 0
        self.state: AuthState | None = None
        self.nobody = UserIdentity("", 0)
        self.secret_keys = SecretKeys(connection)
        self._connection = connection
        # Cached users by name; cleared whenever `state` changes.
        self._users: OrderedDict[str, KnownUser] = OrderedDict()
        self._sent_count = 0  # number of lookups sent, and so the latest lookup's sequence number
        self._stored_number = 0  # sequence number of the newest lookup whose reply was cached
        self._waiting: dict[_Question, asyncio.Task[Credentials]] = {}  # lookups not sent yet
        self._under_way: dict[_Question, asyncio.Task[Credentials]] = {}

    def find(self, name: str) -> KnownUser | None:
        return self._users.get(name)

    def identity_in(self, state: AuthState, name: str) -> UserIdentity:
        flags = self._flags | (UserFlag.AUTH_ON if state.is_enabled else 0)
        return UserIdentity(name, state.auth_revision, flags=flags)

    async def ask(self, name: str = "", level: ReadLevel = ReadLevel.LINEARIZABLE) -> Credentials:
        """Reads the auth state, and the credentials of the user `name` if one is given.

        This never joins a request that is already in flight, because a caller that was just refused
        needs newer data than that request may return. Callers waiting for the same user share one
        request. LOCAL reads from the local node, which may lag but needs no leader. Raises
        ApiError.
        """
        question = name, level
        task = self._waiting.get(question)
        if task is None:
            task = asyncio.create_task(self._ask(question, self._under_way.get(question)))
            self._waiting[question] = task
        # If one caller is cancelled, the request continues for the other callers.
        return await asyncio.shield(task)

    async def _ask(
        self, question: _Question, previous: asyncio.Task[Credentials] | None
    ) -> Credentials:
        name, level = question
        if previous is not None:
            await asyncio.wait((previous,))
        self._under_way[question] = self._waiting.pop(question)
        self._sent_count += 1
        number = self._sent_count
        try:
            operation = CredentialsGet(name)
            result = await self._connection.execute_unchecked(operation, level=level)
        finally:
            del self._under_way[question]
        state = AuthState(result.is_enabled, result.auth_revision, result.token_secret)
        found = Credentials(state, result.revision, result.password_hash, result.password_revision)
        # The own node may be behind earlier replies of the cluster. Newer data in the cache are
        # kept.
        known_revision = 0 if self.state is None else self.state.auth_revision
        if level == ReadLevel.LINEARIZABLE or state.auth_revision >= known_revision:
            self._store(name, found, number)
        return found

    def _store(self, name: str, found: Credentials, number: int) -> None:
        state = found.state
        if number > self._stored_number:
            self._stored_number = number
            if state != self.state:
                self.state = state
                self.nobody = self.identity_in(state, "")
                self._users.clear()
        # Otherwise a newer request was answered first, and its reply counts.
        if found.password_revision and state == self.state:
            identity = self.identity_in(state, name)
            self._users[name] = KnownUser(identity, found.password_revision)
            if len(self._users) > USERS_MAX:
                self._users.popitem(last=False)


class KnownToken(NamedTuple):
    """A token at the auth revision of its `identity`. `rights` contains the permissions of its
    user, and ROOT if the user has this role. `revision` is a revision of the store at which the
    token had these rights."""

    identity: UserIdentity
    rights: frozenset[Any]
    revision: int
    cluster_keys: tuple[str, ...]


class ClusterTokens:
    """Caches the tokens from `metastore token create` by their text, for one event loop.

    Such a token contains a private key. The gateway derives the public key and puts it in the
    header of each request. The state machine then authorizes the request, even while etcd's auth is
    disabled. The cache only keeps requests with unknown tokens out of the log.

    A token also contains the cluster's public key. On the client socket, the handshake fails if
    that key is outdated. The gateway has no such handshake, so this class rejects the token.
    """

    def __init__(self, connection: NodeConnection, known_users: KnownUsers) -> None:
        self._connection = connection
        self._known_users = known_users
        self._tokens: OrderedDict[str, KnownToken] = OrderedDict()

    def _is_outdated(self, cluster_keys: tuple[str, ...]) -> bool:
        """Returns whether a token with these keys is older than the last rotation of the secret."""
        current = {curve.server_key for curve in self._known_users.secret_keys.curves()}
        return bool(current) and current.isdisjoint(cluster_keys)

    def is_token(self, text: str) -> bool:
        """Returns whether the text has the form of a token."""
        return text in self._tokens or token_or_none(text) is not None

    def remembered_or_none(self, text: str) -> UserIdentity | None:
        """Returns the identity if users and roles have not changed since the token was read."""
        known = self._tokens.get(text)
        if known is None or known.identity.auth_revision != self._known_users.nobody.auth_revision:
            return None
        return None if self._is_outdated(known.cluster_keys) else known.identity

    async def look_up(self, text: str, level: ReadLevel) -> KnownToken | None:
        """Returns the token's current state, or None if the cluster does not know the token. LOCAL
        trusts the local node if the token exists there. Raises ApiError."""
        found = await self._known_users.ask(level=level)
        known = self._tokens.get(text)
        if known is not None and self._is_outdated(known.cluster_keys):
            return None
        if known is not None and known.identity.auth_revision == found.state.auth_revision:
            return known._replace(revision=found.revision)
        self._tokens.pop(text, None)
        token = token_or_none(text)
        if token is None or self._is_outdated(token.cluster_keys):
            return None
        key = token.keys.public
        question = TokenGet(key)
        rows = (await self._connection.execute_unchecked(question, level=level)).tokens
        # A new token may not have been replicated to the local node yet.
        if not rows and level != ReadLevel.LINEARIZABLE:
            rows = (await self._connection.execute_unchecked(question)).tokens
        if not rows:
            return None
        (stored,) = rows
        rights = frozenset((*stored.grants, *({ROOT} & set(stored.roles))))
        identity = UserIdentity(stored.user, found.state.auth_revision, key)
        known = KnownToken(identity, rights, found.revision, token.cluster_keys)
        self._tokens[text] = known
        if len(self._tokens) > TOKENS_MAX:
            self._tokens.popitem(last=False)
        return known
