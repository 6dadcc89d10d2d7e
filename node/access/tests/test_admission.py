"""RequestAdmission: which requests it accepts, and how it counts and logs refusals."""

from collections.abc import Callable

import pytest
from admitting import (
    BUSY,
    GET,
    IDLE_TICKS,
    JOB,
    NEW_WEB,
    NODE,
    OPS,
    PUT,
    STRANGER,
    TEXT,
    UNKNOWN_KEY,
    WEB,
    A,
    Admitter,
    B,
    C,
)
from structlog.testing import capture_logs

from metastore.node.access import admission as gates
from metastore.node.access.file import AccessFile
from metastore.transport.protocol import member_ops, schema
from metastore.transport.protocol.backup_frames import BackupRequest, Fetch
from metastore.transport.protocol.envelope import Hello, Request
from metastore.transport.protocol.framing import ErrorCode
from metastore.transport.protocol.watch_frames import Cancel, Credit, ProgressRequest, Watch


def test_without_an_access_file_every_client_may_send_every_request(admitter: Admitter) -> None:
    compact = Request(1, 0, schema.encode_request([(int(schema.Op.COMPACT), 1, False)]))
    for frame in (GET, PUT, compact, BackupRequest(1), Watch(1, b"k", b"", 0, 0, 1), Hello(1, 0)):
        assert admitter.is_done(A, frame)
    assert admitter.admission.why_not_watch(A, b"k", b"") == ""
    assert admitter.refused == {}


def test_requests_beyond_the_grants_of_a_client_are_refused(access: AccessFile) -> None:
    admitter = Admitter(access)
    assert admitter.is_done(A, GET, WEB)
    assert admitter.comes(A, PUT, WEB) == (
        ErrorCode.PERMISSION_DENIED,
        "client 'web' may read, not write",
    )
    other = Request(7, 0, schema.encode_request([schema.range_(b"other")]))
    assert admitter.comes(A, other, WEB) == (
        ErrorCode.PERMISSION_DENIED,
        "client 'web' may not touch keys outside of 'app/'",
    )
    assert admitter.is_done(B, PUT, JOB)
    assert admitter.refused == {"web": {"role": 1, "prefix": 1}}


@pytest.mark.parametrize("user", [NODE, OPS])
def test_a_node_and_an_admin_may_do_everything(access: AccessFile, user: str) -> None:
    admitter = Admitter(access)
    member = Request(1, 0, schema.encode_request([member_ops.move_leader()]))
    for frame in (PUT, member, BackupRequest(1), Fetch(1, 1, 0, 1), Watch(1, b"k", b"", 0, 0, 1)):
        assert admitter.is_done(A, frame, user)


@pytest.mark.parametrize("user", [STRANGER, ""])
def test_every_frame_with_a_key_outside_the_access_file_is_refused(
    access: AccessFile, user: str
) -> None:
    admitter = Admitter(access)
    refusal = (ErrorCode.PERMISSION_DENIED, UNKNOWN_KEY)
    for frame in (Hello(1, 0), GET, Credit(1, 1), Cancel(1), ProgressRequest(1)):
        assert admitter.comes(A, frame, user) == refusal
    assert admitter.refused == {f"key {user}": {"key": 5}}


def test_a_forwarded_request_with_an_unknown_key_gets_an_error_that_allows_a_retry(
    access: AccessFile,
) -> None:
    """While the operator copies a new access file, the nodes have different ones."""
    refusal = Admitter(access).comes(b"\0forwarded by node 2", PUT, STRANGER)
    assert refusal is not None
    assert refusal.code is ErrorCode.UNAVAILABLE
    assert refusal.text.startswith(UNKNOWN_KEY)


def test_a_key_removed_from_the_access_file_is_refused_on_its_open_connection(
    access: AccessFile, change: Callable[[str], None]
) -> None:
    admitter = Admitter(access)
    assert admitter.is_done(A, GET, WEB)
    change(TEXT.replace(WEB, NEW_WEB))
    assert admitter.comes(A, GET, WEB)[0] == ErrorCode.PERMISSION_DENIED
    assert admitter.is_done(B, GET, NEW_WEB)


def test_revoking_a_lease_requires_permission_for_all_its_keys(
    access: AccessFile, change: Callable[[str], None]
) -> None:
    change(TEXT.replace('role = "read"', 'role = "write"'))
    admitter = Admitter(access)
    revoke = Request(1, 0, schema.encode_request([(int(schema.Op.LEASE_REVOKE), 4)]))
    admitter.keys[4] = [b"app/k"]
    assert admitter.is_done(A, revoke, WEB)
    admitter.keys[4] = [b"app/k", b"other"]
    assert admitter.comes(A, revoke, WEB)[0] == ErrorCode.PERMISSION_DENIED


def test_a_malformed_request_of_a_limited_client_is_refused_as_invalid(access: AccessFile) -> None:
    admitter = Admitter(access)
    refusal = admitter.comes(A, Request(1, 0, b"\xc1"), WEB)
    assert refusal[0] == ErrorCode.INVALID
    assert "msgpack" in refusal[1]
    assert admitter.refused == {"web": {"malformed": 1}}
    assert admitter.is_done(B, Request(1, 0, b"\xc1"), OPS)  # passed on; a later part refuses it


def test_the_id_of_a_connection_cannot_be_taken_over_with_another_key(access: AccessFile) -> None:
    """Otherwise one client could receive the other's replies, or keep its state alive."""
    admitter = Admitter(access)
    assert admitter.is_done(A, GET, WEB)
    refusal = (ErrorCode.PERMISSION_DENIED, gates.FOREIGN_KEY)
    assert admitter.comes(A, GET, OPS) == refusal
    assert admitter.comes(A, GET, NODE) == refusal
    assert admitter.is_done(A, GET, WEB)
    admitter.ticks(IDLE_TICKS)
    assert admitter.comes(A, GET, OPS) == refusal
    admitter.ticks(1)
    assert admitter.is_done(A, GET, OPS)


def test_an_open_watch_is_checked_again_after_a_change_of_the_access_file(
    access: AccessFile, change: Callable[[str], None]
) -> None:
    admitter = Admitter(access)
    for identity, user in ((A, WEB), (B, NODE)):
        assert admitter.is_done(identity, Watch(1, b"app/", b"app0", 0, 0, 1), user)
    assert admitter.admission.why_not_watch(A, b"app/", b"app0") == ""
    change(TEXT.replace("app/", "app/only/"))
    assert admitter.admission.why_not_watch(A, b"app/", b"app0") == (
        "client 'web' may not touch keys outside of 'app/only/'"
    )
    assert admitter.admission.why_not_watch(A, b"app/only/k", b"") == ""
    change(TEXT.replace(WEB, NEW_WEB))
    assert admitter.admission.why_not_watch(A, b"app/only/k", b"") == UNKNOWN_KEY
    assert admitter.admission.why_not_watch(B, b"\0", b"\0") == ""
    assert admitter.admission.why_not_watch(C, b"app/k", b"") == UNKNOWN_KEY


# Counting and logging


def test_refusals_are_logged_once_per_client_and_reason(access: AccessFile) -> None:
    admitter = Admitter(access)
    with capture_logs() as lines:
        for _ in range(3):
            admitter.comes(A, PUT, WEB)
            admitter.comes(A, Watch(1, b"other", b"", 0, 0, 1), WEB)
            admitter.comes(B, BackupRequest(1), JOB)
    assert [(line["who"], line["reason"], line["why"]) for line in lines] == [
        ("web", "role", "client 'web' may read, not write"),
        ("web", "prefix", "client 'web' may not touch keys outside of 'app/'"),
        ("job", "role", "client 'job' may read and write; this takes the role admin"),
    ]
    assert admitter.refused == {"web": {"role": 3, "prefix": 3}, "job": {"role": 3}}


def test_refusals_of_cluster_nodes_are_counted_under_a_common_name(access: AccessFile) -> None:
    admitter = Admitter(access)
    assert [admitter.comes(A, GET, NODE) for _ in range(4)] == [None, None, None, BUSY]
    assert admitter.refused == {"(nodes)": {"in_flight": 1}}


def test_the_number_of_refusal_counters_for_unknown_keys_is_limited(
    access: AccessFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gates, "REFUSED_MAX", 3)
    admitter = Admitter(access)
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
