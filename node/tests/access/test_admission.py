"""RequestAdmission: when it refuses a token, and how it counts and logs refusals.

integration/security/test_every_operation.py tests what each kind of caller may do."""

from pathlib import Path

import pytest

from metastore.node.access import admission, audit
from metastore.node.tests.access.admitting import (
    BUSY,
    ELECTION_TICKS,
    FULL,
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
from metastore.transport.protocol.auth_ops import RoleGrant, TokenHeader, TokenRevoke
from metastore.transport.protocol.envelope import (
    BackupRequest,
    Cancel,
    ClientFrame,
    Credit,
    Error,
    ErrorCode,
    Fetch,
    Hello,
    ProgressRequest,
    Request,
    WaitedQueue,
    WaitRequest,
    WatchRequest,
)
from metastore.transport.protocol.failures import Reason

DENIED, UNAVAILABLE = ErrorCode.PERMISSION_DENIED, ErrorCode.UNAVAILABLE


def codes(admitter: Admitter) -> list[str]:
    return [error.code for _, error in admitter.answers]


def test_only_the_request_of_a_token_gets_a_header(admitter: Admitter, keyed: Admitter) -> None:
    assert admitter.admit(A, PUT, "") is PUT
    assert keyed.admit(A, PUT, NODE) is PUT
    request = schema.encode_request([TokenHeader(JOB), schema.put(b"app/k", b"")])
    assert keyed.admit(B, PUT, JOB) == (
        PUT.request_id,
        PUT.read_level,
        request,
        False,
        schema.decode_request(request),
    )


def test_a_malformed_request_of_a_token_is_refused_as_invalid(keyed: Admitter) -> None:
    code, text = keyed.comes(A, Request(1, 0, b"\xc1"), WEB)
    assert (code, "msgpack" in text) == (ErrorCode.INVALID, True)


def test_only_a_token_that_may_claim_in_all_queues_may_wait_for_them(keyed: Admitter) -> None:
    own, other = WaitedQueue(b"app/q/#", None), WaitedQueue(b"other/q/#", None)
    assert keyed.comes(A, WaitRequest(1, (own,), 0, 0), JOB) is None
    assert keyed.comes(A, WaitRequest(2, (own, other), 0, 0), JOB)[0] == DENIED
    assert keyed.comes(B, WaitRequest(1, (own,), 0, 0), WEB)[0] == DENIED


def test_unknown_tokens_do_not_count_as_connections(keyed: Admitter) -> None:
    for identity in (A, B, C):
        assert keyed.comes(identity, Hello(1, 0), STRANGER) == (
            DENIED,
            Reason.UNKNOWN_TOKEN.message,
        )
    assert keyed.connections == 0


# A node that lags


def test_a_new_token_waits_until_the_node_has_applied_its_read_index(keyed: Admitter) -> None:
    assert keyed.admit(A, GET, STRANGER) is None
    keyed.barrier.answer(keyed.store.last_applied + 1)
    assert keyed.release() == []
    keyed.apply(token_add("new", STRANGER, 0))
    assert (keyed.release(), keyed.answers) == ([GET.request_id], [])


def test_a_token_waits_while_the_node_replays_a_log_that_may_revoke_it(keyed: Admitter) -> None:
    keyed.is_replaying = True
    assert keyed.admit(A, GET, NODE) is not None
    assert keyed.admit(B, GET, WEB) is None
    keyed.barrier.answer(keyed.store.last_applied + 1)
    keyed.apply(TokenRevoke("web", 0))
    assert (keyed.release(), codes(keyed)) == ([], [DENIED])


def test_later_frames_of_a_connection_do_not_overtake_a_held_one(keyed: Admitter) -> None:
    assert keyed.admit(A, PUT, WEB) is None
    keyed.apply(RoleGrant("web", 2, b"app/", b"app0"))
    assert keyed.admit(A, GET, WEB) is None
    assert keyed.admit(B, GET, WEB) is not None
    keyed.barrier.answer(keyed.store.last_applied)
    assert keyed.release() == [PUT.request_id, GET.request_id]


def test_a_read_index_confirms_only_the_frames_that_arrived_before_its_request(
    keyed: Admitter,
) -> None:
    keyed.admit(A, PUT, WEB)
    keyed.admit(B, GET, STRANGER)
    for refused in ([A], [A], [A, B]):
        keyed.barrier.confirm(keyed.barrier.contexts[len(refused) - 1], keyed.store.last_applied)
        keyed.release()
        assert [identity for identity, _ in keyed.answers] == refused


def test_without_a_confirmation_the_error_allows_a_retry(keyed: Admitter) -> None:
    keyed.admit(A, GET, STRANGER)
    for _ in range(ELECTION_TICKS):
        keyed.held.on_tick()
    assert (keyed.release(), codes(keyed)) == ([], [UNAVAILABLE])
    assert "revoked" not in keyed.answers[0][1].message


@pytest.mark.parametrize("is_cut_off", [True, False])
def test_a_node_without_a_leader_or_reliable_data_refuses_nothing_finally(
    keyed: Admitter, is_cut_off: bool
) -> None:
    keyed.core.hears_leader = keyed.is_quarantined = not is_cut_off
    assert keyed.comes(A, PUT, WEB)[0] == UNAVAILABLE
    assert keyed.admit(A, GET, WEB) is not None


def test_the_memory_for_held_frames_is_limited(keyed: Admitter) -> None:
    large = Request(1, 0, bytes(admission.HELD_BYTES_MAX // 2))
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
    refusal = (DENIED, admission.FOREIGN_KEY)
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
        (audit.UNKNOWN, "permission", Reason.UNKNOWN_TOKEN.message),
    ]
    assert keyed.refused == {"web": {"permission": 6}, audit.UNKNOWN: {"permission": 3}}


def test_the_number_of_refusal_counters_is_limited(
    keyed: Admitter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "REFUSED_MAX", 1)
    assert [keyed.comes(A, GET, NODE) for _ in range(4)] == [None, None, None, BUSY]
    for key in (WEB, JOB):
        keyed.comes(B, BackupRequest(1), key)
    assert keyed.refused == {
        audit.ADMINISTRATOR: {"in_flight": 1},
        admission.OTHERS: {"permission": 2},
    }


# Requests in flight


@pytest.mark.parametrize("frame", [GET, Hello(1, 0), BackupRequest(1), Fetch(1, 1, 0, 1)])
def test_the_number_of_pending_requests_is_limited_for_each_connection(
    admitter: Admitter, frame: ClientFrame
) -> None:
    assert [admitter.comes(A, frame) for _ in range(5)] == [None, None, None, BUSY, BUSY]
    assert admitter.comes(B, frame) is None
    admitter.ended(A, 2)
    assert [admitter.comes(A, frame) for _ in range(3)] == [None, None, BUSY]
    assert admitter.refused == {"(anybody)": {"in_flight": 3}}


@pytest.mark.parametrize(
    "frame", [WatchRequest(1, b"k", b"", 0, 0, 1), Credit(1, 1), Cancel(1), ProgressRequest(1)]
)
def test_watch_frames_do_not_count_as_pending_requests(
    admitter: Admitter, frame: ClientFrame
) -> None:
    assert [admitter.comes(A, frame) for _ in range(9)] == [None] * 9
    assert admitter.comes(A) is None


@pytest.mark.parametrize("frame", [PUT, WatchRequest(1, b"other", b"", 0, 0, 1)])
def test_the_reply_to_a_refused_frame_does_not_free_a_pending_request(
    keyed: Admitter, frame: ClientFrame
) -> None:
    """Otherwise, a client could raise its limit with forbidden requests."""
    assert [keyed.comes(A, GET, WEB) for _ in range(3)] == [None] * 3
    for _ in range(3):
        assert keyed.comes(A, frame, WEB) is not None
    assert keyed.comes(A, GET, WEB) == BUSY


def test_the_reply_to_a_frame_with_a_foreign_key_does_not_free_a_pending_request(
    keyed: Admitter,
) -> None:
    assert [keyed.comes(A, GET, WEB) for _ in range(3)] == [None] * 3
    assert keyed.comes(A, GET, JOB)[1] == admission.FOREIGN_KEY
    assert keyed.comes(A, GET, WEB) == BUSY


def test_surplus_replies_do_not_raise_the_limit_of_pending_requests(admitter: Admitter) -> None:
    assert admitter.comes(A) is None
    admitter.ended(A, 9)
    admitter.ended(B, 9)
    assert [admitter.comes(A) for _ in range(4)] == [None, None, None, BUSY]


def test_a_refused_frame_gets_an_error_reply_with_its_request_id(admitter: Admitter) -> None:
    assert [admitter.admit(A, GET, "") for _ in range(4)] == [GET, GET, GET, None]
    assert admitter.answers == [(A, Error(GET.request_id, BUSY[0], BUSY[1], 0))]


# Connections


def test_one_connection_too_many_is_refused_until_another_is_idle(admitter: Admitter) -> None:
    assert admitter.is_done(A)
    admitter.ticks(IDLE_TICKS // 2)
    assert admitter.is_done(B)
    assert admitter.comes(C) == FULL
    assert admitter.is_done(A)  # this connection is already counted
    admitter.ticks(IDLE_TICKS)
    assert admitter.comes(C) == FULL
    admitter.ticks(1)
    assert admitter.connections == 0
    assert admitter.is_done(C)
    assert admitter.refused == {"(anybody)": {"connections": 2}}


def test_every_frame_keeps_its_connection_from_becoming_idle(admitter: Admitter) -> None:
    for frame in (GET, Credit(1, 1), Hello(1, 0), GET):
        assert admitter.is_done(A, frame)
        admitter.ticks(IDLE_TICKS)
        assert admitter.connections == 1


def test_a_connection_with_a_pending_request_or_a_watch_is_not_idle(admitter: Admitter) -> None:
    assert admitter.comes(A) is None
    assert admitter.is_done(B)
    admitter.watching.add(B)
    admitter.ticks(3 * IDLE_TICKS)
    assert admitter.comes(C) == FULL
    admitter.ended(A)
    admitter.watching.clear()
    admitter.ticks(1)
    assert admitter.connections == 0


def test_the_connection_limit_does_not_apply_to_nodes_of_the_cluster(keyed: Admitter) -> None:
    assert keyed.is_done(A, GET, WEB)
    assert keyed.is_done(B, GET, JOB)
    assert keyed.comes(C, Hello(1, 0), JOB) == FULL
    assert keyed.is_done(b"D", Hello(1, 0), NODE)
    assert keyed.refused == {"job": {"connections": 1}}


def test_each_tick_checks_some_connections_and_all_are_checked_within_the_idle_time(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(admission, "IDLE_CHECKS_MIN", 1)
    admitter = Admitter(tmp_path, connections_max=200)
    for number in range(200):
        assert admitter.is_done(b"%d" % number)
    admitter.ticks(IDLE_TICKS)
    assert admitter.connections == 200
    admitter.ticks(1)
    assert 190 < admitter.connections < 200
    admitter.ticks(IDLE_TICKS)
    assert admitter.connections == 0


def test_a_connection_in_use_does_not_prevent_the_idle_check_of_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(admission, "IDLE_CHECKS_MIN", 1)
    admitter = Admitter(tmp_path)
    assert admitter.is_done(A)
    assert admitter.is_done(B)
    admitter.watching.add(A)
    admitter.ticks(IDLE_TICKS + 2)
    assert admitter.connections == 1
    assert admitter.is_done(C)
