"""The Auth service in front of the real state machine; whole scenarios are compared with etcd in
integration/."""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

import pytest

from metastore.etcd.access.authenticator import AUTH_FAILED, INVALID_TOKEN, Authenticator
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import auth as authpb
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.auth import PASSWORD_EMPTY, AuthService
from metastore.etcd.tests.services.engine_client import EngineNodeClient
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.tokens import Token, format_url
from metastore.transport.protocol.auth_ops import Permission, RoleGrant, TokenAdd, TokenRevoke
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import Result
from metastore.transport.protocol.schema import put, range_

CHEAP = 4  # bcrypt's least cost


class AuthNodeClient(EngineNodeClient):
    execute = NodeClient.execute
    execute_all = NodeClient.execute_all
    execute_unchecked = NodeClient.execute_unchecked
    check = NodeClient.check
    security = None

    def __init__(self) -> None:
        super().__init__()
        self.access: Any = None
        self.performed: list[Operation] = []

    async def _perform(self, operations: Sequence[Operation], *_: Any) -> Sequence[Result]:
        self.performed.append(operations[-1])
        return self.apply(*operations)


class Gateway:
    """One gateway. `other` returns another gateway of the same store, with its own cache."""

    def __init__(self, node_client: AuthNodeClient) -> None:
        self.node_client = node_client
        self.access = Authenticator(node_client, passwords=Passwords(CHEAP))
        node_client.access = self.access
        self.service = AuthService(node_client, self.access)

    def other(self) -> Gateway:
        node_client = AuthNodeClient()
        node_client.state = self.node_client.state
        node_client._index = 1_000_000
        return Gateway(node_client)

    async def log_in(self, name: str, password: str) -> Caller:
        request = rpc.AuthenticateRequest(name=name, password=password)
        return Caller((await self.service.authenticate(request, Caller())).token)

    async def with_root(self) -> Caller:
        """Enables auth for root (password "r") and ann (password "a", no permissions)."""
        nobody, service = Caller(), self.service
        for name in ("root", "ann"):
            await service.user_add(rpc.AuthUserAddRequest(name=name, password=name[0]), nobody)
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        await service.user_grant_role(grant, nobody)
        await service.auth_enable(rpc.AuthEnableRequest(), nobody)
        return await self.log_in("root", "r")


async def outcome(call: Coroutine[Any, Any, Any]) -> Any:
    """Returns the reply of the call, or (code, text) of its error."""
    try:
        return await call
    except ApiError as error:
        return (int(error.code), error.message)


NOBODY = Caller()


@pytest.fixture
def gateway() -> Gateway:
    return Gateway(AuthNodeClient())


def actions_of(node_client: AuthNodeClient) -> list[type]:
    return list(map(type, node_client.performed))


async def test_a_caller_without_permission_causes_no_password_hash(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    await gateway.with_root()
    ann = await gateway.log_in("ann", "a")

    async def never(password: str) -> bytes:
        raise RuntimeError("a hash was made")

    monkeypatch.setattr(gateway.access.passwords, "hash", never)
    service = gateway.service
    for caller, answer in (
        (NOBODY, (3, Reason.USER_EMPTY.message)),
        (ann, (7, Reason.PERMISSION_DENIED.message)),
        (Caller("no token"), (16, INVALID_TOKEN)),
    ):
        add = rpc.AuthUserAddRequest(name="x", password="p")
        assert await outcome(service.user_add(add, caller)) == answer
        change = rpc.AuthUserChangePasswordRequest(name="ann", password="p")
        assert await outcome(service.user_change_password(change, caller)) == answer


@pytest.mark.parametrize("hashed", ["", "a hash"])
async def test_a_change_to_the_empty_password_is_refused(gateway: Gateway, hashed: str) -> None:
    root = await gateway.with_root()
    change = rpc.AuthUserChangePasswordRequest(name="ann", hashedPassword=hashed)
    assert await outcome(gateway.service.user_change_password(change, root)) == (3, PASSWORD_EMPTY)
    assert await outcome(gateway.log_in("ann", "")) == (3, AUTH_FAILED)
    assert (await gateway.log_in("ann", "a")).token


async def test_a_new_user_with_only_a_hash_is_refused(gateway: Gateway) -> None:
    root = await gateway.with_root()
    add = rpc.AuthUserAddRequest(name="ben", hashedPassword="a hash")
    assert await outcome(gateway.service.user_add(add, root)) == (3, PASSWORD_EMPTY)
    assert await outcome(gateway.log_in("ben", "")) == (3, AUTH_FAILED)


async def test_a_user_deleted_through_one_gateway_is_refused_by_another(gateway: Gateway) -> None:
    root = await gateway.with_root()
    ann = await gateway.log_in("ann", "a")
    other = gateway.other()
    get = rpc.AuthUserGetRequest(name="ann")
    for caller in (ann, root):
        assert (await other.service.user_get(get, caller)).HasField("header")
    await gateway.service.user_delete(rpc.AuthUserDeleteRequest(name="ann"), root)
    assert await outcome(other.service.user_get(get, ann)) == (16, INVALID_TOKEN)
    role = rpc.AuthRoleAddRequest(name="role")
    assert (await other.service.role_add(role, root)).HasField("header")


async def test_disabling_auth_invalidates_all_tokens_even_after_it_is_enabled_again(
    gateway: Gateway,
) -> None:
    root = await gateway.with_root()
    other = gateway.other()
    get = rpc.AuthUserGetRequest(name="ann")
    assert (await other.service.user_get(get, root)).HasField("header")
    await gateway.service.auth_disable(rpc.AuthDisableRequest(), root)
    for one in (gateway, other):
        assert await outcome(one.service.user_get(get, root)) == (16, INVALID_TOKEN)
        assert (await one.service.user_get(get, NOBODY)).HasField("header")
    await gateway.service.auth_enable(rpc.AuthEnableRequest(), NOBODY)
    for one in (gateway, other):
        assert await outcome(one.service.user_get(get, root)) == (16, INVALID_TOKEN)
        assert await outcome(one.service.user_get(get, NOBODY)) == (3, Reason.USER_EMPTY.message)


async def test_a_certificate_is_accepted_by_a_gateway_that_cached_auth_as_disabled(
    gateway: Gateway,
) -> None:
    other = gateway.other()
    get = rpc.AuthUserGetRequest(name="ann")
    missing = await outcome(other.service.user_get(get, NOBODY))
    assert missing == (9, "etcdserver: user name not found")
    await gateway.with_root()
    role = rpc.AuthRoleListRequest()
    root = Caller(certificate_name="root")
    assert (await other.service.role_list(role, root)).HasField("header")


async def test_an_invalid_role_grant_by_an_unprivileged_user_returns_permission_denied(
    gateway: Gateway,
) -> None:
    root = await gateway.with_root()
    ann = await gateway.log_in("ann", "a")
    grant = gateway.service.role_grant_permission
    without = rpc.AuthRoleGrantPermissionRequest(name="role")
    unknown = rpc.AuthRoleGrantPermissionRequest(name="role", perm=authpb.Permission(permType=7))
    for request in (without, unknown):
        assert await outcome(grant(request, ann)) == (7, Reason.PERMISSION_DENIED.message)
        assert (await outcome(grant(request, root)))[0] == 3
    assert RoleGrant not in actions_of(gateway.node_client)


KEYS = new_keys()
CALLER = Caller(format_url(Token(KEYS, (new_keys().public,)), ["a"]))
ADD = TokenAdd("web", KEYS.public, ((int(Permission.READWRITE), b"k", b""),), ())


class LaggingNodeClient(AuthNodeClient):
    """Local reads go to `own_node`, which gets only the operations that a test applies there."""

    def __init__(self) -> None:
        super().__init__()
        self.own_node = AuthNodeClient()

    async def _perform(self, operations: Sequence[Operation], *how: Any) -> Sequence[Result]:
        return (self.own_node if how[0] == ReadLevel.LOCAL else self).apply(*operations)


def test_a_new_token_works_at_once_for_local_reads() -> None:
    node_client = Gateway(LaggingNodeClient()).node_client
    node_client.apply(ADD, put(b"k", b"v"))
    result = asyncio.run(node_client.execute(CALLER, range_(b"k"), level=ReadLevel.LOCAL))
    assert result.rows[0][1] == b"v"


async def test_a_revoked_token_cannot_write_although_the_own_node_still_knows_it() -> None:
    node_client = LaggingNodeClient()
    Gateway(node_client)
    for node in (node_client, node_client.own_node):
        node.apply(ADD)
    await node_client.execute(CALLER, range_(b"k"), level=ReadLevel.LOCAL)
    node_client.apply(TokenRevoke("web", 0))
    assert await outcome(node_client.execute(CALLER, put(b"k", b"v"))) == (16, INVALID_TOKEN)
