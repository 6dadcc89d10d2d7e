"""Operations on users and roles: their results, and which of them increase the auth revision.

The table was recorded from etcd 3.5.1, in this order, with the auth revision after each step."""

from typing import Any

import pytest

from metastore.engines.auth import tables
from metastore.engines.auth.operations import NO_ROOM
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
from metastore.transport.protocol import auth_ops
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.schema import Code, Operation

BAD = int(Code.INVALID_ARGUMENT)
FAILED = int(Code.FAILED_PRECONDITION)
OK = (0, 1)

_STEPS: list[tuple[tuple[Any, ...], Any, int]] = [
    ((AuthAction.ENABLE, SECRET), (FAILED, auth_ops.ROOT_NOT_FOUND), 1),
    ((AuthAction.USER_ADD, "", b"x"), (BAD, auth_ops.USER_EMPTY), 1),
    ((AuthAction.USER_ADD, "root", b"r"), OK, 2),
    ((AuthAction.USER_ADD, "root", b"r"), (FAILED, auth_ops.USER_EXISTS), 2),
    ((AuthAction.ENABLE, SECRET), (FAILED, auth_ops.ROOT_ROLE_NOT_FOUND), 2),
    ((AuthAction.ROLE_GET, "root"), (FAILED, auth_ops.ROLE_NOT_FOUND), 2),
    ((AuthAction.USER_GRANT, "root", "root"), OK, 3),
    ((AuthAction.USER_GRANT, "root", "root"), OK, 3),
    ((AuthAction.ROLE_LIST,), (0, 1, ()), 3),
    ((AuthAction.ROLE_ADD, ""), (BAD, auth_ops.ROLE_EMPTY), 3),
    ((AuthAction.ROLE_ADD, "root"), OK, 4),
    ((AuthAction.ROLE_DELETE, "root"), OK, 5),
    ((AuthAction.USER_GET, "root"), (0, 1, ()), 5),
    ((AuthAction.USER_GRANT, "root", "root"), OK, 6),
    ((AuthAction.ROLE_ADD, "r"), OK, 7),
    ((AuthAction.ROLE_ADD, "r"), (FAILED, auth_ops.ROLE_EXISTS), 7),
    ((AuthAction.ROLE_GRANT, "zz", 0, b"a", b""), (FAILED, auth_ops.ROLE_NOT_FOUND), 7),
    ((AuthAction.ROLE_GRANT, "r", 0, b"", b""), OK, 8),
    ((AuthAction.ROLE_REVOKE, "r", b"", b""), OK, 9),
    ((AuthAction.ROLE_GRANT, "r", 0, b"y", b"x"), OK, 10),
    ((AuthAction.ROLE_GRANT, "r", 0, b"y", b""), OK, 11),
    ((AuthAction.ROLE_GRANT, "r", 2, b"a", b"c"), OK, 12),
    (
        (AuthAction.ROLE_GET, "r"),
        (0, 1, ((2, b"a", b"c"), (0, b"y", b""), (0, b"y", b"x"))),
        12,
    ),
    ((AuthAction.ROLE_GRANT, "r", 1, b"y", b"x"), OK, 13),
    ((AuthAction.ROLE_GRANT, "r", 1, b"y", b"x"), OK, 14),
    (
        (AuthAction.ROLE_GET, "r"),
        (0, 1, ((2, b"a", b"c"), (0, b"y", b""), (1, b"y", b"x"))),
        14,
    ),
    ((AuthAction.ROLE_REVOKE, "r", b"y", b"q"), (FAILED, auth_ops.PERMISSION_NOT_GRANTED), 14),
    ((AuthAction.ROLE_REVOKE, "zz", b"y", b""), (FAILED, auth_ops.ROLE_NOT_FOUND), 14),
    ((AuthAction.USER_ADD, "u", b"u"), OK, 15),
    ((AuthAction.USER_ADD, "np", b""), OK, 16),
    ((AuthAction.USER_GRANT, "u", "zz"), (FAILED, auth_ops.ROLE_NOT_FOUND), 16),
    ((AuthAction.USER_GRANT, "zz", "r"), (FAILED, auth_ops.USER_NOT_FOUND), 16),
    ((AuthAction.USER_GRANT, "u", "r"), OK, 17),
    ((AuthAction.USER_GRANT, "u", "root"), OK, 18),
    ((AuthAction.USER_GET, "u"), (0, 1, ("r", "root")), 18),
    ((AuthAction.USER_REVOKE, "np", "r"), (FAILED, auth_ops.ROLE_NOT_GRANTED), 18),
    ((AuthAction.USER_REVOKE, "np", "zz"), (FAILED, auth_ops.ROLE_NOT_GRANTED), 18),
    ((AuthAction.USER_REVOKE, "zz", "zz"), (FAILED, auth_ops.USER_NOT_FOUND), 18),
    ((AuthAction.USER_REVOKE, "u", "root"), OK, 19),
    ((AuthAction.USER_GET, "u"), (0, 1, ("r",)), 19),
    ((AuthAction.USER_CHANGE_PASSWORD, "zz", b""), (FAILED, auth_ops.USER_NOT_FOUND), 19),
    ((AuthAction.USER_CHANGE_PASSWORD, "", b""), (FAILED, auth_ops.USER_NOT_FOUND), 19),
    ((AuthAction.USER_CHANGE_PASSWORD, "u", b"n"), OK, 20),
    ((AuthAction.USER_DELETE, "zz"), (FAILED, auth_ops.USER_NOT_FOUND), 20),
    ((AuthAction.ROLE_DELETE, "zz"), (FAILED, auth_ops.ROLE_NOT_FOUND), 20),
    ((AuthAction.ROLE_GET, ""), (FAILED, auth_ops.ROLE_NOT_FOUND), 20),
    ((AuthAction.USER_GET, ""), (FAILED, auth_ops.USER_NOT_FOUND), 20),
    ((AuthAction.DISABLE,), OK, 20),
    ((AuthAction.STATUS,), (0, 1, False, 20), 20),
    ((AuthAction.ENABLE, SECRET), OK, 20),
    ((AuthAction.ENABLE, SECRET), OK, 20),
    ((AuthAction.STATUS,), (0, 1, True, 20), 20),
    ((AuthAction.USER_DELETE, "root"), (BAD, auth_ops.INVALID_MANAGEMENT), 20),
    ((AuthAction.USER_REVOKE, "root", "root"), (BAD, auth_ops.INVALID_MANAGEMENT), 20),
    ((AuthAction.ROLE_DELETE, "root"), (BAD, auth_ops.INVALID_MANAGEMENT), 20),
    ((AuthAction.USER_GET, "root"), (0, 1, ("root",)), 20),
    ((AuthAction.USER_LIST,), (0, 1, ("np", "root", "u")), 20),
    ((AuthAction.ROLE_LIST,), (0, 1, ("r",)), 20),
    ((AuthAction.ROLE_DELETE, "r"), OK, 21),
    ((AuthAction.USER_GET, "u"), (0, 1, ()), 21),
    ((AuthAction.USER_DELETE, "u"), OK, 22),
    ((AuthAction.DISABLE,), OK, 23),
    ((AuthAction.USER_REVOKE, "root", "root"), OK, 24),
    ((AuthAction.USER_DELETE, "root"), OK, 25),
]


def test_every_auth_operation_has_the_result_and_the_auth_revision_of_etcd() -> None:
    machine = Machine()
    for number, (action, expected, revision) in enumerate(_STEPS):
        assert machine.one(*auth(*action)) == expected, (number, action)
        assert revision_of(machine) == revision, (number, action)
        machine.reload()


def credentials(machine: Machine, user: str) -> Any:
    return machine.read(*auth(AuthAction.CREDENTIALS, user))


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
        (auth(AuthAction.ROLE_ADD, "r"), 2),
        (auth(AuthAction.USER_GRANT, "root", "r"), 2),
        (auth(AuthAction.USER_REVOKE, "root", "r"), 2),
        (auth(AuthAction.USER_CHANGE_PASSWORD, "root", b"hash"), 7),
        (auth(AuthAction.USER_ADD, "u", b""), 7),
    ):
        assert done(machine.one(*operation))
        assert credentials(machine, "root")[5] == password_revision
    assert machine.read(*auth(AuthAction.USER_GET, "root"))[2] == ("root",)


def test_a_recreated_user_has_a_newer_password_revision() -> None:
    machine = guarded()
    machine.run(auth(AuthAction.USER_ADD, "u", b"p"))
    before = credentials(machine, "u")[5]
    machine.run(auth(AuthAction.USER_DELETE, "u"), auth(AuthAction.USER_ADD, "u", b"p"))
    assert credentials(machine, "u")[5] > before


def test_the_token_secret_changes_only_after_auth_was_disabled() -> None:
    machine = guarded()
    another = b"x" * 32
    machine.run(auth(AuthAction.ENABLE, another))
    assert credentials(machine, "root")[6] == SECRET
    machine.run(DISABLE)
    assert credentials(machine, "root")[6] == b""
    machine.run(auth(AuthAction.ENABLE, another))
    assert credentials(machine, "root")[6] == another


@pytest.mark.parametrize(
    "operation",
    [
        auth(AuthAction.USER_ADD, "u" * 99, b""),
        auth(AuthAction.ROLE_ADD, "r" * 99),
        auth(AuthAction.ROLE_GRANT, "role", 2, b"k" * 99, b""),
        auth(AuthAction.USER_CHANGE_PASSWORD, "user", b"p" * 99),
        auth(AuthAction.USER_GRANT, "user", "role"),
    ],
    ids=["a user", "a role", "a permission", "a password", "a role of a user"],
)
def test_an_auth_operation_over_the_size_limit_is_refused_and_changes_nothing(
    operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    machine.run(auth(AuthAction.USER_ADD, "user", b""), auth(AuthAction.ROLE_ADD, "role"))
    before = list(machine.state.meta_rows())
    monkeypatch.setattr(tables, "AUTH_BYTES_MAX", 36)
    assert machine.one(*operation) == (Code.RESOURCE_EXHAUSTED, NO_ROOM)
    assert list(machine.state.meta_rows()) == before
    assert done(machine.one(*auth(AuthAction.USER_DELETE, "user")))
    assert done(machine.one(*auth(AuthAction.ROLE_ADD, "r")))


def test_revoked_permissions_and_deleted_roles_free_their_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tables, "AUTH_BYTES_MAX", 60)
    machine = Machine()
    for _ in range(20):
        machine.reload()
        assert done(machine.one(*auth(AuthAction.ROLE_ADD, "r")))
        assert done(machine.one(*auth(AuthAction.ROLE_GRANT, "r", 0, b"k" * 20, b"")))
        assert done(machine.one(*auth(AuthAction.ROLE_REVOKE, "r", b"k" * 20, b"")))
        assert done(machine.one(*auth(AuthAction.ROLE_DELETE, "r")))


def test_permissions_can_be_revoked_and_roles_deleted_above_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine = guarded()
    machine.run(
        auth(AuthAction.ROLE_ADD, "r"),
        auth(AuthAction.ROLE_GRANT, "r", 0, b"k", b""),
        auth(AuthAction.USER_ADD, "u", b""),
        auth(AuthAction.USER_GRANT, "u", "r"),
    )
    monkeypatch.setattr(tables, "AUTH_BYTES_MAX", 0)
    assert done(machine.one(*auth(AuthAction.ROLE_REVOKE, "r", b"k", b"")))
    assert machine.read(*auth(AuthAction.ROLE_GET, "r"))[2] == ()
    assert done(machine.one(*auth(AuthAction.ROLE_DELETE, "r")))
    assert machine.read(*auth(AuthAction.USER_GET, "u"))[2] == ()


def test_the_roles_of_a_user_are_sorted() -> None:
    machine = guarded()
    for role in ("z", "a", "m"):
        assert done(*machine.run(auth(AuthAction.ROLE_ADD, role)))
        assert done(*machine.run(auth(AuthAction.USER_GRANT, "root", role)))
    assert machine.read(*auth(AuthAction.USER_GET, "root"))[2] == ("a", "m", "root", "z")


def test_the_size_of_a_single_role_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "ROLE_BYTES_MAX", 30)
    machine = Machine()
    machine.run(auth(AuthAction.ROLE_ADD, "r"))
    assert done(machine.one(*auth(AuthAction.ROLE_GRANT, "r", 0, b"k" * 15, b"")))
    refused = machine.one(*auth(AuthAction.ROLE_GRANT, "r", 0, b"l" * 15, b""))
    assert refused == (Code.RESOURCE_EXHAUSTED, NO_ROOM)


def test_a_replica_that_was_restarted_reaches_the_limit_with_the_same_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise one replica would have a user that another one has refused."""

    def accepts(made: tables.AuthTables, bytes_max: int) -> bool:
        monkeypatch.setattr(tables, "AUTH_BYTES_MAX", bytes_max)
        return made.put_user("bob", tables.User(b"hash", 1, ()))

    for bytes_max in range(20, 120):
        running, restarted = tables.AuthTables(), tables.AuthTables()
        monkeypatch.setattr(tables, "AUTH_BYTES_MAX", 1 << 20)
        assert running.put_user("ann", tables.User(b"hash", 1, ()))
        running.enable(SECRET)
        restarted.load(running.meta_rows())
        assert accepts(running, bytes_max) == accepts(restarted, bytes_max), bytes_max
