"""SessionTable: a command is carried out once, however often it arrives (§6.3 of the
dissertation)."""

from typing import Any

import pytest

from metastore.engines.contract import StorageDamaged
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.state import State
from metastore.engines.tests.state_machine import Machine
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.auth_ops import TokenRevoke
from metastore.transport.protocol.operations import (
    LeaseGrant,
    Operation,
    SessionClose,
    SessionHeader,
    SessionOpen,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.rules import KEPT_OVERHEAD_BYTES

NOT_FOUND = ((Code.FAILED_PRECONDITION, "SESSION_NOT_FOUND"),)
ANSWERED = ((Code.FAILED_PRECONDITION, "SESSION_ANSWERED"),)
TOO_LARGE = ((Code.FAILED_PRECONDITION, "REPLY_TOO_LARGE"),)
PUT = schema.put(b"k", b"v")


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.one(SessionOpen(1))
    return machine


def command(
    machine: Machine, sequence: int, *operations: Operation, below: int = 0, session: int = 1
) -> Any:
    return machine.run(SessionHeader(session, sequence, below), *(operations or (PUT,)))


def revision(machine: Machine) -> Any:
    return machine.state.keys.revision


def test_a_repeated_command_gets_its_first_reply_and_changes_nothing(machine: Machine) -> None:
    first = command(machine, 1)
    assert first == ((0, 2, None),)
    command(machine, 2)
    assert command(machine, 1) == first
    assert revision(machine) == 3


def test_a_command_repeated_in_the_same_entry_is_carried_out_once(machine: Machine) -> None:
    request = schema.encode_request([SessionHeader(1, 1, 0), PUT])
    first, second = machine.apply(schema.encode_batch([request, request]))
    assert first == second
    assert revision(machine) == 2


def test_a_repeated_command_gets_the_stored_results_of_all_its_operations(machine: Machine) -> None:
    operations = (PUT, schema.range_(b"k"), schema.delete_range(b"k"), LeaseGrant(0, 5))
    first = command(machine, 1, *operations)
    assert [result[0] for result in first] == [Code.OK] * 4
    assert command(machine, 1, *operations) == first


def test_a_repeated_command_gets_its_first_error_again(machine: Machine) -> None:
    with_lease = schema.put(b"k", b"v", lease=7)
    first = command(machine, 1, with_lease)
    assert first[0][0] == Code.NOT_FOUND
    machine.one(LeaseGrant(7, 30))
    assert command(machine, 1, with_lease) == first


def test_a_command_of_an_unknown_session_is_refused_as_a_whole(machine: Machine) -> None:
    assert command(machine, 1, PUT, PUT, session=9) == NOT_FOUND
    assert revision(machine) == 1


def test_a_command_whose_reply_the_client_has_already_received_is_refused(machine: Machine) -> None:
    command(machine, 1)
    command(machine, 2, below=2)
    assert command(machine, 1) == ANSWERED
    assert command(machine, 1, below=1) == ANSWERED  # a late copy must not lower the bound
    assert command(machine, 2)[0][0] == Code.OK
    assert revision(machine) == 3


def test_commands_may_come_out_of_order(machine: Machine) -> None:
    late = command(machine, 9)
    early = command(machine, 8)
    assert (late, early) == (((0, 2, None),), ((0, 3, None),))
    assert command(machine, 9) == late
    assert command(machine, 8) == early


def test_replies_that_the_client_has_received_are_removed(machine: Machine) -> None:
    for sequence in range(1, 50):
        command(machine, sequence, below=sequence - 3)
    # The last one and the three before it.
    one_reply = len(schema.encode_results(((0, 50, None),))) + KEPT_OVERHEAD_BYTES
    assert machine.state.sessions.bytes_kept == 4 * one_reply
    assert len([*machine.state.sessions.reply_rows()]) == 4
    machine.one(SessionClose(1))
    assert machine.state.sessions.bytes_kept == 0


def test_a_very_large_answered_below_does_not_slow_down_a_session(machine: Machine) -> None:
    command(machine, 1)
    command(machine, 1 << 62, below=1 << 62)
    assert command(machine, 1) == ANSWERED
    assert len([*machine.state.sessions.reply_rows()]) == 1


def test_opening_an_open_session_keeps_its_replies(machine: Machine) -> None:
    first = command(machine, 1)
    assert machine.one(SessionOpen(1)) == (0, 2)
    assert command(machine, 1) == first


def test_a_closed_session_is_gone_and_closing_it_again_is_no_error(machine: Machine) -> None:
    command(machine, 1)
    assert machine.one(SessionClose(1)) == (0, 2)
    assert machine.one(SessionClose(1)) == (0, 2)
    assert command(machine, 1) == NOT_FOUND
    assert machine.state.sessions.bytes_kept == 0


def test_a_command_that_closes_its_own_session_leaves_nothing_behind(machine: Machine) -> None:
    assert command(machine, 1, SessionClose(1)) == ((0, 1),)
    assert machine.state.sessions.bytes_kept == 0
    assert len(machine.state.sessions) == 0


def test_a_repeated_command_with_a_too_large_reply_gets_an_error(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.one(schema.put(b"large", bytes(100)))
    monkeypatch.setattr(rules, "REPLY_BYTES_MAX", 99)
    operations = (PUT, schema.range_(b"large"))
    assert command(machine, 1, *operations)[0] == (0, 3, None)
    assert command(machine, 1, *operations) == TOO_LARGE
    assert revision(machine) == 3
    machine.reload()
    assert command(machine, 1, *operations) == TOO_LARGE
    assert machine.state.sessions.bytes_kept == KEPT_OVERHEAD_BYTES


def test_a_reply_of_the_largest_size_is_kept_whole(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = command(machine, 1)
    size_bytes = len(schema.encode_results(first))
    monkeypatch.setattr(rules, "REPLY_BYTES_MAX", size_bytes)
    second = command(machine, 2)
    assert command(machine, 2) == second


def test_the_least_recently_used_session_is_evicted_first(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "SESSIONS_MAX", 3)
    for session in (2, 3):
        machine.one(SessionOpen(session))
    command(machine, 1, session=1)
    command(machine, 1, session=1)
    machine.one(SessionOpen(2))
    machine.reload()  # the order of use is kept
    machine.one(SessionOpen(4))
    assert command(machine, 1, session=3) == NOT_FOUND
    machine.one(SessionOpen(5))
    assert command(machine, 2, session=1) == NOT_FOUND
    assert command(machine, 1, session=2)[0][0] == Code.OK


def test_a_repeated_command_counts_as_a_use_of_its_session(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "SESSIONS_MAX", 2)
    command(machine, 1)
    machine.one(SessionOpen(2))
    command(machine, 1)
    machine.one(SessionOpen(3))
    assert command(machine, 1, session=2) == NOT_FOUND
    assert command(machine, 1)[0][0] == Code.OK


def test_sessions_opened_in_one_entry_are_evicted_in_their_order_of_use(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(rules, "SESSIONS_MAX", 2)
    machine = Machine()
    machine.run(SessionOpen(9), SessionOpen(1))
    machine.reload()
    machine.one(SessionOpen(5))
    assert command(machine, 1, session=9) == NOT_FOUND
    assert command(machine, 1, session=1)[0][0] == Code.OK


def test_a_command_whose_reply_was_evicted_is_refused_and_not_applied_again(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rules, "REPLIES_MAX", 3)
    for sequence in (4, 1, 3, 2):
        command(machine, sequence)
    assert command(machine, 1) == ANSWERED
    assert command(machine, 2)[0][0] == Code.OK
    assert revision(machine) == 5
    machine.reload()
    assert command(machine, 1) == ANSWERED


def test_the_least_recently_used_session_is_evicted_if_replies_need_too_many_bytes(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.one(SessionOpen(2))
    command(machine, 1, session=1)
    command(machine, 1, session=2)
    monkeypatch.setattr(rules, "KEPT_BYTES_MAX", machine.state.sessions.bytes_kept)
    command(machine, 2, session=2)
    assert command(machine, 2, session=1) == NOT_FOUND
    # The session in use is never evicted. Its size has a limit of its own.
    monkeypatch.setattr(rules, "KEPT_BYTES_MAX", 0)
    kept = command(machine, 3, session=2)
    assert command(machine, 3, session=2) == kept


def test_the_largest_possible_session_fits_into_the_limit_for_all_sessions() -> None:
    one_reply = rules.REPLY_BYTES_MAX + KEPT_OVERHEAD_BYTES
    assert rules.REPLIES_MAX * one_reply <= rules.KEPT_BYTES_MAX


def test_session_replies_and_their_size_are_kept_after_a_reload(machine: Machine) -> None:
    first = command(machine, 5)
    machine.one(SessionOpen(-3))
    command(machine, -2, session=-3)
    bytes_kept = machine.state.sessions.bytes_kept
    machine.reload()
    assert machine.state.sessions.bytes_kept == bytes_kept
    assert command(machine, 5) == first
    machine.one(SessionClose(1))
    machine.one(SessionClose(-3))
    assert machine.state.sessions.bytes_kept == 0


@pytest.mark.parametrize(
    "row",
    [
        (b"session/x", bytes(24)),
        (b"session/" + bytes(8), b"x"),
        (b"reply/" + bytes(16), b"without a session"),
        (b"reply/x", b""),
    ],
)
def test_loading_a_malformed_session_raises_storage_damaged(row: tuple[bytes, bytes]) -> None:
    with pytest.raises(StorageDamaged, match="session row"):
        State(MemoryRecords(), [row])


def test_a_stored_reply_keeps_the_reason_of_a_failure_but_not_its_wording(machine: Machine) -> None:
    operations = (TokenRevoke("ann", 0), PUT)
    (_, _, message, _), stored = command(machine, 1, *operations)
    assert "'ann' has no token" in message
    assert b"has no token" not in b"".join(value for _, value in machine.state.meta_rows())
    repeated = command(machine, 1, *operations)
    assert repeated == ((Code.NOT_FOUND, "TOKEN_NOT_FOUND"), stored)
    failure, _ = schema.decode_results(operations, schema.encode_results(repeated))
    assert failure.message == "the user has no such token"
    assert machine.state.sessions.bytes_kept == (
        len(schema.encode_results(repeated)) + KEPT_OVERHEAD_BYTES
    )
