"""The methods whose login the guard checks, in a cluster without a secret."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.access import guard
from metastore.etcd.access.authenticator import INVALID_TOKEN
from metastore.etcd.calls import Caller, Method
from metastore.etcd.tests.access.access_setup import Setup, logged_in, refused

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
