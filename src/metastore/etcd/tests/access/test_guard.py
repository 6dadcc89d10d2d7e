"""The methods whose login the guard checks, and the streams of tokens."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from metastore.etcd.access import guard
from metastore.etcd.access.authenticator import INVALID_TOKEN, Authenticator
from metastore.etcd.calls import Caller, Method
from metastore.etcd.protocol.messages import election, rpc
from metastore.etcd.tests.access.access_setup import Setup, logged_in, refused
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.protocol.auth_ops import CredentialsOk, TokenGet, TokenRecord, TokensOk
from metastore.transport.protocol.envelope import ReadLevel

EMPTY = (3, "etcdserver: user name is empty")
EACH = pytest.mark.parametrize("name", ["Status", "MemberList", "MoveLeader", "Downgrade"])


async def call(setup: Setup, name: str, token: str = "", certificate: str = "") -> Any:
    """Returns the caller that reaches the handler."""

    async def handler(request: Any, caller: Caller) -> Caller:
        return caller

    method = Method("service", name, object, False, False, handler, None)
    guarded = guard.Guard(setup.authenticator).guarded(method)
    return await guarded.handler(None, Caller(token, certificate))


@EACH
async def test_a_login_is_required_once_another_gateway_enables_auth(name: str) -> None:
    setup = Setup()
    setup.cluster.is_enabled = False
    assert await call(setup, name) == await call(setup, name, "expired") == Caller()
    setup.cluster.is_enabled = True
    assert await refused(call(setup, name)) == EMPTY
    assert await refused(call(setup, name, "expired")) == (16, INVALID_TOKEN)


@EACH
async def test_checking_a_login_needs_no_leader(name: str) -> None:
    setup, token = await logged_in()
    setup.authenticator, setup.cluster.has_leader = setup.another(), False
    assert await call(setup, name, token) == Caller(token)
    assert await call(setup, name, certificate="ann") == Caller("", "ann")
    assert await refused(call(setup, name)) == EMPTY


async def test_status_uses_the_cached_auth_state_while_the_node_serves_no_reads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(guard, "STATUS_WAIT_S", 0.01)
    setup, token = await logged_in()
    setup.cluster.gate = asyncio.Event()
    assert await call(setup, "Status", token) == Caller(token)
    assert await refused(call(setup, "Status")) == EMPTY
    setup.cluster.gate.set()
    await setup.authenticator.refresh()


class LaggingNode:
    """The local node is at revision 9, and has missed the revocation of all tokens."""

    security = None

    async def execute_unchecked(
        self, operation: Any, *, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> Any:
        is_local = level == ReadLevel.LOCAL
        revision, auth_revision = (9, 5) if is_local else (10, 6)
        if isinstance(operation, TokenGet):
            record = TokenRecord("web", 5, operation.key, (), (), ())
            return TokensOk(revision, (record,) if is_local else ())
        return CredentialsOk(revision, False, auth_revision, b"", 0, b"")


@pytest.mark.parametrize(
    "change", [rpc.WatchResponse(events=[{}]), election.LeaderResponse()], ids=["watch", "observe"]
)
async def test_a_lagging_node_does_not_vouch_for_changes_that_it_has_not_seen(change: Any) -> None:
    async def handler(request: Any, caller: Caller) -> AsyncIterator[Any]:
        for change.header.revision in (9, 10):
            yield change

    node: Any = LaggingNode()
    method = Method("service", "name", object, False, True, handler, None)
    caller = Caller(format_url(Token(new_keys(), (new_keys().public,)), ["a"]))
    replies = guard.Guard(Authenticator(node)).guarded(method).handler(None, caller)
    assert (await anext(replies)).header.revision == 9
    assert await refused(anext(replies)) == (16, INVALID_TOKEN)


class ChangingNode:
    """A node at which every token has the permissions `grants`."""

    security = None
    auth_revision = 5
    grants: tuple[tuple[int, bytes, bytes], ...] = ()

    async def execute_unchecked(self, operation: Any, **_: Any) -> Any:
        if isinstance(operation, TokenGet):
            return TokensOk(9, (TokenRecord("web", 5, operation.key, (), self.grants, ()),))
        return CredentialsOk(9, False, self.auth_revision, b"", 0, b"")


async def test_a_stream_ends_if_a_permission_comes_and_goes_between_two_responses() -> None:
    node: Any = ChangingNode()

    async def requests() -> AsyncIterator[Any]:
        node.auth_revision, node.grants = 6, ((0, b"k", b""),)
        yield rpc.WatchRequest(create_request={"key": b"k"})
        node.auth_revision, node.grants = 7, ()

    async def handler(requests: Any, caller: Caller) -> AsyncIterator[Any]:
        for _ in [request async for request in requests]:
            yield rpc.WatchResponse(created=True)

    method = Method("service", "Watch", rpc.WatchRequest, True, True, handler, None)
    caller = Caller(format_url(Token(new_keys(), (new_keys().public,)), ["a"]))
    replies = guard.Guard(Authenticator(node)).guarded(method).handler(requests(), caller)
    assert await refused(anext(replies)) == (14, guard.RIGHTS_CHANGED)
