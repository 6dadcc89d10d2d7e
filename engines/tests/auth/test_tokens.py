"""Tokens in the state: a token belongs to an ordinary user, and is added in one step."""

import pytest

from metastore.engines.auth import tables
from metastore.engines.tests.auth_machine import BOTH, READ, add_user, done, key_of, token_add
from metastore.engines.tests.state_machine import Machine
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.schema import Code, Operation

JOBS, CONFIG = (BOTH, b"jobs/", b"jobs0"), (READ, b"config/", b"config0")


def listed(machine: Machine) -> list[tuple[str, int]]:
    return [row[:2] for row in machine.read(*auth(AuthAction.TOKEN_LIST))[2]]


def test_a_token_with_permissions_creates_an_ordinary_user_and_role() -> None:
    machine = Machine()
    added = machine.one(*token_add("web", JOBS, CONFIG))
    assert added == (0, 1, (("web", 2, key_of("web"), ("web",), (CONFIG, JOBS)),))
    assert machine.read(*auth(AuthAction.USER_GET, "web"))[2] == ("web",)
    assert machine.read(*auth(AuthAction.ROLE_GET, "web"))[2] == (CONFIG, JOBS)
    machine.run(auth(AuthAction.ROLE_REVOKE, "web", *JOBS[1:]))
    assert machine.read(*auth(AuthAction.TOKEN_LIST))[2][0][4] == (CONFIG,)


def test_a_further_token_keeps_the_permissions_of_its_user_unless_it_names_new_ones() -> None:
    machine = Machine()
    add_user(machine, "web", JOBS)
    assert machine.one(*token_add("web"))[2][0][4] == (JOBS,)
    assert machine.one(*token_add("web", CONFIG, key="second"))[2][0][4] == (CONFIG,)
    assert machine.state.auth.users["web"].password_hash == b"hash"


def test_one_token_of_a_user_or_all_of_them_can_be_revoked() -> None:
    machine = Machine()
    machine.run(*(token_add("web", JOBS, key=key) for key in "cba"), token_add("api", JOBS))
    assert listed(machine) == [("api", 5), ("web", 2), ("web", 3), ("web", 4)]
    assert machine.one(*auth(AuthAction.TOKEN_REVOKE, "web", 5))[0] == Code.NOT_FOUND
    assert len(machine.one(*auth(AuthAction.TOKEN_REVOKE, "web", 3))[2]) == 1
    assert len(machine.one(*auth(AuthAction.TOKEN_REVOKE, "web", 0))[2]) == 2
    assert listed(machine) == [("api", 5)]


def test_a_new_user_does_not_inherit_the_tokens_of_a_deleted_one() -> None:
    machine = Machine()
    machine.run(token_add("web", JOBS), token_add("api", JOBS))
    assert done(*machine.run(auth(AuthAction.USER_DELETE, "web")))
    machine.run(auth(AuthAction.USER_ADD, "web", b""))
    assert listed(machine) == [("api", 3)]


REFUSED: dict[str, Operation] = {
    "user name is empty": token_add("", JOBS),
    "there is no user 'new'": token_add("new"),
    "a token with this key exists": token_add("new", JOBS, key="web"),
    "the role root allows everything": token_add("root", JOBS),
    "the user 'operator' has other roles": token_add("operator", JOBS),
    "other users have the role 'web'": token_add("web", CONFIG, key="second"),
    "exceed the size limit": token_add("new", JOBS),
    "40 characters": auth(AuthAction.TOKEN_ADD, "web", "short", ()),
    "a permission of a token is": token_add("new", (3, b"a", b"b")),
}


@pytest.mark.parametrize("text", REFUSED)
def test_a_refused_token_changes_nothing(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine()
    machine.run(token_add("web", JOBS), auth(AuthAction.USER_ADD, "operator", b""))
    machine.run(auth(AuthAction.USER_GRANT, "operator", "web"))
    # There is budget for the role and the user, but not for the token as well.
    monkeypatch.setattr(tables, "AUTH_BYTES_MAX", machine.state.auth._size_bytes + 70)
    before = list(machine.state.meta_rows())
    assert text in machine.one(*REFUSED[text])[1]
    assert list(machine.state.meta_rows()) == before
