"""Which node `get_raft_status` and `admin.status` ask, and what they report."""

import asyncio
import socket
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
import zmq

from metastore import (
    Client,
    ClientClosed,
    InvalidRequest,
    PermissionDenied,
    RaftStatus,
    Unavailable,
    aio,
)
from metastore.client.aio.bridge import STATUS_REQUESTS_MAX
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S
from metastore.client.tests.fake_node import WAIT_S, FakeNode
from metastore.testing.waiting import eventually
from metastore.transport.protocol.envelope import ErrorCode


def test_both_clients_get_the_status_of_a_given_node_without_a_leader(make_cluster: Any) -> None:
    async def ask() -> RaftStatus:
        async with aio.Client(cluster[1].address) as client:
            return await client.namespace("shop/").get_raft_status(2)

    cluster = make_cluster(3, leader_id=0)
    with Client(cluster[1].address) as client:
        assert client.get_raft_status(3) == RaftStatus(3, 7, 0, "follower", 12, 12)
    assert asyncio.run(ask()) == RaftStatus(2, 7, 0, "follower", 12, 12)


def test_a_silent_node_is_skipped_and_does_not_delay_the_next_call(
    make_cluster: Any, unused_socket: str
) -> None:
    cluster = make_cluster(2)
    cluster[1].status_address = unused_socket
    with Client(cluster[1].address) as client:
        assert client.get_raft_status(timeout_s=2).node_id == 2
        client._environment.ask_raft_status = ask = Mock(wraps=client._environment.ask_raft_status)
        assert client.get_raft_status().node_id == 2
        assert ask.call_count == 1
        with pytest.raises(Unavailable, match=f"node 1 did not report .*{unused_socket}"):
            client.get_raft_status(1, timeout_s=0.2)


def test_asking_a_given_node_does_not_change_the_default_node(make_cluster: Any) -> None:
    with Client(make_cluster(2)[1].address) as client:
        assert [client.get_raft_status(n).node_id for n in (None, 2, None)] == [1, 2, 1]


@pytest.fixture
def hanging(make_cluster: Any) -> Iterator[Any]:
    """Two nodes. The status port of node 1 accepts connections, but never replies."""
    cluster = make_cluster(2)
    with socket.create_server(("127.0.0.1", 0)) as server:
        cluster[1].status_address = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        yield cluster


def test_a_burst_of_calls_to_a_hanging_node_is_bounded_and_ends_with_the_client(
    hanging: Any,
) -> None:
    async def burst() -> None:
        async with aio.Client(hanging[1].address, timeout_s=WAIT_S, context=context) as client:
            await client.admin.known_nodes()
            calls = [asyncio.create_task(client.get_raft_status(1)) for _ in range(100)]
            assert (await client.get_raft_status(2)).node_id == 2
            with pytest.raises(Unavailable, match="no reply"):
                await client.get_raft_status(1, timeout_s=0.1)
            assert open_requests() <= STATUS_REQUESTS_MAX
        assert open_requests() == 0
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(error) for error in errors} <= {ClientClosed, Unavailable}

    def open_requests() -> int:
        return sum(not one.closed and one.type == zmq.REQ for one in list(context._sockets))

    with zmq.Context() as context:
        asyncio.run(burst())


def test_a_hanging_node_leaves_time_for_the_others(hanging: Any) -> None:
    with Client(hanging[1].address) as client:
        assert client.get_raft_status(timeout_s=2).node_id == 2


def test_more_members_do_not_shorten_the_time_for_the_first_node(make_cluster: Any) -> None:
    with Client(make_cluster(5)[1].address) as client:
        client.admin.known_nodes()
        client._environment.ask_raft_status = ask = Mock(wraps=client._environment.ask_raft_status)
        client.get_raft_status(timeout_s=8)
        assert STATUS_TIMEOUT_S in ask.call_args_list[0].args


def test_a_pinned_client_does_not_fall_back_to_another_node(make_cluster: Any) -> None:
    cluster = make_cluster(2)
    with Client(cluster[2].address, is_pinned=True) as client:
        assert client.get_raft_status().node_id == 2
        cluster[2].stop()
        with pytest.raises(Unavailable, match="no node reported"):
            client.get_raft_status(timeout_s=0.3)


def test_a_node_is_unknown_until_it_becomes_a_member(cluster: Any) -> None:
    with Client(cluster[1].address) as client:
        client.get_raft_status()
        with pytest.raises(InvalidRequest, match=r"node 2 is unknown.*\[1\]"):
            client.get_raft_status(2, timeout_s=0.2)
        cluster.nodes.append(FakeNode(cluster, 2))
        assert client.get_raft_status(2).node_id == 2


def test_a_node_that_has_moved_is_not_confused_with_the_node_at_its_old_address(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(2)
    new_address, cluster[2].status_address = cluster[2].status_address, cluster[1].status_address
    with Client(cluster[1].address) as client:
        client.admin.known_nodes()
        cluster[2].status_address = new_address
        assert client.get_raft_status(2, timeout_s=WAIT_S).node_id == 2


def test_a_member_is_unreachable_while_another_node_has_its_address(make_cluster: Any) -> None:
    cluster = make_cluster(2)
    new_address, cluster[2].status_address = cluster[2].status_address, cluster[1].status_address
    with Client(cluster[1].address) as client:
        status = client.admin.status()[2]
        assert (status.node_id, status.state) == (2, "unreachable")
        assert "node 1 replied instead" in status.error

        cluster[2].status_address = new_address
        eventually("the client finds the new address", lambda: not client.admin.status()[2].error)


def test_a_hanging_node_does_not_prevent_finding_a_moved_member(hanging: Any) -> None:
    moved = FakeNode(hanging, 3)
    hanging.nodes.append(moved)
    new_address, moved.status_address = moved.status_address, hanging[2].status_address
    with Client(hanging[1].address) as client:
        client.admin.known_nodes()
        moved.status_address = new_address
        eventually("node 3 is found", lambda: not client.admin.status(timeout_s=0.3)[3].error)


def test_a_client_that_only_asks_for_statuses_notices_changed_members(cluster: Any) -> None:
    with Client(cluster[1].address) as client:
        assert list(client.admin.status()) == [1]
        cluster.nodes.append(FakeNode(cluster, 2))
        eventually("node 2 is listed", lambda: 2 in client.admin.status())
        cluster.nodes.pop().stop()
        eventually("node 2 is gone", lambda: 2 not in client.admin.status(timeout_s=0.1))


def test_a_starting_node_without_an_id_counts_as_the_member_at_its_address(cluster: Any) -> None:
    starting = cluster[1]._status_answer() | {"node_id": 0}
    cluster[1]._status_answer = lambda: starting
    with Client(cluster[1].address) as client:
        status = client.admin.status()[1]
    assert (status.node_id, status.error) == (0, "")


@pytest.mark.parametrize("reply", [{}, {"error": 1}, {"node_id": 1}])
def test_a_reply_that_is_not_a_status_is_skipped(make_cluster: Any, reply: Any) -> None:
    cluster = make_cluster(2)
    cluster[1]._status_answer = lambda: reply
    with Client(cluster[1].address) as client:
        assert client.get_raft_status().node_id == 2


@pytest.mark.parametrize("node_id", [0, -1, "1", True])
def test_an_invalid_node_id_is_refused(unused_address: str, node_id: Any) -> None:
    with Client(unused_address) as client, pytest.raises(InvalidRequest, match="node_id"):
        client.get_raft_status(node_id)


def test_a_node_of_an_unreachable_cluster_is_unavailable_and_not_unknown(
    unused_address: str,
) -> None:
    with Client(unused_address) as client, pytest.raises(Unavailable):
        client.get_raft_status(1, timeout_s=0.2)


def test_a_refused_client_gets_the_refusal(cluster: Any) -> None:
    cluster.greeting_error = ErrorCode.PERMISSION_DENIED
    with Client(cluster[1].address) as client, pytest.raises(PermissionDenied):
        client.get_raft_status()


def test_a_closed_client_raises(cluster: Any) -> None:
    with Client(cluster[1].address) as client:
        client.get_raft_status()
    with pytest.raises(ClientClosed):
        client.get_raft_status()
