"""A node refuses and counts invalid frames. test_fuzz.py sends many more of them."""

import msgpack
import zmq

from integration.support.node_processes import NodeProcesses, ask_status
from metastore.testing.waiting import eventually
from metastore.transport.protocol import envelope


def test_malformed_frames_are_counted_in_status(cluster: NodeProcesses) -> None:
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context.instance()
    for name in ("client", "peer"):
        dealer = context.socket(zmq.DEALER)
        dealer.linger = 1000
        dealer.connect(cluster.address(1, name))
        dealer.send(b"\xc1")
        dealer.close()

    def counted() -> bool:
        answer = ask_status(cluster.address(1, "status"), "status")
        counters = answer.get("counters", {})
        return bool(counters.get("clients.dropped.malformed")) and any(
            name.startswith("peers.") and "malformed" in name and count
            for name, count in counters.items()
        )

    eventually("both refusals are counted", counted)


def test_a_client_of_another_version_is_refused_with_the_reason(cluster: NodeProcesses) -> None:
    dealer = zmq.Context.instance().socket(zmq.DEALER)
    dealer.linger = 0
    dealer.connect(cluster.address(1, "client"))
    dealer.send(msgpack.packb([99, 1, 7, 0]))
    assert dealer.poll(5000)
    answer = envelope.decode_node_frame(dealer.recv())
    dealer.close()
    assert isinstance(answer, envelope.Error)
    assert answer.code == envelope.ErrorCode.WRONG_VERSION
