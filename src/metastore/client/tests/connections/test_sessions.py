"""Numbered writes: which are sent again, where, how often they are applied, and when the outcome is
unknown.
"""

import threading
from typing import Any

import pytest

from metastore import (
    InvalidRequest,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client.connections import sessions
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.sessions import Session, add_header
from metastore.client.tests.fake_node import ARRIVES_S
from metastore.client.tests.scripted_watches import client_of
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.auth_ops import UserHeader
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    LeaseGrant,
    LeaseKeepAlive,
    Put,
    SessionClose,
    SessionHeader,
    SessionOpen,
)
from metastore.transport.protocol.results import Code

WAIT_S = 10.0


def numbers(node: Any) -> list[int]:
    return [header.sequence for header in node.headers]


def test_writes_are_numbered_in_one_session_and_reads_are_not(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        for key in ("a", "b", "c"):
            client.put(key, "1")
            client.get(key)
    headers = cluster.leader.headers
    assert len({header.session for header in headers}) == 1
    assert [(header.sequence, header.answered_below) for header in headers] == [
        (1, 1),
        (2, 2),
        (3, 3),
    ]
    assert len(cluster.leader.requests) == 6


def test_a_session_is_opened_at_the_first_write_and_closed_with_the_client(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.get("a")
        assert cluster.session_changes == []
        client.put("a", "1")
        (session,) = cluster.sessions
    node = cluster.leader
    node.wait_for(lambda: len(cluster.session_changes) == 2)
    assert cluster.session_changes == [
        SessionOpen(session),
        SessionClose(session),
    ]


@pytest.mark.parametrize("act", ["hang_up", "serve_and_hang_up", "outcome_unknown"])
def test_a_write_with_a_lost_reply_is_repeated_with_the_same_number(cluster: Any, act: str) -> None:
    cluster.leader.script.append(act)
    with client_of(cluster.leader) as client:
        assert client.put("a", "1").revision == 2
    assert cluster.leader.headers[0] == cluster.leader.headers[1]
    assert len(cluster.applied) == 1


def test_writes_refused_for_an_expired_session_are_repeated_in_a_new_session(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        cluster.sessions.clear()
        # Keep the background from sending the first write before the others have been added.
        client._driver._is_pumped = True
        with client.pipeline() as pipeline:
            futures = [pipeline.put(str(number), "v") for number in range(3)]
        assert [future.result().revision for future in futures] == [3, 4, 5]
    first, *refused_then_accepted = cluster.leader.headers
    assert {header.session for header in refused_then_accepted[:3]} == {first.session}
    assert first.session not in {header.session for header in refused_then_accepted[3:]}
    assert [header.sequence for header in refused_then_accepted[3:]] == [1, 2, 3]


def test_the_outcome_is_unknown_if_the_session_expired_and_the_reply_was_lost(
    cluster: Any,
) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        cluster.sessions.clear()
        cluster.leader.script.append("hang_up")
        with pytest.raises(OutcomeUnknown, match="session not found"):
            client.put("a", "2")
        client.put("a", "3")  # the next write opens a new session
    assert len(cluster.applied) == 2


def test_the_outcome_is_unknown_if_the_reply_was_lost_and_the_store_then_denies_the_write(
    cluster: Any,
) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        cluster.apply = lambda _: schema.encode_results([Reason.UNKNOWN_TOKEN.failure])
        cluster.leader.script.append("hang_up")
        with pytest.raises(OutcomeUnknown, match="revoked"):
            client.put("a", "2")


def test_a_write_whose_reply_was_too_large_to_keep_is_reported_as_applied(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        (replies,) = cluster.sessions.values()
        refusal = [[int(Code.FAILED_PRECONDITION), "REPLY_TOO_LARGE"]]
        replies[2] = schema.encode_results(refusal)
        with pytest.raises(OutcomeUnknown, match="was applied"):
            client.put("a", "2")


def test_a_refused_operation_is_not_mistaken_for_a_refused_session(cluster: Any) -> None:
    exists = [int(Code.FAILED_PRECONDITION), "LEASE_EXISTS"]
    cluster.answers[LeaseGrant] = exists
    with client_of(cluster.leader) as client, pytest.raises(RequestRefused, match="exists"):
        client.lease(10, 7)
    assert len(cluster.leader.headers) == 1


def test_a_write_gets_a_new_number_if_the_cluster_counts_its_number_as_answered(
    cluster: Any,
) -> None:
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        (replies,) = cluster.sessions.values()
        refusal = [[int(Code.FAILED_PRECONDITION), "SESSION_ANSWERED"]]
        replies[2] = schema.encode_results(refusal)
        assert client.put("a", "2").revision == 3
    assert numbers(cluster.leader) == [1, 2, 3]


def test_a_write_that_may_be_applied_times_out_as_unknown_despite_later_refusals(
    cluster: Any,
) -> None:
    node = cluster.leader
    with client_of(node) as client:
        client.put("a", "1")
        node.script.append("outcome_unknown")
        node.default_act = "unavailable"
        with pytest.raises(OutcomeUnknown):
            client.put("a", "2", timeout_s=ARRIVES_S)
        with pytest.raises(Unavailable):
            client.put("a", "3", timeout_s=0.3)


def test_a_write_that_may_be_applied_ends_as_unknown_even_if_later_refused_as_invalid(
    cluster: Any,
) -> None:
    cluster.leader.script.extend(["serve", "hang_up", "invalid"])
    with client_of(cluster.leader) as client:
        client.put("a", "1")
        with pytest.raises(OutcomeUnknown, match="so it says"):
            client.put("a", "2")


def test_closing_the_client_ends_a_write_with_a_lost_reply_as_unknown(cluster: Any) -> None:
    node = cluster.leader
    client = client_of(node, timeout_s=60)
    client.put("a", "1")
    node.script.append("hang_up")
    node.default_act = "unavailable"
    failures: list[BaseException] = []

    def write() -> None:
        try:
            client.put("a", "2")
        except Exception as error:
            failures.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    node.wait_for(lambda: len(node.requests) >= 3)
    client.close()
    writer.join(WAIT_S)
    assert [type(error) for error in failures] == [OutcomeUnknown]


def test_a_refused_session_ends_the_writes_that_wait_for_it(cluster: Any) -> None:
    cluster.answers[SessionOpen] = [12, "LATER", "no sessions here"]
    with client_of(cluster.leader) as client:
        with pytest.raises(InvalidRequest, match="no sessions here"):
            client.put("a", "1")
        del cluster.answers[SessionOpen]
        client.put("a", "1")


def test_a_lease_keep_alive_is_repeated_without_a_session_number(cluster: Any) -> None:
    cluster.answers[LeaseKeepAlive] = [0, 1, 10]
    cluster.leader.script.append("hang_up")
    operation = LeaseKeepAlive(5)
    with client_of(cluster.leader) as client:
        assert client.batch([operation])[0].ttl_s == 10  # type: ignore[union-attr]
    assert cluster.leader.headers == []
    assert len(cluster.leader.requests) == 2


def test_a_write_blocked_by_unanswered_writes_times_out_and_reports_their_count(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "UNANSWERED_MAX", 1)
    node = cluster.leader
    with client_of(node) as client:
        client.put("a", "1")
        node.script.append("hold")
        writer = threading.Thread(target=client.put, args=("a", "2"))
        writer.start()
        node.wait_for(lambda: len(node.held) == 1)
        with pytest.raises(Unavailable, match="1 earlier writes of this client have no reply"):
            client.put("a", "3", timeout_s=0.1)
        node.release()
        writer.join(WAIT_S)


def test_writes_beyond_the_limit_of_a_session_wait_and_keep_their_order(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "UNANSWERED_MAX", 4)
    with client_of(cluster.leader) as client:
        with client.pipeline(window=64) as pipeline:
            futures = [pipeline.put(str(number), "v") for number in range(40)]
        assert [future.result().revision for future in futures] == list(range(2, 42))
    assert numbers(cluster.leader) == list(range(1, 41))


def test_a_session_id_is_not_reused_after_a_failed_opening() -> None:
    """The cluster may have deleted the session before the second request arrives. With the same id,
    this request would open a session without the record of the writes already applied."""
    ids = iter(range(9))
    opened = sessions.Sessions(lambda _: next(ids))
    first = opened.opening_or_none(0.0)
    assert first is not None
    assert opened.opening_or_none(0.0) is None
    first.fail(OutcomeUnknown("the answer was lost"))
    second = opened.opening_or_none(0.0)
    assert second is not None
    assert first.operations != second.operations


@pytest.mark.parametrize("count", [1, 14, 15, 16, 17, rules.OPERATIONS_MAX - 1])
def test_a_session_header_can_be_added_to_an_encoded_request(count: int) -> None:
    operations = [schema.put(b"%d" % number, b"v") for number in range(count)]
    largest = (1 << 63) - 1
    framed = add_header(schema.encode_request(operations), count, largest, 3, 2)
    header, *rest = schema.decode_request(framed)
    assert header == SessionHeader(largest, 3, 2)
    assert rest == operations
    overhead = len(framed) - len(schema.encode_request(operations))
    assert overhead <= sessions.HEADER_BYTES_MAX


def test_the_user_header_follows_the_session_header_and_needs_no_session_itself() -> None:
    header, keep_alive = UserHeader("u", 3, 0), LeaseKeepAlive(5)
    named = [
        PendingRequest([header, operation], ReadLevel.LOCAL, 0.0, use_sessions=True)
        for operation in (schema.range_(b"a"), keep_alive, schema.put(b"a", b"1"))
    ]
    assert [one.is_read for one in named] == [True, False, False]
    assert [one.wants_session for one in named] == [False, False, True]
    assert sessions.Session(1).number(named[2], 0.0)
    numbered = schema.decode_request(named[2].encoded)
    assert [type(operation) for operation in numbered] == [SessionHeader, UserHeader, Put]


def request() -> PendingRequest:
    return PendingRequest([schema.put(b"a", b"1")], ReadLevel.LINEARIZABLE, 0.0, use_sessions=True)


def below(numbered: PendingRequest) -> int:
    header = schema.decode_request(numbered.encoded)[0]
    return int(header.answered_below)


def test_a_session_header_confirms_all_numbers_below_the_first_unanswered_one() -> None:
    session = Session(1)
    first, second, third, fourth = (request() for _ in range(4))
    assert all(session.number(each, 0.0) for each in (first, second, third))
    assert [below(each) for each in (first, second, third)] == [1, 1, 1]
    second.finish(())
    session.number(fourth, 0.0)
    assert below(fourth) == 1
    first.finish(())
    fifth = request()
    session.number(fifth, 0.0)
    assert below(fifth) == 3


def test_a_call_removed_from_the_session_does_not_count_as_unanswered() -> None:
    session = Session(1)
    first, second = request(), request()
    session.number(first, 0.0)
    first.session = None
    session.number(second, 0.0)
    assert below(second) == 2
