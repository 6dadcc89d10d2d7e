"""RequestAdmission: which requests it accepts, and how it counts and logs refusals."""

import pytest
from admitting import (
    BUSY,
    GET,
    IDLE_TICKS,
    NODE,
    OPS,
    PUT,
    STRANGER,
    UNKNOWN_KEY,
    WEB,
    A,
    Admitter,
)
from structlog.testing import capture_logs

from metastore.node.access import admission as gates
from metastore.transport.protocol import member_ops, schema
from metastore.transport.protocol.backup_frames import BackupRequest, Fetch
from metastore.transport.protocol.envelope import Hello, Request
from metastore.transport.protocol.framing import ErrorCode
from metastore.transport.protocol.watch_frames import Cancel, Credit, ProgressRequest, Watch


def test_without_a_secret_every_client_may_send_every_request(admitter: Admitter) -> None:
    compact = Request(1, 0, schema.encode_request([(int(schema.Op.COMPACT), 1, False)]))
    for frame in (GET, PUT, compact, BackupRequest(1), Watch(1, b"k", b"", 0, 0, 1), Hello(1, 0)):
        assert admitter.is_done(A, frame)
    assert admitter.refused == {}


@pytest.mark.parametrize("user", [NODE])
def test_a_node_and_an_admin_may_do_everything(user: str) -> None:
    admitter = Admitter(has_secret=True)
    member = Request(1, 0, schema.encode_request([member_ops.move_leader()]))
    for frame in (PUT, member, BackupRequest(1), Fetch(1, 1, 0, 1), Watch(1, b"k", b"", 0, 0, 1)):
        assert admitter.is_done(A, frame, user)


@pytest.mark.parametrize("user", [STRANGER, ""])
def test_every_frame_with_an_unknown_key_is_refused(user: str) -> None:
    admitter = Admitter(has_secret=True)
    refusal = (ErrorCode.PERMISSION_DENIED, UNKNOWN_KEY)
    for frame in (Hello(1, 0), GET, Credit(1, 1), Cancel(1), ProgressRequest(1)):
        assert admitter.comes(A, frame, user) == refusal
    assert admitter.refused == {f"key {user}": {"key": 5}}


def test_the_id_of_a_connection_cannot_be_taken_over_with_another_key() -> None:
    """Otherwise one client could receive the other's replies, or keep its state alive."""
    admitter = Admitter()
    assert admitter.is_done(A, GET, WEB)
    refusal = (ErrorCode.PERMISSION_DENIED, gates.FOREIGN_KEY)
    assert admitter.comes(A, GET, OPS) == refusal
    assert admitter.comes(A, GET, NODE) == refusal
    assert admitter.is_done(A, GET, WEB)
    admitter.ticks(IDLE_TICKS)
    assert admitter.comes(A, GET, OPS) == refusal
    admitter.ticks(1)
    assert admitter.is_done(A, GET, OPS)


# Counting and logging


def test_refusals_of_cluster_nodes_are_counted_under_a_common_name() -> None:
    admitter = Admitter(has_secret=True)
    assert [admitter.comes(A, GET, NODE) for _ in range(4)] == [None, None, None, BUSY]
    assert admitter.refused == {"(nodes)": {"in_flight": 1}}


def test_the_number_of_refusal_counters_for_unknown_keys_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gates, "REFUSED_MAX", 3)
    admitter = Admitter(has_secret=True)
    with capture_logs() as lines:
        for number in range(50):
            admitter.comes(A, GET, f"stranger {number}")
            admitter.ticks(IDLE_TICKS + 1)
    assert len(lines) == 4
    assert len(admitter.refused) == 4
    assert admitter.refused[gates.OTHERS] == {"key": 47}


def test_counters_are_a_copy(admitter: Admitter) -> None:
    for _ in range(4):
        admitter.comes(A)
    admitter.refused["(anybody)"]["in_flight"] = 9
    assert admitter.refused == {"(anybody)": {"in_flight": 1}}
