"""A fake cluster that answers CREDENTIALS requests, and authenticators that use it."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from metastore.client.connections.client_keys import ClientSecurity
from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.calls import ApiError, Caller, Status, UserIdentity
from metastore.etcd.failures import TIMED_OUT
from metastore.transport.protocol.auth_ops import CredentialsOk
from metastore.transport.protocol.envelope import ReadLevel

SECRET = b"s" * 32
CHEAP = 4  # bcrypt's least cost


class FakeCluster:
    """Answers CREDENTIALS requests in the same way as the state machine."""

    def __init__(self) -> None:
        self.is_enabled = True
        self.revision = 5
        self.users: dict[str, tuple[bytes, int]] = {}
        self.secret = SECRET
        self.security: ClientSecurity | None = None
        self.questions: list[str] = []
        self.gate: asyncio.Event | None = None  # replies wait until it is set
        self.has_leader = True
        self.lag = 0  # number of auth revisions by which the own node is behind

    async def execute_unchecked(
        self, operation: Any, *, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> Any:
        user = operation.user
        if level == ReadLevel.LINEARIZABLE and not self.has_leader:
            raise ApiError(Status.UNAVAILABLE, TIMED_OUT)
        self.questions.append(user)
        known = self.users.get(user, (b"", 0))
        revision = self.revision - (self.lag if level == ReadLevel.LOCAL else 0)
        answer = CredentialsOk(9, self.is_enabled, revision, *known, self.secret)
        await (asyncio.sleep(0) if self.gate is None else self.gate.wait())
        return answer


class Setup:
    def __init__(self, spec: str = "simple") -> None:
        self.cluster = FakeCluster()
        self.now_s = 1000.0
        self.passwords = Passwords(CHEAP)
        self.authenticator = self.another(spec)

    def another(self, spec: str = "simple") -> Authenticator:
        """Returns the authenticator of another gateway of the same cluster."""
        cluster: Any = self.cluster
        return Authenticator(
            cluster,
            spec,
            passwords=self.passwords,
            clock=lambda: self.now_s,
            timer=lambda: self.now_s,
        )

    async def add_user(self, name: str, password: str) -> None:
        self.cluster.revision += 1
        hashed = await self.passwords.hash(password)
        self.cluster.users[name] = (hashed, self.cluster.revision)

    async def log_in(self, name: str, password: str) -> str:
        return (await self.authenticator.log_in(name, password)).token

    async def identity(self, token: str = "", certificate: str = "") -> UserIdentity:
        return await self.authenticator.identity_of(Caller(token, certificate))


async def refused(work: Coroutine[Any, Any, Any]) -> tuple[int, str]:
    with pytest.raises(ApiError) as caught:
        await work
    return int(caught.value.code), caught.value.message


async def logged_in(spec: str = "simple") -> tuple[Setup, str]:
    """Returns a cluster with the user ann, and a token of hers."""
    setup = Setup(spec)
    await setup.add_user("ann", "right")
    return setup, await setup.log_in("ann", "right")
