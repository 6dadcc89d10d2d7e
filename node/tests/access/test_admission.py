"""RequestAdmission: when it refuses a token, and how it counts and logs refusals.

integration/security/test_every_operation.py tests what each kind of caller may do."""

import pytest

from metastore.node.access import admission as gates
from metastore.node.access import held_frames
from metastore.node.tests.access.admitting import (
    BUSY,
    ELECTION_TICKS,
    GET,
    IDLE_TICKS,
    JOB,
    NODE,
    PUT,
    STRANGER,
    WEB,
    A,
    Admitter,
    B,
    C,
    token_add,
)
from metastore.node.tests.captured_logs import capture_logs
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import UNKNOWN_TOKEN, AuthAction, as_token, auth
from metastore.transport.protocol.envelope import (
    BackupRequest,
    ErrorCode,
    Hello,
    Request,
    WatchRequest,
)

DENIED, UNAVAILABLE = ErrorCode.PERMISSION_DENIED, ErrorCode.UNAVAILABLE


def codes(admitter: Admitter) -> list[str]:
    return [error.code for _, error in admitter.answers]


def test_only_the_request_of_a_token_gets_a_header(admitter: Admitter, keyed: Admitter) -> None:
    assert admitter.admit(A, PUT, "") is PUT
    assert keyed.admit(A, PUT, NODE) is PUT
    request = schema.encode_request([as_token(JOB), schema.put(b"app/k", b"")])
    assert keyed.admit(B, PUT, JOB) == (
        *PUT._replace(request=request),
        schema.decode_request(request),
    )


def test_a_malformed_request_of_a_token_is_refused_as_invalid(keyed: Admitter) -> None:
    code, text = keyed.comes(A, Request(1, 0, b"\xc1"), WEB)
    assert (code, "msgpack" in text) == (ErrorCode.INVALID, True)


def test_unknown_tokens_do_not_count_as_connections(keyed: Admitter) -> None:
    for identity in (A, B, C):
        assert keyed.comes(identity, Hello(1, 0), STRANGER) == (DENIED, UNKNOWN_TOKEN)
    assert keyed.connections == 0


# A node that lags


def test_a_new_token_waits_until_the_node_has_applied_its_read_index(keyed: Admitter) -> None:
    assert keyed.admit(A, GET, STRANGER) is None
    keyed.held.confirm(keyed.asked[0], keyed.store.last_applied + 1)
    assert keyed.release() == []
    keyed.apply(token_add("new", STRANGER, 0))
    assert (keyed.release(), keyed.answers) == ([GET.request_id], [])


def test_later_frames_of_a_connection_do_not_overtake_a_held_one(keyed: Admitter) -> None:
    assert keyed.admit(A, PUT, WEB) is None
    keyed.apply(auth(AuthAction.ROLE_GRANT, "web", 2, b"app/", b"app0"))
    assert keyed.admit(A, GET, WEB) is None
    assert keyed.admit(B, GET, WEB) is not None
    keyed.held.confirm(keyed.asked[0], keyed.store.last_applied)
    assert keyed.release() == [PUT.request_id, GET.request_id]


def test_a_read_index_confirms_only_the_frames_that_arrived_before_its_request(
    keyed: Admitter,
) -> None:
    keyed.admit(A, PUT, WEB)
    keyed.admit(B, GET, STRANGER)
    for refused in ([A], [A], [A, B]):
        keyed.held.confirm(keyed.asked[len(refused) - 1], keyed.store.last_applied)
        keyed.release()
        assert [identity for identity, _ in keyed.answers] == refused


def test_without_a_confirmation_the_error_allows_a_retry(keyed: Admitter) -> None:
    keyed.admit(A, GET, STRANGER)
    for _ in range(ELECTION_TICKS):
        keyed.held.on_tick()
    assert (keyed.release(), codes(keyed)) == ([], [UNAVAILABLE])


@pytest.mark.parametrize("is_cut_off", [True, False])
def test_a_node_without_a_leader_or_reliable_data_refuses_nothing_finally(
    keyed: Admitter, is_cut_off: bool
) -> None:
    keyed.core.hears_leader, keyed.has_data = not is_cut_off, is_cut_off
    assert keyed.comes(A, PUT, WEB)[0] == UNAVAILABLE
    assert keyed.admit(A, GET, WEB) is not None


def test_the_memory_for_held_frames_is_limited(keyed: Admitter) -> None:
    large = Request(1, 0, bytes(held_frames.HELD_BYTES_MAX // 2))
    keyed.admit(A, large, STRANGER)
    keyed.admit(B, large, STRANGER)
    assert (keyed.held.identities, codes(keyed)) == ({A}, [UNAVAILABLE])


def test_a_forwarded_request_with_an_unknown_key_gets_an_error_that_allows_a_retry(
    keyed: Admitter,
) -> None:
    """At the end of a rotation, the follower can have another secret than the leader."""
    assert keyed.comes(b"\0forwarded by node 2", PUT, STRANGER)[0] == UNAVAILABLE
    assert keyed.comes(b"\0forwarded by node 2", PUT, WEB)[0] == DENIED


def test_the_id_of_a_connection_cannot_be_taken_over_with_another_key(keyed: Admitter) -> None:
    """Otherwise one client could receive the other's replies, or keep its state alive."""
    assert keyed.is_done(A, GET, WEB)
    refusal = (DENIED, gates.FOREIGN_KEY)
    assert keyed.comes(A, GET, JOB) == refusal
    assert keyed.comes(A, GET, NODE) == refusal
    assert keyed.is_done(A, GET, WEB)
    keyed.ticks(IDLE_TICKS)
    assert keyed.comes(A, GET, JOB) == refusal
    keyed.ticks(1)
    assert keyed.is_done(A, GET, JOB)


# Counting and logging


def test_refusals_are_logged_once_per_user_and_reason(keyed: Admitter) -> None:
    with capture_logs() as lines:
        for number in range(3):
            keyed.comes(A, PUT, WEB)
            keyed.comes(A, WatchRequest(1, b"other", b"", 0, 0, 1), WEB)
            keyed.comes(B, BackupRequest(1), f"stranger {number}")
    assert [(line["who"], line["reason"], line["why"]) for line in lines] == [
        ("web", "permission", "the user 'web' may not write 'app/k'"),
        (gates.UNKNOWN, "permission", UNKNOWN_TOKEN),
    ]
    assert keyed.refused == {"web": {"permission": 6}, gates.UNKNOWN: {"permission": 3}}


def test_the_number_of_refusal_counters_is_limited(
    keyed: Admitter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gates, "REFUSED_MAX", 1)
    assert [keyed.comes(A, GET, NODE) for _ in range(4)] == [None, None, None, BUSY]
    for key in (WEB, JOB):
        keyed.comes(B, BackupRequest(1), key)
    assert keyed.refused == {gates.ADMINISTRATOR: {"in_flight": 1}, gates.OTHERS: {"permission": 2}}


def test_counters_are_a_copy(admitter: Admitter) -> None:
    for _ in range(4):
        admitter.comes(A)
    admitter.refused["(anybody)"]["in_flight"] = 9
    assert admitter.refused == {"(anybody)": {"in_flight": 1}}
