"""Operations on users and roles: their results, and which of them increase the auth revision.

The table was recorded from etcd 3.5.1, in this order, with the auth revision after each step."""

from typing import Any

import pytest

from metastore.engines.auth import tables
from metastore.engines.tests.auth_machine import (
    DISABLE,
    ENABLE,
    ROOT_IS_THERE,
    SECRET,
    done,
    guarded,
    revision_of,
)
from metastore.engines.tests.state_machine import Machine
from metastore.transport.protocol import rules
from metastore.transport.protocol.auth_ops import (
    AuthDisable,
    AuthEnable,
    AuthStatus,
    CredentialsGet,
    ListRoles,
    ListUsers,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserGet,
    UserGrant,
    UserRevoke,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import Code

BAD = int(Code.INVALID_ARGUMENT)
FAILED = int(Code.FAILED_PRECONDITION)
OK = (0, 1)

_STEPS: list[tuple[tuple[Any, ...], Any, int]] = [
    (AuthEnable(SECRET), (FAILED, "ROOT_NOT_FOUND"), 1),
    (UserAdd("", b"x"), (BAD, "USER_EMPTY"), 1),
    (UserAdd("root", b"r"), OK, 2),
    (UserAdd("root", b"r"), (FAILED, "USER_EXISTS"), 2),
    (AuthEnable(SECRET), (FAILED, "ROOT_ROLE_NOT_FOUND"), 2),
    (RoleGet("root"), (FAILED, "ROLE_NOT_FOUND"), 2),
    (UserGrant("root", "root"), OK, 3),
    (UserGrant("root", "root"), OK, 3),
    (ListRoles(), (0, 1, ()), 3),
    (RoleAdd(""), (BAD, "ROLE_EMPTY"), 3),
    (RoleAdd("root"), OK, 4),
    (RoleDelete("root"), OK, 5),
    (UserGet("root"), (0, 1, ()), 5),
    (UserGrant("root", "root"), OK, 6),
    (RoleAdd("r"), OK, 7),
    (RoleAdd("r"), (FAILED, "ROLE_EXISTS"), 7),
    (RoleGrant("zz", 0, b"a", b""), (FAILED, "ROLE_NOT_FOUND"), 7),
    (RoleGrant("r", 0, b"", b""), OK, 8),
    (RoleRevoke("r", b"", b""), OK, 9),
    (RoleGrant("r", 0, b"y", b"x"), OK, 10),
    (RoleGrant("r", 0, b"y", b""), OK, 11),
    (RoleGrant("r", 2, b"a", b"c"), OK, 12),
    (
        RoleGet("r"),
        (0, 1, ((2, b"a", b"c"), (0, b"y", b""), (0, b"y", b"x"))),
        12,
    ),
    (RoleGrant("r", 1, b"y", b"x"), OK, 13),
    (RoleGrant("r", 1, b"y", b"x"), OK, 14),
    (
        RoleGet("r"),
        (0, 1, ((2, b"a", b"c"), (0, b"y", b""), (1, b"y", b"x"))),
        14,
    ),
    (RoleRevoke("r", b"y", b"q"), (FAILED, "PERMISSION_NOT_GRANTED"), 14),
    (RoleRevoke("zz", b"y", b""), (FAILED, "ROLE_NOT_FOUND"), 14),
    (UserAdd("u", b"u"), OK, 15),
    (UserAdd("np", b""), OK, 16),
    (UserGrant("u", "zz"), (FAILED, "ROLE_NOT_FOUND"), 16),
    (UserGrant("zz", "r"), (FAILED, "USER_NOT_FOUND"), 16),
    (UserGrant("u", "r"), OK, 17),
    (UserGrant("u", "root"), OK, 18),
    (UserGet("u"), (0, 1, ("r", "root")), 18),
    (UserRevoke("np", "r"), (FAILED, "ROLE_NOT_GRANTED"), 18),
    (UserRevoke("np", "zz"), (FAILED, "ROLE_NOT_GRANTED"), 18),
    (UserRevoke("zz", "zz"), (FAILED, "USER_NOT_FOUND"), 18),
    (UserRevoke("u", "root"), OK, 19),
    (UserGet("u"), (0, 1, ("r",)), 19),
    (UserChangePassword("zz", b""), (FAILED, "USER_NOT_FOUND"), 19),
    (UserChangePassword("", b""), (FAILED, "USER_NOT_FOUND"), 19),
    (UserChangePassword("u", b"n"), OK, 20),
    (UserDelete("zz"), (FAILED, "USER_NOT_FOUND"), 20),
    (RoleDelete("zz"), (FAILED, "ROLE_NOT_FOUND"), 20),
    (RoleGet(""), (FAILED, "ROLE_NOT_FOUND"), 20),
    (UserGet(""), (FAILED, "USER_NOT_FOUND"), 20),
    (AuthDisable(), OK, 20),
    (AuthStatus(), (0, 1, False, 20), 20),
    (AuthEnable(SECRET), OK, 20),
    (AuthEnable(SECRET), OK, 20),
    (AuthStatus(), (0, 1, True, 20), 20),
    (UserDelete("root"), (BAD, "INVALID_MANAGEMENT"), 20),
    (UserRevoke("root", "root"), (BAD, "INVALID_MANAGEMENT"), 20),
    (RoleDelete("root"), (BAD, "INVALID_MANAGEMENT"), 20),
    (UserGet("root"), (0, 1, ("root",)), 20),
    (ListUsers(), (0, 1, ("np", "root", "u")), 20),
    (ListRoles(), (0, 1, ("r",)), 20),
    (RoleDelete("r"), OK, 21),
    (UserGet("u"), (0, 1, ()), 21),
    (UserDelete("u"), OK, 22),
    (AuthDisable(), OK, 23),
    (UserRevoke("root", "root"), OK, 24),
    (UserDelete("root"), OK, 25),
]


def test_every_auth_operation_has_the_result_and_the_auth_revision_of_etcd() -> None:
    machine = Machine()
    for number, (action, expected, revision) in enumerate(_STEPS):
        assert machine.one(action) == expected, (number, action)
        assert revision_of(machine) == revision, (number, action)
        machine.reload()


def credentials(machine: Machine, user: str) -> Any:
    return machine.read(CredentialsGet(user))


def test_credentials_contain_the_password_hash_and_the_token_secret() -> None:
    machine = Machine()
    assert credentials(machine, "root") == (0, 1, False, 1, b"", 0, b"")
    assert done(*machine.run(*ROOT_IS_THERE))
    assert credentials(machine, "root") == (0, 1, False, 3, b"hash", 2, b"")
    machine.run(ENABLE)
    assert credentials(machine, "root") == (0, 1, True, 3, b"hash", 2, SECRET)
    assert credentials(machine, "nobody") == (0, 1, True, 3, b"", 0, SECRET)


def test_only_a_password_change_increases_the_password_revision() -> None:
    machine = guarded()
    for operation, password_revision in (
        (RoleAdd("r"), 2),
        (UserGrant("root", "r"), 2),
        (UserRevoke("root", "r"), 2),
        (UserChangePassword("root", b"hash"), 7),
        (UserAdd("u", b""), 7),
    ):
        assert done(machine.one(operation))
        assert credentials(machine, "root")[5] == password_revision
    assert machine.read(UserGet("root"))[2] == ("root",)


def test_a_recreated_user_has_a_newer_password_revision() -> None:
    machine = guarded()
    machine.run(UserAdd("u", b"p"))
    before = credentials(machine, "u")[5]
    machine.run(UserDelete("u"), UserAdd("u", b"p"))
    assert credentials(machine, "u")[5] > before


def test_the_token_secret_changes_only_after_auth_was_disabled() -> None:
    machine = guarded()
    another = b"x" * 32
    machine.run(AuthEnable(another))
    assert credentials(machine, "root")[6] == SECRET
    machine.run(DISABLE)
    assert credentials(machine, "root")[6] == b""
    machine.run(AuthEnable(another))
    assert credentials(machine, "root")[6] == another


@pytest.mark.parametrize(
    "operation",
    [
        UserAdd("u" * 99, b""),
        RoleAdd("r" * 99),
        RoleGrant("role", 2, b"k" * 99, b""),
        UserChangePassword("user", b"p" * 99),
        UserGrant("user", "role"),
    ],
    ids=["a user", "a role", "a permission", "a password", "a role of a user"],
)
def test_an_auth_operation_over_the_size_limit_is_refused_and_changes_nothing(
    operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    machine.run(UserAdd("user", b""), RoleAdd("role"))
    before = list(machine.state.meta_rows())
    monkeypatch.setattr(rules, "AUTH_BYTES_MAX", 36)
    assert machine.one(operation) == (Code.RESOURCE_EXHAUSTED, "AUTH_TOO_LARGE")
    assert list(machine.state.meta_rows()) == before
    assert done(machine.one(UserDelete("user")))
    assert done(machine.one(RoleAdd("r")))


def test_revoked_permissions_and_deleted_roles_free_their_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rules, "AUTH_BYTES_MAX", 60)
    machine = Machine()
    for _ in range(20):
        machine.reload()
        assert done(machine.one(RoleAdd("r")))
        assert done(machine.one(RoleGrant("r", 0, b"k" * 20, b"")))
        assert done(machine.one(RoleRevoke("r", b"k" * 20, b"")))
        assert done(machine.one(RoleDelete("r")))


def test_permissions_can_be_revoked_and_roles_deleted_above_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = guarded()
    machine.run(
        RoleAdd("r"),
        RoleGrant("r", 0, b"k", b""),
        UserAdd("u", b""),
        UserGrant("u", "r"),
    )
    monkeypatch.setattr(rules, "AUTH_BYTES_MAX", 0)
    assert done(machine.one(RoleRevoke("r", b"k", b"")))
    assert machine.read(RoleGet("r"))[2] == ()
    assert done(machine.one(RoleDelete("r")))
    assert machine.read(UserGet("u"))[2] == ()


def test_the_roles_of_a_user_are_sorted() -> None:
    machine = guarded()
    for role in ("z", "a", "m"):
        assert done(*machine.run(RoleAdd(role)))
        assert done(*machine.run(UserGrant("root", role)))
    assert machine.read(UserGet("root"))[2] == ("a", "m", "root", "z")


def test_the_size_of_a_single_role_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "ROLE_BYTES_MAX", 30)
    machine = Machine()
    machine.run(RoleAdd("r"))
    assert done(machine.one(RoleGrant("r", 0, b"k" * 15, b"")))
    refused = machine.one(RoleGrant("r", 0, b"l" * 15, b""))
    assert refused == (Code.RESOURCE_EXHAUSTED, "AUTH_TOO_LARGE")


def test_a_replica_that_was_restarted_reaches_the_limit_with_the_same_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise one replica would have a user that another one has refused."""

    def accepts(made: tables.AuthTables, bytes_max: int) -> bool:
        monkeypatch.setattr(rules, "AUTH_BYTES_MAX", bytes_max)
        return made.put_user("bob", tables.User(b"hash", 1, ()))

    for bytes_max in range(20, 120):
        running, restarted = tables.AuthTables(), tables.AuthTables()
        monkeypatch.setattr(rules, "AUTH_BYTES_MAX", 1 << 20)
        assert running.put_user("ann", tables.User(b"hash", 1, ()))
        running.enable(SECRET)
        restarted.load(running.meta_rows())
        assert accepts(running, bytes_max) == accepts(restarted, bytes_max), bytes_max
