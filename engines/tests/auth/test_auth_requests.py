"""Requests in the name of a user: the store checks the whole request against the current
permissions, in log entries and in reads."""

from typing import Any

import pytest

from metastore.engines import error_results
from metastore.engines.auth import authorizer
from metastore.engines.auth.authorizer import DENIED, NO_NAME, OLD_REVISION
from metastore.engines.leases import Leases
from metastore.engines.sessions import SessionTable
from metastore.engines.state import HASH_ELSEWHERE
from metastore.engines.tests.auth_machine import (
    DISABLE,
    FOREIGN,
    READ,
    add_user,
    done,
    guarded,
    named,
    one_named,
    peopled,
    revision_of,
)
from metastore.engines.tests.state_machine import SEEN, Machine
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthAction, as_user, auth
from metastore.transport.protocol.schema import Code, Op, Operation, delete_range, put, range_, txn


@pytest.fixture
def machine() -> Machine:
    return peopled()


# A request as a whole


def test_one_denied_operation_refuses_the_whole_request(machine: Machine) -> None:
    revision = machine.state.keys.revision
    results = named(machine, "u", put(b"p", b"2"), range_(b"a"), put(b"z", b"2"))
    assert results == (DENIED, DENIED, DENIED)
    assert machine.state.keys.revision == revision


def test_a_request_with_an_old_auth_revision_is_refused_for_every_user(machine: Machine) -> None:
    revision = revision_of(machine)
    add_user(machine, "later")
    for user in ("root", "u", ""):
        results = machine.run(as_user(user, revision), put(b"p", b"2"), (Op.LEASE_GRANT, 0, 60))
        assert results == (OLD_REVISION, OLD_REVISION)
    assert done(*named(machine, "u", put(b"p", b"2")))


def test_a_request_with_a_newer_auth_revision_is_checked_with_the_current_permissions(
    machine: Machine,
) -> None:
    newer = as_user("u", revision_of(machine) + 9)
    (allowed,) = machine.run(newer, put(b"p", b"2"))
    assert done(allowed)
    assert machine.run(newer, put(b"z", b"2")) == (DENIED,)


def test_the_permissions_of_all_roles_count_together(machine: Machine) -> None:
    add_user(machine, "other", (READ, b"e", b"g"))
    assert one_named(machine, "u", range_(b"b", b"f")) == DENIED
    machine.run(auth(AuthAction.USER_GRANT, "u", "other"))
    assert done(one_named(machine, "u", range_(b"b", b"f")))


def test_any_user_with_the_role_root_has_all_permissions(machine: Machine) -> None:
    machine.run(auth(AuthAction.USER_GRANT, "u", "root"))
    assert done(*named(machine, "u", put(b"z", b"2"), auth(AuthAction.USER_LIST)))


def test_the_cache_of_user_permissions_is_limited(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authorizer, "CALLERS_MAX", 3)
    for number in range(9):
        assert one_named(machine, f"nobody{number}", range_(b"a")) == DENIED
    assert len(machine.state.authorizer._callers) <= 3
    assert done(one_named(machine, "u", range_(b"a")))


# Errors other than a missing permission


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (range_(b""), error_results.NO_KEY),
        (delete_range(b""), error_results.NO_KEY),
        (put(b"", b""), error_results.NO_KEY),
        (put(b"z", b"v", ignore_value=True), error_results.NEEDLESS_VALUE),
        (put(b"z", b"v", ignore_lease=True, lease=1), error_results.NEEDLESS_LEASE),
        (txn([], [put(b"z", b"1"), put(b"z", b"2")]), error_results.KEY_TWICE),
        (txn([], [range_(b"z")] * 129), error_results.TOO_MANY),
    ],
)
@pytest.mark.parametrize("user", ["", "u"])
def test_a_malformed_operation_gets_its_specific_error_even_without_permission(
    machine: Machine, user: str, operation: Operation, expected: Any
) -> None:
    assert one_named(machine, user, operation) == expected


# SessionTable and reads


def test_a_repeated_session_command_stays_denied_after_auth_is_disabled(machine: Machine) -> None:
    command = ((Op.SESSION, 1, 1, 0), as_user("u", revision_of(machine)), put(b"z", b"2"))
    assert machine.run(*command) == (DENIED,)
    machine.run(DISABLE)
    assert machine.run(*command) == (DENIED,)


def test_a_repeated_session_command_of_a_user_is_carried_out_once(machine: Machine) -> None:
    command = ((Op.SESSION, 1, 1, 0), as_user("u", revision_of(machine)), put(b"p", b"2"))
    first = machine.run(*command)
    assert done(*first)
    machine.run(auth(AuthAction.ROLE_DELETE, "u"))
    assert machine.run(*command) == first


def read(machine: Machine, *operations: Operation) -> Any:
    return schema.decode_results(machine.state.read(schema.encode_request(operations)))


def test_reads_that_bypass_the_log_need_the_same_permissions(machine: Machine) -> None:
    revision = revision_of(machine)
    assert done(*read(machine, as_user("u", revision), range_(b"a"), range_(b"p", b"q")))
    assert read(machine, as_user("u", revision), range_(b"a"), range_(b"z")) == (DENIED, DENIED)
    assert read(machine, as_user("", revision), range_(b"a")) == (NO_NAME,)
    assert read(machine, as_user("root", revision - 1), range_(b"a")) == (OLD_REVISION,)


def test_a_hash_in_a_read_request_is_unimplemented_for_root_and_denied_to_others(
    machine: Machine,
) -> None:
    header = as_user("root", revision_of(machine))
    assert read(machine, header, (Op.HASH, 0)) == ((Code.UNIMPLEMENTED, HASH_ELSEWHERE),)
    assert read(machine, as_user("u", header[2]), (Op.HASH, 0)) == (DENIED,)


def test_internal_entries_of_the_leader_need_no_permission(machine: Machine) -> None:
    machine.lead((Op.LEASE_EXPIRE, FOREIGN, SEEN))
    assert not machine.state.leases.exists(FOREIGN)


def test_an_unknown_operation_needs_the_role_root() -> None:
    tables = guarded().state.auth
    judge = authorizer.Authorizer(tables, Leases(), SessionTable())
    for user, expected in (("root", None), ("u", DENIED), ("", NO_NAME)):
        assert judge.refusal_or_none(as_user(user, tables.revision), [(99,)]) == expected
