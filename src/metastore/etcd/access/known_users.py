"""Caches the auth state and the users, and reads them from the node when necessary.

Used by authenticator.py. The cache may be outdated, but the state machine refuses requests with an
outdated auth revision. Then the data are read again. Many callers share one request.
"""

import asyncio
from collections import OrderedDict
from typing import NamedTuple

from metastore.etcd.access.identity import Identity
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.envelope import ReadLevel

USERS_MAX = 10_000

_Question = tuple[str, ReadLevel]  # (name of the user, read level)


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
    identity: Identity
    password_revision: int


class KnownUsers:
    """The cache, for one event loop. `state` is None until the first reply. `nobody` is the
    identity of anonymous callers in this state."""

    def __init__(self, link: NodeClient) -> None:
        self.state: AuthState | None = None
        self.nobody = Identity("", 0)
        self._link = link
        self._users: OrderedDict[str, KnownUser] = OrderedDict()  # in the current state
        self._sent_count = 0  # number of requests so far
        self._stored_number = 0  # number of the newest request whose reply was stored
        self._waiting: dict[_Question, asyncio.Task[Credentials]] = {}  # not sent yet
        self._under_way: dict[_Question, asyncio.Task[Credentials]] = {}

    def __len__(self) -> int:
        return len(self._users)

    def find(self, name: str) -> KnownUser | None:
        return self._users.get(name)

    async def ask(self, name: str = "", level: ReadLevel = ReadLevel.LINEARIZABLE) -> Credentials:
        """Reads the auth state and the credentials of the user `name`, if one is given.

        The request is always sent after this call. A caller that was refused needs newer data than
        a request that was already sent may return. Callers with the same question share one
        request. LOCAL reads from the own node, which may be behind, but needs no leader. Raises
        ApiError."""
        question = name, level
        task = self._waiting.get(question)
        if task is None:
            task = asyncio.create_task(self._ask(question, self._under_way.get(question)))
            self._waiting[question] = task
        # If one caller is cancelled, the request continues for the other callers.
        return await asyncio.shield(task)

    async def _ask(
        self, question: _Question, previous: "asyncio.Task[Credentials] | None"
    ) -> Credentials:
        name, level = question
        if previous is not None:
            await asyncio.wait((previous,))
        self._under_way[question] = self._waiting.pop(question)
        self._sent_count += 1
        number = self._sent_count
        try:
            operation = auth(AuthAction.CREDENTIALS, name)
            result = await self._link.ask_as_gateway(operation, level=level)
        finally:
            del self._under_way[question]
        _, revision, is_enabled, auth_revision, password_hash, password_revision, secret = result
        state = AuthState(is_enabled, auth_revision, secret)
        found = Credentials(state, revision, password_hash, password_revision)
        # The own node may be behind earlier replies of the cluster. Newer data in the cache are
        # kept.
        known_revision = 0 if self.state is None else self.state.auth_revision
        if level == ReadLevel.LINEARIZABLE or auth_revision >= known_revision:
            self._store(name, found, number)
        return found

    def _store(self, name: str, found: Credentials, number: int) -> None:
        state = found.state
        if number > self._stored_number:
            self._stored_number = number
            if state != self.state:
                self.state = state
                self.nobody = Identity("", state.auth_revision)
                self._users.clear()
        # Otherwise a newer request was answered first, and its reply counts.
        if found.password_revision and state == self.state:
            identity = Identity(name, state.auth_revision)
            self._users[name] = KnownUser(identity, found.password_revision)
            if len(self._users) > USERS_MAX:
                self._users.popitem(last=False)
