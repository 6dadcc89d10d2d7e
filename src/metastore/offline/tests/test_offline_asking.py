"""Before a cluster is recovered by force, the members that may still run are asked for a leader."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import zmq

from metastore.node.member_record import MemberRecord
from metastore.offline.liveness import Liveness, ProbedMember, ask, still_running
from metastore.transport.protocol import envelope
from metastore.transport.protocol.member_ops import Role

CLUSTER_ID = 5
TIMEOUT_S = 0.4


def member(node_id: int, client: str) -> MemberRecord:
    return MemberRecord(node_id, Role.VOTER.value, "", client, "", "")


@contextmanager
def node(leader_id: int) -> Iterator[str]:
    """A node that greets one client and then exits."""
    context = zmq.Context()
    router = context.socket(zmq.ROUTER)
    port = router.bind_to_random_port("tcp://127.0.0.1")

    def serve() -> None:
        if router.poll(5000):
            identity, frame = router.recv_multipart()
            hello = envelope.decode_client_frame(frame)
            welcome = envelope.Welcome(hello.request_id, CLUSTER_ID, 2, leader_id, ()).encode()
            router.send_multipart([identity, welcome])

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield f"tcp://127.0.0.1:{port}"
    finally:
        thread.join()
        context.destroy(0)


@contextmanager
def listening() -> Iterator[str]:
    """A listener that never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"tcp://127.0.0.1:{server.getsockname()[1]}"


def test_nodes_with_and_without_a_leader_are_distinguished() -> None:
    with node(3) as led, node(0) as alone:
        asked = [member(2, led), member(3, alone)]
        assert ask(asked, CLUSTER_ID, 5) == [
            ProbedMember(2, led, Liveness.LED),
            ProbedMember(3, alone, Liveness.ALONE),
        ]


def test_a_closed_port_a_silent_listener_and_a_missing_address_are_distinguished() -> None:
    with listening() as address:
        gone = member(2, "")
        with socket.create_server(("127.0.0.1", 0)) as server:
            free = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        asked = [member(3, free), member(4, address), gone]
        signs = [answer.sign for answer in ask(asked, CLUSTER_ID, TIMEOUT_S)]
        assert signs == [Liveness.NONE, Liveness.UNCLEAR, Liveness.NOT_ASKED]


def test_members_without_a_leader_count_as_running_if_they_can_elect_one() -> None:
    alone = [ProbedMember(node_id, "", Liveness.ALONE) for node_id in (2, 3)]
    assert still_running(alone, 3) == [2, 3]
    assert still_running(alone, 5) == []
    assert still_running([*alone, ProbedMember(4, "", Liveness.LED)], 5) == [4]
    assert still_running([ProbedMember(2, "", Liveness.NONE), alone[1]], 3) == []
