"""The ids of connections. Replies are sent to an id, so no client may use the id of another one."""

import ctypes
from collections.abc import Callable
from typing import Any

import zmq

from metastore.transport.client_socket import OWN_ID, ClientSocket
from metastore.transport.encryption.curve_keys import CLIENT_DOMAIN, CurveServer
from metastore.transport.handshakes import ZapHandler
from metastore.transport.protocol.envelope import Error, decode_node_frame, encode_hello
from metastore.transport.sockets import open_router
from metastore.transport.tests import keyed

Eventually = Callable[[Callable[[], Any]], Any]


def test_connection_ids_are_not_predictable(context: zmq.Context[Any], raw: Any) -> None:
    seen = set()
    for _ in range(2):
        ctypes.CDLL(None).srand(1)  # as in every new process
        router, address = open_router(context, keyed.ANY_PORT, **keyed.SIZES)
        router.setsockopt(zmq.RCVTIMEO, keyed.WAIT_MS)
        raw(address).send(b"x")
        seen.add(router.recv_multipart()[0])
    assert len(seen) == 2


def test_with_keys_a_client_that_sets_its_own_routing_id_is_refused_with_the_reason(
    context: zmq.Context[Any], eventually: Eventually
) -> None:
    zap = ZapHandler(context, lambda domain, key: "", lambda error: None)
    server = ClientSocket(keyed.ANY_PORT, context, CurveServer(keyed.SERVER, CLIENT_DOMAIN))
    chooser = keyed.connect(context, server.address, routing_id=b"worker-1")
    chooser.send(encode_hello(1))
    eventually(lambda: server.drain(10) or server.counters()["dropped"])
    answer = decode_node_frame(chooser.recv())
    assert isinstance(answer, Error)
    assert (answer.request_id, answer.code) == (1, "permission_denied")
    assert "set no ZeroMQ routing id" in answer.message
    assert server.counters()["dropped"] == {OWN_ID: 1}
    ordinary = keyed.connect(context, server.address)
    ordinary.send(encode_hello(2))
    assert [message.frame.request_id for message in eventually(lambda: server.drain(10))] == [2]
    server.close()
    zap.close()


def test_no_client_can_use_the_id_of_a_forwarded_client(
    context: zmq.Context[Any], eventually: Eventually
) -> None:
    server = ClientSocket(keyed.ANY_PORT, context)
    with context.socket(zmq.DEALER) as chooser:
        chooser.linger, chooser.routing_id = 0, b"\0forwarded"
        chooser.connect(server.address)
        chooser.send(encode_hello(1))
        assert eventually(lambda: server.drain(10) or server.counters()["dropped"]) == {OWN_ID: 1}
    server.close()
