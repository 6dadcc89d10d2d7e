"""Tests which requests a user of the etcd API may carry out."""

import itertools
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.auth import authorizer
from metastore.engines.auth.authorizer import KeySet
from metastore.engines.leases.table import Leases
from metastore.engines.sessions import SessionTable
from metastore.engines.tests.auth_machine import (
    DISABLE,
    ENABLE,
    FOREIGN,
    OWN,
    READ,
    add_user,
    done,
    guarded,
    named,
    one_named,
    peopled,
    revision_of,
)
from metastore.engines.tests.state_machine import SEEN, Machine, read_at_once
from metastore.engines.writing import validation
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import (
    AuthStatus,
    ListRoles,
    ListUsers,
    Need,
    Permission,
    PermissionCheck,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleGrant,
    RoleRevoke,
    UserAdd,
    UserChangePassword,
    UserDelete,
    UserFlag,
    UserGet,
    UserGrant,
    UserHeader,
    UserRevoke,
)
from metastore.transport.protocol.operations import (
    Add,
    AlarmChange,
    Cancel,
    Claim,
    Compact,
    DeleteRange,
    Ending,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Hash,
    Hit,
    LeaseExpire,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    ListAlarms,
    ListLeases,
    Operation,
    Put,
    Range,
    Requeue,
    SessionClose,
    SessionHeader,
    SessionOpen,
    Settle,
    SharedLeaseGrant,
    TaggedEnqueue,
    Txn,
    Unquarantine,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import compare, delete_range, put, range_, txn

# As in a reply
DENIED, NO_NAME = structs.astuple(authorizer.DENIED), structs.astuple(authorizer.NO_NAME)
OLD_REVISION = structs.astuple(authorizer.OLD_REVISION)


@pytest.fixture
def machine() -> Machine:
    return peopled()


ALLOWED: dict[str, Operation] = {
    "read one key": range_(b"a"),
    "read across adjacent permissions": range_(b"a", b"e"),
    "read an empty range inside": range_(b"b", b"aa"),
    "filtered read": schema.filtered_range(range_(b"p", b"q")),
    "write": put(b"w", b"2"),
    "write with a look at what was there": put(b"p", b"2", prev_kv=True),
    "write and keep the value": put(b"w", b"", ignore_value=True),
    "write under a lease whose keys may be written": put(b"p", b"2", lease=OWN),
    "delete": delete_range(b"w"),
    "delete with a look": delete_range(b"p", b"q", prev_kv=True),
    "put with a TTL": ExtendedPut(b"w", b"", 0, 0, 5),
    "add": Add(b"p-number", 1, 0),
    "cancel": Cancel(b"p1", b"0" * 20),
    "claim": Claim(b"p1", 1, OWN, None),
    "enqueue": Enqueue(b"p1", b"", 0, 0, 0, 0),
    "empty transaction": txn([]),
    "transaction": txn(
        [compare(0, 0, b"a", 0), compare(0, 0, b"p", 0, b"q")],
        [put(b"w", b"2"), range_(b"a"), txn([], [delete_range(b"p", prev_kv=True)])],
        [put(b"p", b"2", prev_kv=True, lease=OWN)],
    ),
    "revoke a lease whose keys may be written": LeaseRevoke(OWN),
    "time to live": LeaseTimeToLive(FOREIGN, False),
    "keys of no lease": LeaseTimeToLive(99, True),
    "grant a lease": LeaseGrant(0, 60),
    "grant a shared lease": SharedLeaseGrant(0, 60),
    "renew a lease whose keys may be written": LeaseKeepAlive(OWN),
    "renew no lease": LeaseKeepAlive(99),
    "time to live of the lease 0": LeaseTimeToLive(0, False),
    "oneself": UserGet("u"),
    "an own role": RoleGet("u"),
    "check: read": PermissionCheck(int(Need.READ), b"a", b"e"),
    "check: write": PermissionCheck(int(Need.WRITE), b"w", b""),
}
FOR_ANYBODY: dict[str, Operation] = {
    "open a session": SessionOpen(9),
    "close a session": SessionClose(9),
}
DENIED_TO_U: dict[str, Operation] = {
    "leases": ListLeases(),
    "compact": Compact(2, False),
    "renew a lease with foreign keys": LeaseKeepAlive(FOREIGN),
    "put with a TTL what may be read": ExtendedPut(b"a", b"", 0, 0, 5),
    "put if absent what may not be read": ExtendedPut(b"w", b"", 0, Flag.IF_ABSENT, 0),
    "put next beyond a single key": ExtendedPut(b"w", b"", 0, Flag.SEQUENTIAL, 0),
    "extended put under a foreign lease": ExtendedPut(b"p", b"", FOREIGN, 0, 0),
    "add to what may not be read": Add(b"w", 1, 0),
    "add to what may not be written": Add(b"a", 1, 0),
    "enqueue where only reading is allowed": Enqueue(b"a", b"", 0, 0, 0, 0),
    "tagged enqueue where only reading is allowed": TaggedEnqueue(
        b"a", b"", 0, 0, 0, 0, b"g", b"", 0
    ),
    "extended enqueue where only reading is allowed": ExtendedEnqueue(
        b"a", b"", 0, 0, 0, 0, b"", b"n", 0, 0, 0, 1, b""
    ),
    "extended cancel where only reading is allowed": ExtendedCancel(b"a", b"", b"n", 1),
    "extended cancel beyond a single key": ExtendedCancel(b"w", b"", b"", 0),
    "requeue where only reading is allowed": Requeue(b"a", b"0" * 20),
    "cancel where only reading is allowed": Cancel(b"a", b"0" * 20),
    "claim other keys": Claim(b"z", 1, 0, None),
    "hit what may not be written": Hit(b"a", b"n", 0, 1000, None, 10, 0),
    "settle other keys": Settle(b"z", b"", 0, 0, Ending.DONE, 0, b""),
    "claim under a foreign lease": Claim(b"p1", 1, FOREIGN, None),
    "read another key": range_(b"z"),
    "read what may be written": range_(b"w"),
    "read beyond": range_(b"a", b"e\0"),
    "read from before": range_(b"Z", b"b"),
    "read to the end": range_(b"a", b"\0"),
    "read everything": range_(b"\0", b"\0"),
    "read an empty range outside": range_(b"e", b"a"),
    "filtered read": schema.filtered_range(range_(b"w")),
    "write what may be read": put(b"a", b"2"),
    "write with a look": put(b"w", b"2", prev_kv=True),
    "write under a lease with a foreign key": put(b"p", b"2", lease=FOREIGN),
    "delete what may be read": delete_range(b"a"),
    "delete with a look": delete_range(b"w", prev_kv=True),
    "delete beyond": delete_range(b"p", b"q\0"),
    "comparison": txn([compare(0, 0, b"w", 0)]),
    "comparison of a range": txn([compare(0, 0, b"a", 0, b"f")]),
    "the branch taken": txn([], [put(b"z", b"2")]),
    "the branch not taken": txn([], [], [range_(b"z")]),
    "nested comparison": txn([], [txn([compare(0, 0, b"z", 0)])]),
    "nested": txn([], [txn([], [txn([], [], [put(b"z", b"2")])])]),
    "transaction with a look": txn([], [put(b"w", b"2", prev_kv=True)]),
    "transaction with a delete with a look": txn([], [delete_range(b"w", prev_kv=True)]),
    "transaction with a foreign lease": txn([], [put(b"p", b"2", lease=FOREIGN)]),
    "revoke a lease with a foreign key": LeaseRevoke(FOREIGN),
    "keys of a lease, one of them unreadable": LeaseTimeToLive(OWN, True),
    "hash": Hash(0),
    "change an alarm": AlarmChange(1, True),
    "lift a quarantine": Unquarantine(3),
    "status": AuthStatus(),
    "enable": ENABLE,
    "disable": DISABLE,
    "add a user": UserAdd("x", b""),
    "delete a user": UserDelete("u"),
    "change the own password": UserChangePassword("u", b""),
    "take the role root": UserGrant("u", "root"),
    "give a role back": UserRevoke("u", "u"),
    "look at another user": UserGet("root"),
    "look at no user": UserGet("x"),
    "list users": ListUsers(),
    "add a role": RoleAdd("x"),
    "delete a role": RoleDelete("u"),
    "grant a permission": RoleGrant("u", 2, b"", b"\0"),
    "revoke a permission": RoleRevoke("u", b"w", b""),
    "look at another role": RoleGet("root"),
    "list roles": ListRoles(),
    "check: read": PermissionCheck(int(Need.READ), b"w", b""),
    "check: write": PermissionCheck(int(Need.WRITE), b"a", b""),
    "check: admin": PermissionCheck(int(Need.ADMIN), b"a", b""),
}


@pytest.mark.parametrize("name", [*ALLOWED, *FOR_ANYBODY])
def test_an_operation_that_a_user_may_carry_out_succeeds(machine: Machine, name: str) -> None:
    assert done(one_named(machine, "u", (ALLOWED | FOR_ANYBODY)[name]))


@pytest.mark.parametrize("name", DENIED_TO_U)
def test_a_denied_operation_changes_nothing(machine: Machine, name: str) -> None:
    before = list(machine.state.meta_rows())
    assert one_named(machine, "u", DENIED_TO_U[name]) == DENIED
    assert list(machine.state.meta_rows()) == before


@pytest.mark.parametrize("name", DENIED_TO_U)
def test_root_may_do_everything(machine: Machine, name: str) -> None:
    result = one_named(machine, "root", DENIED_TO_U[name])
    assert result not in (DENIED, NO_NAME, OLD_REVISION)
    assert result[0] != Code.PERMISSION_DENIED


@pytest.mark.parametrize("name", [*ALLOWED, *DENIED_TO_U])
def test_operations_that_need_a_permission_are_refused_without_a_user_name(
    machine: Machine, name: str
) -> None:
    operation = (ALLOWED | DENIED_TO_U)[name]
    is_open = name == "empty transaction"
    result = one_named(machine, "", operation)
    assert done(result) if is_open else result == NO_NAME


@pytest.mark.parametrize("name", [*ALLOWED, *DENIED_TO_U])
def test_operations_that_need_a_permission_are_denied_to_an_unknown_user(
    machine: Machine, name: str
) -> None:
    operation = (ALLOWED | DENIED_TO_U)[name]
    is_open = name == "empty transaction"
    result = one_named(machine, "gone", operation)
    assert done(result) if is_open else result == DENIED


@pytest.mark.parametrize("name", FOR_ANYBODY)
def test_using_sessions_needs_no_user_name(machine: Machine, name: str) -> None:
    assert done(one_named(machine, "", FOR_ANYBODY[name]))


def test_listing_alarms_needs_a_user_but_no_role(machine: Machine) -> None:
    machine.run(UserAdd("guest", b"hash"))
    assert done(one_named(machine, "guest", ListAlarms()))
    assert one_named(machine, "", ListAlarms()) == NO_NAME


def test_a_user_with_read_permission_for_all_keys_of_a_lease_can_list_the_keys(
    machine: Machine,
) -> None:
    machine.run(LeaseGrant(9, 60), put(b"p9", b"", lease=9))
    assert one_named(machine, "u", LeaseTimeToLive(9, True))[4] == (b"p9",)


def test_a_put_on_a_lease_does_not_check_every_key_of_the_lease(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    one_named(machine, "root", LeaseGrant(9, 60))
    machine.run(*(put(b"p%03d" % n, b"", lease=9) for n in range(1_000)))
    checked: list[bytes] = []
    covers = KeySet.covers

    def counting(self: KeySet, key: bytes, range_end: bytes = b"") -> bool:
        checked.append(key)
        return covers(self, key, range_end)

    monkeypatch.setattr(KeySet, "covers", counting)
    puts = [put(b"p%03d" % n, b"2", lease=9) for n in range(100)]
    assert done(one_named(machine, "u", txn([], puts)))
    assert done(one_named(machine, "u", LeaseTimeToLive(9, True)))
    assert len(checked) <= 2 * len(puts) + 1


def test_every_request_is_allowed_while_auth_is_disabled(machine: Machine) -> None:
    machine.run(DISABLE)
    for user in ("", "u", "gone"):
        for operation in (put(b"z", b"2"), ListUsers()):
            assert done(*machine.run(UserHeader(user, revision_of(machine), 0), operation))


def test_a_request_with_an_old_auth_revision_is_refused_while_auth_is_disabled(
    machine: Machine,
) -> None:
    before = UserHeader("u", revision_of(machine), 0)
    machine.run(DISABLE)
    assert machine.run(before, put(b"p", b"2")) == (OLD_REVISION,)


def test_a_node_that_has_not_applied_the_start_of_auth_refuses_the_users_of_it(
    machine: Machine,
) -> None:
    machine.run(DISABLE)
    header = UserHeader("u", revision_of(machine), UserFlag.AUTH_ON)
    assert read(machine, header, range_(b"z")) == (OLD_REVISION,)


@pytest.mark.parametrize(
    ("operation", "is_for_writers"),
    [
        (Compact(1, False), False),
        (ListLeases(), False),
        (LeaseGrant(0, 60), True),
        (LeaseTimeToLive(9, False), True),
        (LeaseTimeToLive(9, True), True),
        (LeaseKeepAlive(9), True),
        (LeaseRevoke(9), True),
    ],
)
def test_a_user_without_a_role_cannot_compact_and_with_a_secret_has_no_leases(
    machine: Machine, operation: Operation, is_for_writers: bool
) -> None:
    def is_denied(user: str, flags: int) -> bool:
        one_named(machine, "root", LeaseGrant(9, 60))
        header = UserHeader(user, revision_of(machine), flags)
        return bool(machine.run(header, operation) == (DENIED,))

    machine.run(UserAdd("nobody", b"hash"))
    assert is_denied("nobody", UserFlag.STRICT)
    assert is_denied("u", UserFlag.STRICT) != is_for_writers
    assert is_denied("nobody", 0) != is_for_writers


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
        results = machine.run(UserHeader(user, revision, 0), put(b"p", b"2"), LeaseGrant(0, 60))
        assert results == (OLD_REVISION, OLD_REVISION)
    assert done(*named(machine, "u", put(b"p", b"2")))


def test_a_request_with_a_newer_auth_revision_is_checked_with_the_current_permissions(
    machine: Machine,
) -> None:
    newer = UserHeader("u", revision_of(machine) + 9, 0)
    (allowed,) = machine.run(newer, put(b"p", b"2"))
    assert done(allowed)
    assert machine.run(newer, put(b"z", b"2")) == (DENIED,)


def test_the_permissions_of_all_roles_count_together(machine: Machine) -> None:
    add_user(machine, "other", (READ, b"e", b"g"))
    assert one_named(machine, "u", range_(b"b", b"f")) == DENIED
    machine.run(UserGrant("u", "other"))
    assert done(one_named(machine, "u", range_(b"b", b"f")))


def test_any_user_with_the_role_root_has_all_permissions(machine: Machine) -> None:
    machine.run(UserGrant("u", "root"))
    assert done(*named(machine, "u", put(b"z", b"2"), ListUsers()))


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
        (range_(b""), structs.astuple(validation.NO_KEY)),
        (delete_range(b""), structs.astuple(validation.NO_KEY)),
        (put(b"", b""), structs.astuple(validation.NO_KEY)),
        (put(b"z", b"v", ignore_value=True), structs.astuple(validation.NEEDLESS_VALUE)),
        (put(b"z", b"v", ignore_lease=True, lease=1), structs.astuple(validation.NEEDLESS_LEASE)),
        (txn([], [put(b"z", b"1"), put(b"z", b"2")]), structs.astuple(validation.KEY_TWICE)),
    ],
)
@pytest.mark.parametrize("user", ["", "u"])
def test_a_malformed_operation_gets_its_specific_error_even_without_permission(
    machine: Machine, user: str, operation: Operation, expected: Any
) -> None:
    assert one_named(machine, user, operation) == expected


# SessionTable and reads


def test_a_repeated_session_command_stays_denied_after_auth_is_disabled(machine: Machine) -> None:
    command = (SessionHeader(1, 1, 0), UserHeader("u", revision_of(machine), 0), put(b"z", b"2"))
    assert machine.run(*command) == (DENIED,)
    machine.run(DISABLE)
    assert machine.run(*command) == (DENIED,)


def test_a_repeated_session_command_of_a_user_is_carried_out_once(machine: Machine) -> None:
    command = (SessionHeader(1, 1, 0), UserHeader("u", revision_of(machine), 0), put(b"p", b"2"))
    first = machine.run(*command)
    assert done(*first)
    machine.run(RoleDelete("u"))
    assert machine.run(*command) == first


def read(machine: Machine, *operations: Operation) -> Any:
    return unpack(read_at_once(machine.state, schema.encode_request(operations)))


def test_reads_that_bypass_the_log_need_the_same_permissions(machine: Machine) -> None:
    revision = revision_of(machine)
    assert done(*read(machine, UserHeader("u", revision, 0), range_(b"a"), range_(b"p", b"q")))
    assert read(machine, UserHeader("u", revision, 0), range_(b"a"), range_(b"z")) == (
        DENIED,
        DENIED,
    )
    assert read(machine, UserHeader("", revision, 0), range_(b"a")) == (NO_NAME,)
    assert read(machine, UserHeader("root", revision - 1, 0), range_(b"a")) == (OLD_REVISION,)


def test_a_hash_in_a_read_request_is_unimplemented_for_root_and_denied_to_others(
    machine: Machine,
) -> None:
    header = UserHeader("root", revision_of(machine), 0)
    assert read(machine, header, Hash(0)) == ((Code.UNIMPLEMENTED, "HASH_ELSEWHERE"),)
    assert read(machine, UserHeader("u", header.auth_revision, 0), Hash(0)) == (DENIED,)


def test_internal_entries_of_the_leader_need_no_permission(machine: Machine) -> None:
    machine.lead(LeaseExpire(FOREIGN, SEEN))
    assert not machine.state.leases.exists(FOREIGN)


def test_an_operation_that_declares_no_permission_needs_the_role_root() -> None:
    tables = guarded().state.auth
    judge = authorizer.Authorizer(tables, Leases(), SessionTable())
    for user, expected in (("root", None), ("u", authorizer.DENIED), ("", authorizer.NO_NAME)):
        assert (
            judge.refusal_or_none(UserHeader(user, tables.revision, 0), [Operation()]) == expected
        )


ENDS = (b"", b"\x00", b"a", b"a\x00", b"a\x00\x00", b"aa", b"ab", b"b", b"\xff", b"\xff\xff")
POINTS = sorted({*ENDS, *(end + b"\x00" for end in ENDS)})
type Span = tuple[bytes, bytes]

ranges = st.tuples(st.sampled_from(ENDS), st.sampled_from(ENDS))
grants = st.lists(st.tuples(st.sampled_from(list(Permission)), *[st.sampled_from(ENDS)] * 2))


def points(span: Span) -> set[bytes]:
    key, range_end = span
    if not range_end:
        return {key}
    if range_end == b"\x00":
        return {point for point in POINTS if point >= key}
    return {point for point in POINTS if key <= point < range_end}


def covers(granted: Sequence[Span], asked: Span) -> bool:
    """Returns whether the model grants the whole range. For an empty range, only the start key
    counts."""
    there: set[bytes] = set().union(*map(points, granted))
    return (points(asked) or {asked[0]}) <= there


@pytest.mark.long
@settings(derandomize=True, deadline=None, max_examples=1500)
@given(granted=st.lists(ranges, max_size=6), asked=ranges.filter(lambda span: span[0]))
def test_permissions_cover_a_range_if_they_cover_every_key_in_the_range(
    granted: list[Span], asked: Span
) -> None:
    assert KeySet(granted).covers(*asked) is covers(granted, asked)
    # No key is empty, so both of these ranges contain all keys.
    assert KeySet(granted).covers(b"", b"\x00") is covers(granted, (b"\x00", b"\x00"))


@pytest.mark.long
@settings(derandomize=True, deadline=None, max_examples=500)
@given(granted=st.lists(ranges, max_size=6), keys=st.sets(st.sampled_from(POINTS[1:])))
def test_covers_all_returns_true_if_each_single_key_is_covered(
    granted: list[Span], keys: set[bytes]
) -> None:
    permitted = KeySet(granted)
    is_covered = permitted.covers_all(lambda start: sorted(key for key in keys if key >= start))
    assert is_covered is all(map(permitted.covers, keys))


def is_allowed(granted: Sequence[tuple[Permission, bytes, bytes]], operation: Operation) -> bool:
    """Returns whether the model permits the operation. The model uses sets of keys."""
    reads = [grant[1:] for grant in granted if grant[0] != Permission.WRITE]
    writes = [grant[1:] for grant in granted if grant[0] != Permission.READ]
    match operation:
        case Put(key=key, flags=flags):
            return covers(writes, (key, b"")) and (not flags or covers(reads, (key, b"")))
        case Range(key=key, range_end=end):
            return covers(reads, (key, end))
        case DeleteRange(key=key, range_end=end, flags=flags):
            return covers(writes, (key, end)) and (not flags or covers(reads, (key, end)))
    assert isinstance(operation, Txn)
    return all(covers(reads, (one.key, one.range_end)) for one in operation.compares) and all(
        is_allowed(granted, nested) for nested in (*operation.success, *operation.failure)
    )


KEYS = st.sampled_from(ENDS[1:])
simple = st.one_of(
    st.builds(lambda key, prev: put(key, b"", prev_kv=prev), KEYS, st.booleans()),
    st.builds(range_, KEYS, st.sampled_from(ENDS)),
    st.builds(
        lambda key, end, prev: delete_range(key, end, prev_kv=prev),
        KEYS,
        st.sampled_from(ENDS),
        st.booleans(),
    ),
)
compares = st.builds(lambda key, end: compare(0, 0, key, 1, end), KEYS, st.sampled_from(ENDS))
reads_only = st.builds(range_, KEYS, st.sampled_from(ENDS))


def transactions(branch: st.SearchStrategy[Operation]) -> st.SearchStrategy[Operation]:
    branches = st.lists(branch, max_size=2)
    return st.builds(txn, st.lists(compares, max_size=2), branches, branches)


# At most one write in each branch, because a transaction that writes a key twice is refused.
operations = st.one_of(
    simple,
    st.builds(lambda a, b: txn([], [a], [b]), simple, simple),
    transactions(st.one_of(reads_only, transactions(reads_only))),
)


@pytest.mark.long
@settings(derandomize=True, deadline=None, max_examples=400)
@given(first=grants, second=grants, operation=operations)
def test_a_request_is_carried_out_exactly_if_all_its_keys_are_permitted(
    first: list[tuple[Permission, bytes, bytes]],
    second: list[tuple[Permission, bytes, bytes]],
    operation: Operation,
) -> None:
    machine = guarded()
    add_user(machine, "other", *second)
    add_user(machine, "u", *first)
    machine.run(UserGrant("u", "other"))
    # Within a role, a later grant of the same range replaces the earlier one.
    granted = [
        (permission, *span)
        for role in (first, second)
        for span, permission in {grant[1:]: grant[0] for grant in role}.items()
    ]
    result = one_named(machine, "u", operation)
    assert (result == DENIED) is not is_allowed(granted, operation)
    assert result[0] in (Code.OK, Code.PERMISSION_DENIED)


@pytest.mark.parametrize("count", [1, 2, 1000])
def test_permissions_for_adjacent_ranges_are_merged(count: int) -> None:
    keys = [b"%04d" % number for number in range(count + 1)]
    joined = KeySet(itertools.pairwise(keys))
    assert joined.covers(keys[0], keys[-1])
    assert not joined.covers(keys[0], keys[-1] + b"\x00")
    assert len(joined._starts) == 1
