"""Identifies the caller of a request by token or client certificate, or as anonymous.

Implements `calls.Access`. The user data in this module is only a cache. Stale data is not a
security risk, because the state machine rejects requests with an outdated auth revision, which
triggers a reload. The cache is also reloaded before a token that looks invalid is rejected.
"""

import secrets
import time
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from metastore.base.etcd_options import TOKEN_TTL_S
from metastore.etcd.access.known_users import ClusterTokens, KnownToken, KnownUsers
from metastore.etcd.access.login_tokens import LoginTokens
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.access.tokens import SimpleTokens, Tokens, TokenSpecInvalid, TokenSubject
from metastore.etcd.calls import ApiError, AuthError, Caller, Status, UserIdentity
from metastore.etcd.failures import AUTH_NOT_ENABLED
from metastore.etcd.node_connection import NodeConnection
from metastore.transport.protocol.auth_ops import AuthEnable
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.rules import SECRET_BYTES

_OPTIONS = ("pub-key", "priv-key", "sign-method", "ttl")

INVALID_TOKEN = "etcdserver: invalid auth token"
AUTH_FAILED = "etcdserver: authentication failed, invalid user ID or password"
# The text of etcd, without its usual prefix and code.
NO_PASSWORD = "auth: authentication failed, password was given for no password user"
NO_CREDENTIAL = (
    "metastore: this cluster requires a token or a client certificate. Create a token with "
    "`metastore token create NAME`, and use it as the password for user NAME"
)
NO_SIGNING_KEY = "metastore: cannot sign tokens, because the cluster has no signing key"


def read_spec(spec: str, simple_ttl_s: float = TOKEN_TTL_S) -> Tokens:
    """Returns the token provider for etcd's `--auth-token`: "simple" or "jwt,key=value,…".

    As in etcd, the lifetime of a JWT is set by its own option. Raises TokenSpecInvalid.
    """
    kind, *parts = spec.split(",")
    if kind in ("simple", "") and not parts:
        return SimpleTokens(simple_ttl_s)
    if kind != "jwt":
        raise TokenSpecInvalid(f"--auth-token {spec!r}: expected simple or jwt,NAME=VALUE,…")
    options: dict[str, str] = {}
    for part in parts:
        name, equals, value = part.partition("=")
        if not equals or name not in _OPTIONS:
            names = ", ".join(_OPTIONS)
            raise TokenSpecInvalid(
                f"--auth-token: invalid option {part!r}; expected NAME=VALUE, where NAME is one "
                f"of {names}"
            )
        if name in options:
            raise TokenSpecInvalid(f"--auth-token: duplicate option {name}")
        options[name] = value
    # Most gateways need no JWTs, and the libraries for them take 11 MB of memory.
    from metastore.etcd.access.jwt_tokens import JwtTokens

    return JwtTokens(options)


class LogIn(NamedTuple):
    """The result of a login. `revision` is the store revision."""

    token: str
    revision: int


class Authenticator:
    """Identifies callers. An instance belongs to one event loop. `clock` returns Unix time, and
    `timer` returns monotonic time, both in seconds."""

    def __init__(
        self,
        connection: NodeConnection,
        spec: str = "simple",
        *,
        simple_ttl_s: float = TOKEN_TTL_S,
        needs_credential: bool = False,
        passwords: Passwords | None = None,
        clock: Callable[[], float] = time.time,
        timer: Callable[[], float] = time.monotonic,
    ) -> None:
        """`spec` is the value of etcd's --auth-token. With `needs_credential`, anonymous callers
        are rejected even while auth is disabled. Raises TokenSpecInvalid."""
        self.needs_credential = needs_credential
        self.passwords = passwords or Passwords()
        self._tokens = read_spec(spec, simple_ttl_s)
        self._connection = connection
        self._clock = clock
        self.known_users = KnownUsers(connection, is_strict=needs_credential)
        self._cluster_tokens = ClusterTokens(connection, self.known_users)
        self._login_tokens = LoginTokens(
            self._tokens,
            self.known_users,
            needs_credential=needs_credential,
            clock=clock,
            timer=timer,
        )

    async def identity_of(
        self, caller: Caller, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> UserIdentity:
        """Returns the caller's identity.

        LOCAL uses the local node's data where possible, so that no leader is needed. Raises
        ApiError if the token is invalid or a required credential is missing.
        """
        identity = self.known_or_none(caller)
        if identity is not None:
            return identity
        if self.is_cluster_token(caller.token):
            return (await self.confirm_token(caller.token, level)).identity
        if caller.token:
            identity = await self._login_tokens.look_up(caller.token, level)
            if identity is None:
                raise AuthError(Status.UNAUTHENTICATED, INVALID_TOKEN)
            return identity
        if self._is_unauthenticated(caller):
            # After etcd's own error, clients that have a password log in.
            if (await self.known_users.ask(level=ReadLevel.LOCAL)).state.is_enabled:
                raise AuthError(Status.INVALID_ARGUMENT, Reason.USER_EMPTY.message)
            raise AuthError(Status.UNAUTHENTICATED, NO_CREDENTIAL)
        await self.known_users.ask(level=level)
        return self._without_token(caller)

    def known_or_none(self, caller: Caller) -> UserIdentity | None:
        """Returns the caller's identity, or None if `identity_of` has to query the cluster."""
        if token := caller.token:
            identity = self._cluster_tokens.remembered_or_none(token)
            return identity or self._login_tokens.remembered_or_none(token)
        if self.known_users.state is None or self._is_unauthenticated(caller):
            return None
        return self._without_token(caller)

    def without_unneeded_login(self, caller: Caller) -> Caller:
        state = self.known_users.state
        if state is None or state.is_enabled or self.is_cluster_token(caller.token):
            return caller
        return replace(caller, token="")

    def _is_unauthenticated(self, caller: Caller) -> bool:
        return self.needs_credential and not caller.has_certificate

    def _without_token(self, caller: Caller) -> UserIdentity:
        nobody, name = self.known_users.nobody, caller.certificate_name
        return nobody._replace(user=name) if name else nobody

    def is_cluster_token(self, text: str) -> bool:
        """Returns whether the text looks like a token from `metastore token create`."""
        return bool(text) and self._cluster_tokens.is_token(text)

    async def confirm_token(self, text: str, level: ReadLevel = ReadLevel.LOCAL) -> KnownToken:
        """Returns the current state of a cluster token. Raises ApiError if it is invalid."""
        token = await self._cluster_tokens.look_up(text, level)
        if token is None:
            raise AuthError(Status.UNAUTHENTICATED, INVALID_TOKEN)
        return token

    async def refresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        """Reloads the auth state after users or roles have changed.

        The cache then reflects every change made before this call. With LOCAL, it is at least as
        recent as the local node's data.
        """
        await self.known_users.ask(level=level)

    async def log_in(self, name: str, password: str) -> LogIn:
        """Returns a new token if the password is correct. Raises ApiError otherwise.

        A token from `metastore token create` serves as its user's password, even while auth is
        disabled. It is returned unchanged, so later calls are authorized against that token.
        """
        if self.is_cluster_token(password):
            token = await self._cluster_tokens.look_up(password, ReadLevel.LOCAL)
            if token is None or name not in ("", token.identity.user):
                raise AuthError(Status.INVALID_ARGUMENT, AUTH_FAILED)
            return LogIn(password.strip(), token.revision)
        found = await self.known_users.ask(name)
        if not found.state.is_enabled:
            raise ApiError(Status.FAILED_PRECONDITION, AUTH_NOT_ENABLED)
        # An unknown user's password is also checked. Otherwise the response time would show which
        # users exist.
        is_right = await self.passwords.is_right(password, found.password_hash)
        if found.password_revision and not found.password_hash:
            raise AuthError(Status.UNKNOWN, NO_PASSWORD, name)
        if not is_right:
            raise AuthError(
                Status.INVALID_ARGUMENT, AUTH_FAILED, name if found.password_revision else ""
            )
        token_secret = found.state.token_secret
        if self._tokens.needs_signing_key and not token_secret:
            token_secret = await self._make_signing_key()
        signing_keys = self.known_users.secret_keys.signing_keys(token_secret)
        subject = TokenSubject(
            name, found.password_revision, found.state.auth_revision, signing_keys
        )
        return LogIn(self._tokens.issue(subject, self._clock()), found.revision)

    async def _make_signing_key(self) -> bytes:
        """Creates the signing key of a cluster that started with users and roles from an etcd."""
        signing_key = secrets.token_bytes(SECRET_BYTES)
        await self._connection.execute_unchecked(AuthEnable(signing_key))
        state = (await self.known_users.ask()).state
        if not state.token_secret:
            raise ApiError(Status.UNKNOWN, NO_SIGNING_KEY)
        return state.token_secret
