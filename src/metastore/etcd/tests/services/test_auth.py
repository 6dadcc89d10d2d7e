"""The Auth service in front of the real state machine; whole scenarios are compared with etcd in
integration/."""

import pytest

from metastore.etcd.access.authenticator import INVALID_TOKEN
from metastore.etcd.calls import Caller
from metastore.etcd.protocol.messages import auth as authpb
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.services.auth_link import AuthLink, Gateway, outcome
from metastore.transport.protocol.auth_ops import PERMISSION_DENIED, USER_EMPTY, AuthAction
from metastore.transport.protocol.schema import Op

NOBODY = Caller()


@pytest.fixture
def gateway() -> Gateway:
    return Gateway(AuthLink())


def actions_of(link: AuthLink) -> list[int]:
    return [operation[1] for operation in link.performed if operation[0] == Op.AUTH]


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
        (NOBODY, (3, USER_EMPTY)),
        (ann, (7, PERMISSION_DENIED)),
        (Caller("no token"), (16, INVALID_TOKEN)),
    ):
        add = rpc.AuthUserAddRequest(name="x", password="p")
        assert await outcome(service.user_add(add, caller)) == answer
        change = rpc.AuthUserChangePasswordRequest(name="ann", password="p")
        assert await outcome(service.user_change_password(change, caller)) == answer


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
        assert await outcome(one.service.user_get(get, NOBODY)) == (3, USER_EMPTY)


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
        assert await outcome(grant(request, ann)) == (7, PERMISSION_DENIED)
        assert (await outcome(grant(request, root)))[0] == 3
    assert AuthAction.ROLE_GRANT not in actions_of(gateway.link)
