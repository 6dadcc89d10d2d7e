"""Tests NodeClient with the scripted nodes of the client tests."""

import asyncio
from typing import Any

import pytest

from metastore.client.connections import routing
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd import failures, node_connection
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.tests.scripted_client import CALLER, PLAY_S, PUT, READ, connected
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Hash, Operation
from metastore.transport.protocol.results import PutOk, StoreOk


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("invalid", "metastore: so it says"),
        ("too_large", "metastore: so it says"),
        ("wrong_cluster", failures.OTHER_CLUSTER),
    ],
)
async def test_an_error_shows_neither_the_address_of_a_node_nor_a_cluster_id(
    cluster: FakeCluster, node_client: NodeClient, code: str, text: str
) -> None:
    cluster.leader.script.append(code)
    with pytest.raises(ApiError) as caught:
        await node_client.execute(CALLER, READ)
    assert caught.value.message == text


# Identity of the own node


async def test_a_started_node_client_has_the_node_id_cluster_id_and_members() -> None:
    async with connected(3, leader_id=2, node_id=3, starts=False) as (_, node_client):
        assert (node_client.node_id, node_client.cluster_id) == (0, 0)
        await node_client.start(PLAY_S)
        assert (node_client.node_id, node_client.cluster_id, node_client.leader_id) == (3, 77, 2)
        assert sorted(member.node_id for member in node_client.known_members()) == [1, 2, 3]


async def test_a_start_that_times_out_names_the_unreachable_node() -> None:
    async with connected(1, starts=False) as (cluster, node_client):
        cluster[1].answers_greetings = False
        with pytest.raises(ApiError) as caught:
            await node_client.start(0.05)
        assert caught.value.code is Status.UNAVAILABLE
        assert node_client.client_address in caught.value.message
        assert "within 0.05 s: no node has been reached yet" in caught.value.message


async def test_a_start_that_waits_for_the_node_logs_why(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node_connection, "FIRST_REPORT_S", 0.01)
    async with connected(1, starts=False) as (cluster, node_client):
        cluster[1].answers_greetings = False
        with pytest.raises(ApiError):
            await node_client.start(0.05)
        reports = [record for record in caplog.records if "cannot serve" in record.message]
        assert len(reports) == 2, "expected log records after 0.01 s and 0.03 s"
        assert vars(reports[0])["node"] == node_client.client_address


async def test_a_gateway_waits_until_the_member_list_has_its_urls(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    listed = cluster.members()
    status, replies = node_client.status, []

    async def counted(timeout_s: float) -> Any:
        replies.append(await status(timeout_s))
        return replies[-1]

    node_client.status = counted  # type: ignore[method-assign, assignment]
    waiting = asyncio.ensure_future(node_client.wait_until_listed("http://a:1,http://b:1"))
    while len(replies) < 2 and not waiting.done():
        await asyncio.sleep(0.01)
    assert not waiting.done()
    cluster.infos = [listed[0]._replace(client_urls="http://a:1,http://b:1")]
    async with asyncio.timeout(PLAY_S):
        await waiting


async def test_a_gateway_waits_only_a_limited_time_until_its_urls_are_listed(
    node_client: NodeClient, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node_connection, "LISTED_S", 0.05)
    await node_client.wait_until_listed("http://a:1")
    assert "gateway's URLs" in caplog.text


async def test_response_headers_contain_the_own_node_id_and_the_newest_term() -> None:
    async with connected(2, node_id=2) as (_, node_client):
        node_client._marks.term = 4
        header = rpc.PutResponse(header=node_client.header(9)).header
        assert (header.cluster_id, header.member_id) == (77, 2)
        assert (header.revision, header.raft_term) == (9, 4)
        assert node_client.header(9, term=3)["raft_term"] == 3
        for node_client._marks.term in (5, 6):
            node_client.fill_header(header, 0)
            assert (header.member_id, header.revision, header.raft_term) == (
                2,
                0,
                node_client._marks.term,
            )


async def test_a_reply_with_an_older_term_does_not_decrease_the_term(
    node_client: NodeClient,
) -> None:
    node_client._marks.term = 6
    await node_client.execute(CALLER, READ)
    assert node_client._marks.term == 6


async def test_a_new_id_of_the_own_node_is_detected_after_its_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(node_connection, "POLL_INTERVAL_S", 0.01)
    async with connected(2, node_id=2) as (cluster, node_client):
        await node_client.execute(CALLER, PUT)
        own = cluster[2]
        own.node_id = 5
        own.break_connections()
        # The leader accepts the writes, so the writes alone would never reach the own node.
        async with asyncio.timeout(PLAY_S):
            while node_client.node_id != 5:
                await node_client.execute(CALLER, PUT)
        assert node_client.header()["member_id"] == 5


async def test_the_id_of_the_own_node_is_kept_while_it_is_unreachable() -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        cluster[2].stop()
        async with asyncio.timeout(PLAY_S):
            while node_client._discovery.is_reached:
                await node_client.execute(CALLER, READ)
        assert node_client.node_id == 2


# Requests


async def test_writes_are_sent_to_the_leader_and_local_reads_to_the_own_node() -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        assert await node_client.execute(CALLER, PUT) == PutOk(2, None)
        await node_client.execute(CALLER, READ)
        await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL)
        assert [operations for _, operations in cluster[1].requests] == [(PUT,), (READ,)]
        assert len(cluster[1].headers) == 1
        assert cluster[2].requests == [(ReadLevel.LOCAL, (READ,))]


async def test_an_unanswered_request_raises_the_timeout_error_of_etcd(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    cluster[1].default_act = "ignore"
    for operation in (READ, PUT):
        with pytest.raises(ApiError) as caught:
            await node_client.execute(CALLER, operation, timeout_s=0.05)
        assert (caught.value.code, caught.value.message) == (
            Status.UNAVAILABLE,
            failures.TIMED_OUT,
        )


@pytest.mark.parametrize("operation", [schema.delete_range(b"a", b"z"), Hash(0)])
async def test_work_on_many_keys_has_no_short_time_limit_while_there_is_a_leader(
    operation: Operation,
) -> None:
    async with connected(1, timeout_s=0.05) as (cluster, node_client):
        cluster[1].default_act = "ignore"
        working = asyncio.ensure_future(node_client.execute(CALLER, operation))
        for _ in range(2):
            with pytest.raises(ApiError):
                await node_client.execute(CALLER, PUT)
        assert not working.done()
        cluster.leader_id = 0
        with pytest.raises(ApiError, match=failures.TIMED_OUT):
            await working


async def test_a_local_read_is_sent_to_another_node_if_the_own_replica_is_quarantined() -> None:
    async with connected(2, leader_id=2) as (cluster, node_client):
        cluster[1].default_act = "corrupt"
        assert isinstance(await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL), StoreOk)
        assert [len(node.requests) for node in cluster.nodes] == [1, 1]


async def test_a_read_fails_with_data_loss_if_all_replicas_are_corrupt(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    cluster[1].default_act = "corrupt"
    with pytest.raises(ApiError) as caught:
        await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL, timeout_s=2.0)
    assert (caught.value.code, caught.value.message) == (
        Status.DATA_LOSS,
        Reason.CORRUPT_CLUSTER.message,
    )


async def test_a_too_large_reply_raises_answer_too_large(
    node_client: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.transport.limits.REPLY_FRAME_BYTES_MAX", 1000)
    monkeypatch.setattr(routing, "REPLY_FRAME_BYTES_MAX", 1000)
    await node_client.execute(CALLER, schema.put(b"k", bytes(2000)))
    with pytest.raises(ResultTooLarge):
        await node_client.execute(CALLER, READ)


async def test_a_too_large_request_is_refused_without_being_sent(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    with pytest.raises(ApiError) as caught:
        await node_client.execute(CALLER, schema.put(b"k", bytes(node_client.limits.encoded_bytes)))
    assert (caught.value.code, caught.value.message) == (
        Status.INVALID_ARGUMENT,
        failures.TOO_LARGE,
    )
    largest = node_client.limits.encoded_bytes - 100
    assert isinstance(await node_client.execute(CALLER, schema.put(b"k", bytes(largest))), StoreOk)
    assert len(cluster[1].requests) == 1


async def test_calls_after_close_fail_with_server_stopped(node_client: NodeClient) -> None:
    await node_client.execute(CALLER, READ)
    await node_client.close()
    with pytest.raises(ApiError) as caught:
        await node_client.execute(CALLER, READ)
    assert caught.value.message == failures.STOPPED
    with pytest.raises(ApiError) as caught:
        node_client.follow_watch(b"k", b"", 0, 0, lambda: None)
    assert caught.value.message == failures.STOPPED


async def test_the_status_is_read_from_the_node_and_times_out_if_the_node_is_silent() -> None:
    async with connected(1) as (cluster, node_client):
        assert (await node_client.status()).term == 7
        # The port of a stopped node could go to a node of another test, which would answer.
        cluster[1]._answer_status = cluster[1]._status.recv_multipart
        with pytest.raises(ApiError) as caught:
            await node_client.status(0.05)
        assert caught.value.message == failures.TIMED_OUT


async def test_the_status_of_another_node_is_read_from_its_own_address() -> None:
    async with connected(2) as (cluster, node_client):
        reported = await node_client.status(5.0, cluster[2].status_address)
        assert (reported.node_id, (await node_client.status()).node_id) == (2, 1)


async def test_close_waits_for_a_status_request_whose_caller_was_cancelled(
    node_client: NodeClient,
) -> None:
    nobody = asyncio.ensure_future(node_client.status(0.3, "tcp://127.0.0.1:1"))
    await asyncio.sleep(0)  # the thread has the request
    nobody.cancel()
    await node_client.close()
    # Open sockets would block the end of the ZeroMQ context.
    assert not node_client._status_requests
