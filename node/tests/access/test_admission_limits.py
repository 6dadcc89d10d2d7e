"""The limits of RequestAdmission for connections and for the pending requests of a connection."""

from pathlib import Path

import pytest

from metastore.node.access import admission as gates
from metastore.node.tests.access.admitting import (
    BUSY,
    FULL,
    GET,
    IDLE_TICKS,
    JOB,
    NODE,
    PUT,
    WEB,
    A,
    Admitter,
    B,
    C,
)
from metastore.transport.protocol.envelope import (
    BackupRequest,
    Cancel,
    ClientFrame,
    Credit,
    Error,
    Fetch,
    Hello,
    ProgressRequest,
    WatchRequest,
)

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
    assert keyed.comes(A, GET, JOB)[1] == gates.FOREIGN_KEY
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
    assert admitter.is_done(A)
    for frame in (GET, Credit(1, 1), Hello(1, 0)):
        admitter.ticks(IDLE_TICKS)
        assert admitter.is_done(A, frame)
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
    monkeypatch.setattr(gates, "IDLE_CHECKS_MIN", 1)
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
    monkeypatch.setattr(gates, "IDLE_CHECKS_MIN", 1)
    admitter = Admitter(tmp_path)
    assert admitter.is_done(A)
    assert admitter.is_done(B)
    admitter.watching.add(A)
    admitter.ticks(IDLE_TICKS + 2)
    assert admitter.connections == 1
    assert admitter.is_done(C)
