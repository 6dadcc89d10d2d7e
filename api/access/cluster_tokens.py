"""Identifies callers by the tokens of `metastore token create`.

Such a token contains a private key. The gateway derives the public key, and names it in the header
of each request. The state machine then decides, also while etcd's auth is off. The cache here only
keeps the requests of unknown tokens out of the log.
"""

from collections import OrderedDict
from typing import Any, NamedTuple

from metastore.api.access.known_users import KnownUsers
from metastore.api.node_client import Identity, NodeClient
from metastore.transport.encryption.tokens import public_key_or_none
from metastore.transport.protocol.auth_ops import ROOT, AuthAction, auth
from metastore.transport.protocol.envelope import ReadLevel

TOKENS_MAX = 20_000


class KnownToken(NamedTuple):
    """A token at the auth revision of its `identity`. `rights` contains the permissions of its
    user, and ROOT if the user has this role. `revision` is a revision of the store at which the
    token had these rights."""

    identity: Identity
    rights: frozenset[Any]
    revision: int


class ClusterTokens:
    """The cache of valid tokens by their text, for one event loop."""

    def __init__(self, link: NodeClient, known_users: KnownUsers) -> None:
        self._link = link
        self._known_users = known_users
        self._tokens: OrderedDict[str, KnownToken] = OrderedDict()

    def is_token(self, text: str) -> bool:
        """Returns whether the text has the form of a token."""
        return text in self._tokens or public_key_or_none(text) is not None

    def remembered_or_none(self, text: str) -> Identity | None:
        """Returns the identity if users and roles have not changed since the token was read."""
        known = self._tokens.get(text)
        if known is None or known.identity.auth_revision != self._known_users.nobody.auth_revision:
            return None
        return known.identity

    async def look_up(self, text: str, level: ReadLevel) -> KnownToken | None:
        """Returns the token as it is after this call, or None if the cluster does not know it.
        LOCAL accepts the state of the own node if the token exists there. Raises ApiError."""
        found = await self._known_users.ask(level=level)
        known = self._tokens.get(text)
        if known is not None and known.identity.auth_revision == found.state.auth_revision:
            return known._replace(revision=found.revision)
        self._tokens.pop(text, None)
        key = public_key_or_none(text) or ""
        question = auth(AuthAction.TOKEN_GET, key)
        rows = (await self._link.ask_as_gateway(question, level=level))[2]
        if not rows and level != ReadLevel.LINEARIZABLE:  # the own node may lack a new token
            rows = (await self._link.ask_as_gateway(question))[2]
        if not rows:
            return None
        ((user, _, _, roles, grants),) = rows
        rights = frozenset((*map(tuple, grants), *({ROOT} & set(roles))))
        identity = Identity(user, found.state.auth_revision, key)
        known = self._tokens[text] = KnownToken(identity, rights, found.revision)
        if len(self._tokens) > TOKENS_MAX:
            self._tokens.popitem(last=False)
        return known
