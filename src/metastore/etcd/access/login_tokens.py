"""Finds the user of a login token, which the Authenticate method has issued.

A token is valid if its signature is right, it has not expired, and its user still has the same
password. The cached users may be too old for a new token, so only `look_up` can reject one.
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from metastore.etcd.access.known_users import AuthState, KnownUser, KnownUsers
from metastore.etcd.access.tokens import Claims, Tokens
from metastore.etcd.calls import UserIdentity
from metastore.transport.protocol.envelope import ReadLevel

# Tokens in the cache. Above this number, the least recently used one is removed, and decoded again
# at its next use.
TOKENS_MAX = 20_000


@dataclass(slots=True)
class _DecodedToken:
    claims: Claims
    signing_key: bytes  # the key that has verified the token
    expires_at: float  # on the monotonic clock; moves with each use if `Tokens.slides` is true


class LoginTokens:
    """Caches decoded tokens, for one event loop. Authenticator describes the arguments."""

    def __init__(
        self,
        tokens: Tokens,
        known_users: KnownUsers,
        *,
        needs_credential: bool,
        clock: Callable[[], float],
        timer: Callable[[], float],
    ) -> None:
        self._tokens = tokens
        self._known_users = known_users
        # While auth is off, the state machine allows everything to the user of a login token.
        self._needs_auth_enabled = needs_credential or not tokens.outlives_auth
        self._clock = clock
        self._timer = timer
        # The most recently used token is last.
        self._decoded: OrderedDict[str, _DecodedToken] = OrderedDict()

    def remembered_or_none(self, token: str) -> UserIdentity | None:
        """Returns the identity if the token is valid for the cached users. This is a hot path."""
        state = self._known_users.state
        decoded = None if state is None else self._decode_or_none(token, state)
        if decoded is None:
            return None
        return self._use_or_none(token, decoded, self._known_users.find(decoded.claims.user))

    async def look_up(self, token: str, level: ReadLevel) -> UserIdentity | None:
        """Returns the identity according to new data, or None if the token is invalid. LOCAL trusts
        the local node if the token is valid there. Raises ApiError."""
        identity = await self._query_or_none(token, level)
        if identity is None and level != ReadLevel.LINEARIZABLE:
            identity = await self._query_or_none(token, ReadLevel.LINEARIZABLE)
        if identity is None:
            self._decoded.pop(token, None)
        return identity

    async def _query_or_none(self, token: str, level: ReadLevel) -> UserIdentity | None:
        """Reads the auth state, which has the signing key, and then the user if necessary."""
        await self._known_users.ask(level=level)
        if (identity := self.remembered_or_none(token)) is not None:
            return identity
        if token not in self._decoded:
            return None  # the check above has rejected the token itself, whoever its user is
        name = self._decoded[token].claims.user
        found = await self._known_users.ask(name, level)
        if level != ReadLevel.LINEARIZABLE:
            # Use the cache instead of `found`, because a lagging node may have sent older data.
            return self.remembered_or_none(token)
        # A newer reply may have cleared the cache in the meantime, so the cache may lack the user.
        user = KnownUser(self._known_users.identity_in(found.state, name), found.password_revision)
        decoded = self._decode_or_none(token, found.state)
        return None if decoded is None else self._use_or_none(token, decoded, user)

    def _decode_or_none(self, token: str, state: AuthState) -> _DecodedToken | None:
        """Decodes and caches the token. Returns None if its signature is wrong, or if no login
        counts in this state."""
        if self._needs_auth_enabled and not state.is_enabled:
            return None
        signing_keys = self._known_users.secret_keys.signing_keys(state.token_secret)
        if (decoded := self._decoded.get(token)) is not None:
            if decoded.signing_key in signing_keys:
                return decoded
            del self._decoded[token]
        for key in signing_keys:
            if (claims := self._tokens.read_or_none(token, key)) is not None:
                # A token contains a wall-clock time. The remaining time is computed once, and then
                # measured with a monotonic timer, which nobody can set.
                left_s = claims.expires_at - self._clock()
                decoded = self._decoded[token] = _DecodedToken(claims, key, self._timer() + left_s)
                if len(self._decoded) > TOKENS_MAX:
                    self._decoded.popitem(last=False)
                return decoded
        return None

    def _use_or_none(
        self, token: str, decoded: _DecodedToken, user: KnownUser | None
    ) -> UserIdentity | None:
        """Records a use of the token, and returns the identity. Returns None if the token has
        expired, the user is unknown, or the password has changed."""
        now_s = self._timer()
        if now_s >= decoded.expires_at:
            del self._decoded[token]
            return None
        if user is None or not decoded.claims.matches_password_revision(user.password_revision):
            return None
        self._decoded.move_to_end(token)
        if self._tokens.slides:
            decoded.expires_at = now_s + self._tokens.ttl_s
        return user.identity
