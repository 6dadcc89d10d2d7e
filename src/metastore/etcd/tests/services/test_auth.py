"""The Auth service in front of the real state machine; whole scenarios are compared with etcd in
integration/."""

import pytest

from metastore.etcd.access.authenticator import AUTH_FAILED, INVALID_TOKEN, NO_PASSWORD
from metastore.etcd.calls import Caller
from metastore.etcd.protocol.messages import auth as authpb
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.services.auth_link import AuthLink, Gateway, outcome, play
from metastore.etcd.tests.services.engine_link import header
from metastore.transport.protocol.auth_ops import PERMISSION_DENIED, USER_EMPTY, AuthAction
from metastore.transport.protocol.schema import Op, put

NOBODY = Caller()


def actions_of(link: AuthLink) -> list[int]:
    return [operation[1] for operation in link.performed if operation[0] == Op.AUTH]


def test_every_answer_has_a_header() -> None:
    async def body(gateway: Gateway) -> None:
        root = await gateway.with_root()
        gateway.link.apply(put(b"k", b"v"))
        status = await gateway.service.auth_status(rpc.AuthStatusRequest(), root)
        assert status == rpc.AuthStatusResponse(header=header(2), enabled=True, authRevision=4)
        request = rpc.AuthenticateRequest(name="ann", password="a")
        reply = await gateway.service.authenticate(request, NOBODY)
        assert reply.header == header(2)
        users = await gateway.service.user_list(rpc.AuthUserListRequest(), root)
        assert users == rpc.AuthUserListResponse(header=header(2), users=["ann", "root"])
        added = await gateway.service.role_add(rpc.AuthRoleAddRequest(name="r"), root)
        assert added == rpc.AuthRoleAddResponse(header=header(2))

    play(body)


def test_a_caller_without_permission_causes_no_password_hash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def body(gateway: Gateway) -> None:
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

    play(body)


def test_a_password_hash_sent_by_the_client_is_ignored() -> None:
    async def body(gateway: Gateway) -> None:
        root = await gateway.with_root()
        add = rpc.AuthUserAddRequest(name="ben", password="own", hashedPassword="!!!")
        await gateway.service.user_add(add, root)
        assert (await gateway.log_in("ben", "own")).token

    play(body)


def test_a_user_created_without_a_password_cannot_get_one_by_a_password_change() -> None:
    async def body(gateway: Gateway) -> None:
        root = await gateway.with_root()
        options = authpb.UserAddOptions(no_password=True)
        await gateway.service.user_add(rpc.AuthUserAddRequest(name="ben", options=options), root)
        change = rpc.AuthUserChangePasswordRequest(name="ben", password="new")
        await gateway.service.user_change_password(change, root)
        assert await outcome(gateway.log_in("ben", "new")) == (2, NO_PASSWORD)
        # But the user exists, so that a client certificate can identify it.
        assert (await gateway.access.credentials("ben")).password_revision > 0

    play(body)


def test_a_password_change_applies_immediately_on_the_gateway_that_made_it() -> None:
    async def body(gateway: Gateway) -> None:
        root = await gateway.with_root()
        ann = await gateway.log_in("ann", "a")
        get = rpc.AuthUserGetRequest(name="ann")
        assert (await gateway.service.user_get(get, ann)).HasField("header")
        change = rpc.AuthUserChangePasswordRequest(name="ann", password="new")
        await gateway.service.user_change_password(change, root)
        assert await outcome(gateway.service.user_get(get, ann)) == (16, INVALID_TOKEN)
        assert await outcome(gateway.log_in("ann", "a")) == (3, AUTH_FAILED)
        assert (await gateway.log_in("ann", "new")).token

    play(body)


def test_a_user_deleted_through_one_gateway_is_refused_by_another() -> None:
    async def body(gateway: Gateway) -> None:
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

    play(body)


def test_disabling_auth_invalidates_all_tokens_even_after_it_is_enabled_again() -> None:
    async def body(gateway: Gateway) -> None:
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

    play(body)


def test_a_certificate_is_accepted_by_a_gateway_that_cached_auth_as_disabled() -> None:
    async def body(gateway: Gateway) -> None:
        other = gateway.other()
        get = rpc.AuthUserGetRequest(name="ann")
        missing = await outcome(other.service.user_get(get, NOBODY))
        assert missing == (9, "etcdserver: user name not found")
        await gateway.with_root()
        role = rpc.AuthRoleListRequest()
        root = Caller(certificate_name="root")
        assert (await other.service.role_list(role, root)).HasField("header")

    play(body)


def test_an_invalid_role_grant_by_an_unprivileged_user_returns_permission_denied() -> None:
    async def body(gateway: Gateway) -> None:
        root = await gateway.with_root()
        ann = await gateway.log_in("ann", "a")
        grant = gateway.service.role_grant_permission
        without = rpc.AuthRoleGrantPermissionRequest(name="role")
        unknown = rpc.AuthRoleGrantPermissionRequest(
            name="role", perm=authpb.Permission(permType=7)
        )
        for request in (without, unknown):
            assert await outcome(grant(request, ann)) == (7, PERMISSION_DENIED)
            assert (await outcome(grant(request, root)))[0] == 3
        assert AuthAction.ROLE_GRANT not in actions_of(gateway.link)

    play(body)
