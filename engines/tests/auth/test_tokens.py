"""Tests tokens, and the owners of leases and sessions."""

import pytest
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.auth import authorizer
from metastore.engines.tests.auth_machine import (
    BOTH,
    READ,
    add_user,
    done,
    guarded,
    key_of,
    named,
    token_add,
    with_token,
)
from metastore.engines.tests.state_machine import Machine, read_at_once
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.auth_ops import (
    CredentialsGet,
    ListTokens,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    TokensOk,
    UserAdd,
    UserDelete,
    UserGet,
    UserGrant,
    UserHeader,
)
from metastore.transport.protocol.operations import (
    Claim,
    ExtendedPut,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Operation,
    SessionClose,
    SessionHeader,
    SessionOpen,
    SharedLeaseGrant,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import put, range_, txn

# As in a reply
DENIED, NO_TOKEN = structs.astuple(authorizer.DENIED), structs.astuple(authorizer.NO_TOKEN)

JOBS, CONFIG = (BOTH, b"jobs/", b"jobs0"), (READ, b"config/", b"config0")


def listed(machine: Machine) -> list[tuple[str, int]]:
    return [row[:2] for row in machine.read(ListTokens())[2]]


def test_a_token_with_permissions_creates_an_ordinary_user_and_role() -> None:
    machine = Machine()
    added = machine.one(token_add("web", JOBS, CONFIG))
    assert added == (0, 1, (("web", 2, key_of("web"), ("web",), (CONFIG, JOBS), ()),))
    assert machine.read(UserGet("web"))[2] == ("web",)
    assert machine.read(RoleGet("web"))[2] == (CONFIG, JOBS)
    machine.run(RoleRevoke("web", *JOBS[1:]))
    assert machine.read(ListTokens())[2][0][4] == (CONFIG,)


def test_a_further_token_keeps_the_permissions_of_its_user_unless_it_names_new_ones() -> None:
    machine = Machine()
    add_user(machine, "web", JOBS)
    assert machine.one(token_add("web"))[2][0][4] == (JOBS,)
    assert machine.one(token_add("web", CONFIG, key="second"))[2][0][4] == (CONFIG,)
    assert machine.state.auth.users["web"].password_hash == b"hash"


def test_one_token_of_a_user_or_all_of_them_can_be_revoked() -> None:
    machine = Machine()
    machine.run(*(token_add("web", JOBS, key=key) for key in "cba"), token_add("api", JOBS))
    assert listed(machine) == [("api", 5), ("web", 2), ("web", 3), ("web", 4)]
    assert machine.one(TokenRevoke("web", 5))[0] == Code.NOT_FOUND
    assert len(machine.one(TokenRevoke("web", 3))[2]) == 1
    assert len(machine.one(TokenRevoke("web", 0))[2]) == 2
    assert listed(machine) == [("api", 5)]


def test_a_new_user_does_not_inherit_the_tokens_of_a_deleted_one() -> None:
    machine = Machine()
    machine.run(token_add("web", JOBS), token_add("api", JOBS))
    assert done(*machine.run(UserDelete("web")))
    machine.run(UserAdd("web", b""))
    assert listed(machine) == [("api", 3)]


REFUSED: dict[str, Operation] = {
    "user name is empty": token_add("", JOBS),
    "'new' does not exist": token_add("new"),
    "already exists": token_add("new", JOBS, key="web"),
    "root role": token_add("root", JOBS),
    "the user 'operator' has other roles": token_add("operator", JOBS),
    "other users have the role 'web'": token_add("web", CONFIG, key="second"),
    "exceed the size limit": token_add("new", JOBS),
    "key of TokenAdd": TokenAdd("web", "short", (), ()),
    "grants of TokenAdd": token_add("new", (3, b"a", b"b")),
}


@pytest.mark.parametrize("text", REFUSED)
def test_a_refused_token_changes_nothing(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine()
    machine.run(token_add("web", JOBS), UserAdd("operator", b""))
    machine.run(UserGrant("operator", "web"))
    # There is budget for the role and the user, but not for the token as well.
    monkeypatch.setattr(rules, "AUTH_BYTES_MAX", machine.state.auth.size_bytes + 70)
    before = list(machine.state.meta_rows())
    reply = schema.encode_results(machine.run(REFUSED[text]))
    assert text in schema.decode_only_result(TokensOk, reply).message
    assert list(machine.state.meta_rows()) == before


LEASE, SESSION = 7, 9
FIRST = SessionHeader(SESSION, 1, 0)
USES: dict[str, Operation] = {
    "renew": LeaseKeepAlive(LEASE),
    "revoke": LeaseRevoke(LEASE),
    "put": put(b"k1", b"", lease=LEASE),
    "put in a transaction": txn([], [], [put(b"k1", b"", lease=LEASE)]),
    "extended put": ExtendedPut(b"k1", b"", LEASE, 0, 0),
    "claim": Claim(b"k1", 1, LEASE, None),
    "open the session": SessionOpen(SESSION),
    "close the session": SessionClose(SESSION),
}
CREATE = (SharedLeaseGrant(LEASE, 60), SessionOpen(SESSION))


def with_tenants(machine: Machine) -> Machine:
    """Adds the users a and b. Both may use the same keys, so that only the owner can matter."""
    assert done(*machine.run(*(token_add(user, (BOTH, b"k", b"l")) for user in "ab")))
    return machine


def is_denied(results: list[Operation]) -> bool:
    return all(result[0] == Code.PERMISSION_DENIED for result in results)


def test_a_token_is_checked_while_auth_is_off_and_the_error_names_what_is_missing() -> None:
    machine = with_tenants(Machine())
    assert done(*with_token(machine, "a", put(b"k", b"v")))
    refusal = (Code.PERMISSION_DENIED, "PERMISSION_DENIED", "the user 'a' may not write 'z'", ())
    assert with_token(machine, "a", put(b"k", b"w"), put(b"z", b"w")) == (refusal, refusal)
    assert machine.read(range_(b"k", b"\0"))[2][0][:2] == (b"k", b"v")
    request = schema.encode_request([TokenHeader(key_of("a")), range_(b"z/", b"z0")])
    ((_, _, text, _),) = unpack(read_at_once(machine.state, request))
    assert text == "the user 'a' may not read the keys with the prefix 'z/'"


def test_a_change_of_permissions_and_a_revocation_apply_to_the_next_request() -> None:
    machine = with_tenants(Machine())
    assert done(*with_token(machine, "a", put(b"k", b"")))
    machine.run(RoleGrant("a", int(READ), b"k", b"l"))
    assert is_denied(with_token(machine, "a", put(b"k", b"")))
    machine.run(TokenRevoke("a", 0))
    assert with_token(machine, "a", range_(b"k")) == (NO_TOKEN,)


@pytest.mark.parametrize("use", USES)
def test_only_the_owner_and_the_administrator_may_use_a_lease_or_a_session(use: str) -> None:
    machine = with_tenants(guarded())
    assert done(*with_token(machine, "a", *CREATE))
    machine.reload()
    list(machine.state.meta_rows())  # as for a snapshot, so that the next changes make copies
    assert done(*with_token(machine, "a", FIRST, USES["renew"]))
    assert is_denied(with_token(machine, "b", USES[use]))
    assert named(machine, "b", USES[use]) == (DENIED,)
    assert done(*with_token(machine, "a", USES[use]))
    with_token(machine, "a", *CREATE)
    assert done(*machine.run(USES[use]))


@pytest.mark.parametrize("use", USES)
def test_no_user_may_use_a_lease_or_a_session_of_the_administrator(use: str) -> None:
    machine = with_tenants(guarded())
    with_token(machine, "a", range_(b"k"))
    machine.run(*CREATE)
    assert is_denied(with_token(machine, "a", USES[use]))
    assert not any(done(*named(machine, user, USES[use])) for user in ("a", ""))


def test_the_users_of_the_etcd_api_share_their_leases_but_not_with_tokens() -> None:
    machine = with_tenants(guarded())
    named(machine, "a", LeaseGrant(LEASE, 60))
    machine.reload()
    assert done(*named(machine, "b", USES["put"], USES["renew"]))
    assert is_denied(with_token(machine, "b", USES["renew"]))


def test_the_lease_of_a_key_with_a_ttl_belongs_to_the_user_that_has_put_it() -> None:
    machine = with_tenants(Machine())
    with_token(machine, "a", ExtendedPut(b"k", b"", 0, 0, 60))
    renewal = LeaseKeepAlive(machine.read(range_(b"k"))[2][0][5])
    assert is_denied(with_token(machine, "b", renewal))
    assert with_token(machine, "a", renewal)[0][2] == 60


def test_only_the_owner_of_a_session_gets_its_stored_replies() -> None:
    machine = with_tenants(Machine())
    with_token(machine, "a", SessionOpen(SESSION))
    first = with_token(machine, "a", FIRST, put(b"k", b""))
    assert is_denied(with_token(machine, "b", FIRST, put(b"k", b"")))
    assert is_denied(with_token(machine, "b", SessionHeader(SESSION, 5, 5), put(b"k", b"")))
    assert with_token(machine, "a", FIRST, put(b"k", b"")) == first
    machine.run(TokenRevoke("a", 0))
    assert with_token(machine, "a", FIRST, put(b"k", b"")) == (NO_TOKEN,)


def test_the_gateway_acts_for_a_token_within_its_own_session() -> None:
    machine = with_tenants(Machine())
    machine.run(SessionOpen(SESSION))
    assert done(*machine.run(FIRST, TokenHeader(key_of("a")), LeaseGrant(LEASE, 60)))
    assert done(*with_token(machine, "a", USES["renew"]))
    assert is_denied(
        machine.run(SessionHeader(SESSION, 2, 0), TokenHeader(key_of("b")), USES["renew"])
    )


@pytest.mark.parametrize("session", [(), (FIRST,)])
@pytest.mark.parametrize(
    "smuggled", [UserHeader("root", 99, 0), TokenHeader(key_of("b")), CredentialsGet("root")]
)
def test_not_even_a_token_of_root_can_name_another_user_or_read_credentials(
    session: tuple[Operation, ...], smuggled: Operation
) -> None:
    machine = with_tenants(guarded())
    assert done(*machine.run(token_add("root"), SessionOpen(SESSION)))
    ((code, *_),) = with_token(machine, "root", *session, smuggled, range_(b"k"))
    assert code == Code.INVALID_ARGUMENT


def test_the_header_of_a_token_does_not_count_towards_the_limit_of_operations() -> None:
    machine, reads = with_tenants(Machine()), [range_(b"k")] * rules.OPERATIONS_MAX
    assert done(*with_token(machine, "a", *reads))
    assert not done(*with_token(machine, "a", *reads, range_(b"k")))


def test_the_owner_of_a_lease_cannot_revoke_it_with_keys_that_it_may_not_write() -> None:
    machine = with_tenants(Machine())
    assert done(*with_token(machine, "a", *CREATE))
    assert done(*machine.run(put(b"z", b"", lease=LEASE)))
    assert is_denied(with_token(machine, "a", USES["revoke"]))
    assert done(*with_token(machine, "a", USES["renew"], USES["put"]))
    assert done(*machine.run(put(b"z", b"")))
    assert done(*with_token(machine, "a", USES["revoke"]))
