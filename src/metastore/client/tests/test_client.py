"""The client, tested with scripted nodes: the routing of calls, retries, and errors."""

from typing import Any

import pytest

from metastore import (
    BatchError,
    Client,
    ClientMisused,
    ErrorResult,
    InvalidRequest,
    KeyValue,
    OutcomeUnknown,
    Unavailable,
    WrongCluster,
    WrongVersion,
)
from metastore.client.tests.fake_node import ARRIVES_S
from metastore.client.tests.scripted_watches import client_of
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.operations import Put
from metastore.transport.protocol.results import Code


def test_get_returns_the_stored_value_with_its_revisions(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        assert client.put("a", "1").revision == 2
        assert client.put("a", b"2", prev_kv=True).previous == KeyValue(b"a", b"1", 2, 2, 1, 0)
        assert client.get("a") == KeyValue(b"a", b"2", 2, 3, 2, 0)
        assert client.get("b") is None


def test_a_batch_raises_when_the_store_refuses_one_of_its_operations(cluster: Any) -> None:
    operations = [schema.put(b"a", b"1"), schema.put(b"", b"2")]
    with client_of(cluster.leader) as client:
        with pytest.raises(BatchError, match="1 of 2 operations failed") as caught:
            client.batch(operations)
        (failure,) = caught.value.failures
        assert (failure.number, failure.operations) == (1, [operations[1]])
        assert str(failure.error) == "key is not provided"
        assert client.get("a") is not None


def test_a_batch_can_return_the_refused_operations_in_their_place(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        put, refused, read = client.batch(
            [schema.put(b"a", b"1"), schema.put(b"", b"2"), schema.range_(b"a")],
            return_errors=True,
        )
    assert put.revision == 2  # type: ignore[union-attr]
    assert refused == ErrorResult(Code.INVALID_ARGUMENT, "key is not provided", "KEY_NOT_PROVIDED")
    assert [kv.value for kv in read.items] == [b"1"]  # type: ignore[union-attr]


def test_a_write_is_sent_to_the_leader_that_a_follower_reports(make_cluster: Any) -> None:
    cluster = make_cluster(3, leader_id=3)
    with client_of(cluster[1]) as client:
        client.put("a", "1")
    assert [len(node.requests) for node in cluster.nodes] == [0, 0, 1]
    assert cluster[1].forwarded == []


def test_a_client_follows_the_leadership_when_it_moves(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=1)
    with client_of(cluster[1]) as client:
        client.put("a", "1")
        cluster.leader_id = 2
        client.put("a", "2")
    assert [len(node.requests) for node in cluster.nodes] == [2, 1]
    assert len(cluster.applied) == 2


def test_a_client_skips_an_unreachable_endpoint(cluster: Any, unused_address: str) -> None:
    with Client([unused_address, cluster.leader.address]) as client:
        client.put("a", "1")
        assert client.get("a", level="local") is not None


@pytest.mark.parametrize("code", ["not_leader", "unavailable"])
def test_a_write_that_was_not_proposed_is_repeated(cluster: Any, code: str) -> None:
    cluster.leader.script.extend([code, code])
    with client_of(cluster.leader) as client:
        client.put("a", "1")
    assert (len(cluster.leader.requests), len(cluster.applied)) == (3, 1)


@pytest.mark.parametrize("act", ["ignore", "hang_up", "serve_and_hang_up", "outcome_unknown"])
def test_without_a_session_a_write_without_an_answer_is_unknown_and_never_repeated(
    cluster: Any, act: str
) -> None:
    cluster.leader.script.append(act)
    with client_of(cluster.leader, timeout_s=ARRIVES_S, use_sessions=False) as client:
        with pytest.raises(OutcomeUnknown, match="read the keys"):
            client.put("a", "1")
        client.get("a", timeout_s=5)  # a repeated write would arrive before this read
    writes = [ops for _, ops in cluster.leader.requests if type(ops[0]) is Put]
    assert (len(writes), cluster.session_changes) == (1, [])


@pytest.mark.parametrize(
    "act", ["not_leader", "unavailable", "hang_up", "outcome_unknown", "garbage"]
)
def test_a_read_is_repeated_after_error_replies_and_lost_connections(
    cluster: Any, act: str
) -> None:
    cluster.leader.script.append(act)
    with client_of(cluster.leader) as client:
        assert client.get("a") is None
    assert len(cluster.leader.requests) == 2


def test_without_a_session_a_batch_with_a_write_is_not_repeated(cluster: Any) -> None:
    cluster.leader.script.append("hang_up")
    with client_of(cluster.leader, use_sessions=False) as client, pytest.raises(OutcomeUnknown):
        client.batch([schema.range_(b"a"), schema.put(b"a", b"1")])
    assert len(cluster.leader.requests) == 1


def test_a_write_that_was_never_sent_ends_as_unavailable_and_names_the_endpoint(
    unused_address: str,
) -> None:
    client = Client(unused_address, timeout_s=0.2)
    with client, pytest.raises(Unavailable, match=unused_address):
        client.put("a", "1")


def test_the_timeout_error_reports_a_missing_leader(make_cluster: Any) -> None:
    cluster = make_cluster(1, leader_id=0)
    client = client_of(cluster[1], timeout_s=0.2)
    with client, pytest.raises(Unavailable, match="has no leader"):
        client.put("a", "1")
    assert cluster[1].requests == []


def test_a_write_that_timed_out_before_it_was_sent_is_never_sent(make_cluster: Any) -> None:
    cluster = make_cluster(1, leader_id=0)
    with client_of(cluster[1]) as client:
        with pytest.raises(Unavailable):
            client.put("a", "1", timeout_s=0.1)
        cluster.leader_id = 1
        client.put("b", "1")
    assert [operation.key for operation in cluster.applied] == [b"b"]


def test_a_local_read_is_sent_to_the_first_endpoint_and_not_to_the_leader(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(2, leader_id=2)
    with client_of(cluster[1]) as client:
        client.put("a", "1")
        client.get("a", level="local")
        client.get("a")
    assert [level for level, _ in cluster[1].requests] == [2]
    assert [level for level, _ in cluster[2].requests] == [0, 0]


def test_endpoints_of_two_clusters_are_refused(make_cluster: Any) -> None:
    first, second = make_cluster(1, leader_id=0), make_cluster(1, leader_id=0)
    second.cluster_id = 78
    endpoints = [first[1].address, second[1].address]
    with Client(endpoints) as client, pytest.raises(WrongCluster, match="another cluster"):
        client.put("a", "1")


@pytest.mark.parametrize(
    ("code", "error"), [("wrong_cluster", WrongCluster), ("wrong_version", WrongVersion)]
)
def test_a_call_fails_if_the_node_reports_a_wrong_cluster_or_version(
    cluster: Any, code: str, error: type[Exception]
) -> None:
    cluster.greeting_error = code
    with client_of(cluster.leader) as client, pytest.raises(error, match="no entry"):
        client.put("a", "1")


def test_an_invalid_request_raises_an_error_and_is_not_repeated(cluster: Any) -> None:
    cluster.leader.script.append("invalid")
    with client_of(cluster.leader) as client, pytest.raises(InvalidRequest, match="so it says"):
        client.put("a", "1")
    assert len(cluster.leader.requests) == 1


@pytest.mark.parametrize(
    ("operations", "words"),
    [
        ([schema.put(b"a", b"")] * rules.OPERATIONS_MAX, "too many"),
        ([schema.put(b"a", bytes(schema.REQUEST_BYTES_MAX))], "split large values"),
    ],
)
def test_a_request_beyond_the_limits_is_refused_before_it_is_sent(
    cluster: Any, operations: Any, words: str
) -> None:
    with client_of(cluster.leader) as client, pytest.raises(InvalidRequest, match=words):
        client.batch(operations)
    assert cluster.leader.hellos_count == 0


def test_a_request_above_the_limit_of_the_node_is_not_sent(cluster: Any) -> None:
    """The node would close the connection, and the client would try again until its time limit."""
    with client_of(cluster.leader) as client:
        with pytest.raises(InvalidRequest, match="request_bytes_max"):
            client.put("a", bytes(2 << 20))
        with pytest.raises(InvalidRequest, match="request_bytes_max"):
            client.watch(bytes(2 << 20))
        client.put("a", "the session continues")


def test_the_limit_of_a_former_leader_refuses_no_request(make_cluster: Any) -> None:
    cluster = make_cluster(2)
    cluster[1].limits = cluster[1].limits._replace(size_bytes=1000)
    with client_of(cluster[1]) as client:
        client.put("a", "1")
        cluster.leader_id = 2
        assert client.put("a", bytes(1 << 20)).revision == 3


@pytest.mark.parametrize("endpoints", ["", "7001", "http://127.0.0.1", []])
def test_endpoints_that_are_no_addresses_are_refused(endpoints: Any) -> None:
    with pytest.raises(InvalidRequest):
        Client(endpoints)


def test_a_closed_client_refuses_calls_and_can_be_closed_again(cluster: Any) -> None:
    client = client_of(cluster.leader)
    client.put("a", "1")
    client.close()
    client.close()
    with pytest.raises(ClientMisused, match="closed"):
        client.get("a")
