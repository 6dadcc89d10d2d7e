"""Identifies callers by the tokens of `metastore token create`.

Such a token contains a private key. The gateway derives the public key, and names it in the header
of each request. The state machine then decides, also while etcd's auth is off. The cache here only
keeps the requests of unknown tokens out of the log.

A token also names the cluster's public key. At the client socket, the handshake fails if that key
is outdated. Here, this module refuses such a token.
"""

import math
import time
from collections import OrderedDict
from typing import Any, NamedTuple

from metastore.etcd.access.identity import Identity
from metastore.etcd.access.known_users import KnownUsers
from metastore.etcd.node_client import NodeClient
from metastore.transport.encryption.tokens import token_or_none
from metastore.transport.protocol.auth_ops import ROOT, AuthAction, auth
from metastore.transport.protocol.envelope import ReadLevel

TOKENS_MAX = 20_000
REREAD_S = 1.0  # between two reads of the secret file


class KnownToken(NamedTuple):
    """A token at the auth revision of its `identity`. `rights` contains the permissions of its
    user, and ROOT if the user has this role. `revision` is a revision of the store at which the
    token had these rights."""

    identity: Identity
    rights: frozenset[Any]
    revision: int
    cluster_keys: tuple[str, ...]


class ClusterTokens:
    """The cache of valid tokens by their text, for one event loop."""

    def __init__(self, link: NodeClient, known_users: KnownUsers) -> None:
        self._link = link
        self._known_users = known_users
        self._tokens: OrderedDict[str, KnownToken] = OrderedDict()
        self._cluster_keys: set[str] = set()
        self._read_s = -math.inf

    def _is_outdated(self, cluster_keys: tuple[str, ...]) -> bool:
        """Returns whether a token with these keys is older than the last rotation of the secret."""
        security, now = self._link.security, time.monotonic()
        if security is None:
            return False
        if now - self._read_s >= REREAD_S:
            self._cluster_keys = {curve.server_key for curve in security.curves()}
            self._read_s = now
        return self._cluster_keys.isdisjoint(cluster_keys)

    def is_token(self, text: str) -> bool:
        """Returns whether the text has the form of a token."""
        return text in self._tokens or token_or_none(text) is not None

    def remembered_or_none(self, text: str) -> Identity | None:
        """Returns the identity if users and roles have not changed since the token was read."""
        known = self._tokens.get(text)
        if known is None or known.identity.auth_revision != self._known_users.nobody.auth_revision:
            return None
        return None if self._is_outdated(known.cluster_keys) else known.identity

    async def look_up(self, text: str, level: ReadLevel) -> KnownToken | None:
        """Returns the token as it is after this call, or None if the cluster does not know it.
        LOCAL accepts the state of the own node if the token exists there. Raises ApiError."""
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
        question = auth(AuthAction.TOKEN_GET, key)
        rows = (await self._link.ask_as_gateway(question, level=level))[2]
        if not rows and level != ReadLevel.LINEARIZABLE:  # the own node may lack a new token
            rows = (await self._link.ask_as_gateway(question))[2]
        if not rows:
            return None
        ((user, _, _, roles, grants),) = rows
        rights = frozenset((*map(tuple, grants), *({ROOT} & set(roles))))
        identity = Identity(user, found.state.auth_revision, key)
        known = KnownToken(identity, rights, found.revision, token.cluster_keys)
        self._tokens[text] = known
        if len(self._tokens) > TOKENS_MAX:
            self._tokens.popitem(last=False)
        return known
