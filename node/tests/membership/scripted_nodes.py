"""Nodes with scripted replies to a registration, over real sockets, and a registrar for them."""

import socket as sockets
from collections.abc import Callable, Sequence
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

import zmq

from metastore.node.member_record import MemberRecord
from metastore.node.membership.registration import Registrar, Report, RoundFailed
from metastore.node.membership.registration_request import MemberRequest
from metastore.transport.encryption.curve_keys import CurveServer
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import Hello, Request
from metastore.transport.protocol.failures import Failure
from metastore.transport.protocol.member_ops import MemberInfo
from metastore.transport.protocol.schema import decode_client_request
from metastore.transport.socket_thread import SocketThread
from metastore.transport.sockets import open_router
from metastore.transport.zap import ZapHandler

CLUSTER = 7
OWN = MemberRecord(4, "learner", "tcp://d:1", "tcp://d:2", "tcp://d:3", "tcp://d:4", 99)
INFO = MemberInfo(
    4, "learner", "member", "tcp://d:1", "tcp://d:2", "tcp://d:3", "tcp://d:4", 99, 0, "", "", ""
)
REPORT_S = 20.0  # a test fails if an expected report does not arrive in this time

type Answer = Callable[[int], bytes]
"""Returns the reply frame for a request id."""


def accepted(leader_id: int = 1) -> Answer:
    result = (0, leader_id, CLUSTER, 3, (tuple(INFO),))
    return lambda id: envelope.Results(id, 0, 0, schema.encode_results((result,))).encode()


def refused(failure: Failure) -> Answer:
    return lambda id: envelope.Results(id, 0, 0, schema.encode_results((failure,))).encode()


def failed(code: str, message: str = "", leader_id: int = 0) -> Answer:
    return lambda id: envelope.Error(id, code, message, leader_id).encode()


class ScriptedNode:
    """Answers each JOIN with the next of `answers`, and repeats the last one."""

    def __init__(
        self,
        node_id: int,
        bind: str = "tcp://127.0.0.1:*",
        *,
        keys: Any = None,
        refusal: str = "",
    ) -> None:
        """`refusal` is the reason for refusing all keys. If it is empty, all are accepted."""
        self.node_id, self.cluster_id, self.leader_id = node_id, CLUSTER, node_id
        self.shown: list[tuple[int, str, str]] = []
        self.answers: list[Answer] = [accepted()]
        self.greeting: Answer = self.welcome
        self.before_answer: Callable[[], None] = lambda: None
        self.hellos, self.joins = 0, list[Any]()
        self._context: zmq.Context[Any] = zmq.Context()
        self._zap = keys and ZapHandler(self._context, lambda *_: refusal, self._died)
        self._socket, self.address = open_router(
            self._context,
            bind,
            frame_bytes_max=1 << 20,
            send_max=100,
            receive_max=100,
            curve=keys and CurveServer(keys, "client"),
        )
        self._thread = SocketThread(
            self._context, self._socket, f"node-{node_id}", self._serve, self._died
        )
        self._thread.start()

    def welcome(self, request_id: int) -> bytes:
        return envelope.Welcome(
            request_id, self.cluster_id, self.node_id, self.leader_id, self.shown
        ).encode()

    def _died(self, error: BaseException) -> None:
        raise error

    def _serve(self) -> None:
        while True:
            try:
                identity, *frames = self._socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            for data in frames:
                answer = self._answer(data)
                with suppress(zmq.ZMQError):  # the client has disconnected
                    self._socket.send_multipart([identity, answer])

    def _answer(self, data: bytes) -> bytes:
        frame = envelope.decode_client_frame(data)
        if isinstance(frame, Hello):
            self.hellos += 1
            return self.greeting(frame.request_id)
        assert isinstance(frame, Request)
        self.joins.append(decode_client_request(frame.request)[0])
        self.before_answer()
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        return answer(frame.request_id)

    def close(self) -> None:
        self._thread.close()
        if self._zap:
            self._zap.close()
        self._context.term()


class Recorder:
    """Replaces the logger."""

    def __init__(self) -> None:
        self.reasons: SimpleQueue[str] = SimpleQueue()
        self.on_reason: Callable[[], None] = lambda: None

    def warning(self, event: str, *, reason: str, advice: str = "") -> None:
        assert event == "waiting to register with the cluster"
        self.on_reason()
        self.reasons.put(reason)


class Asking:
    """A registrar and what it reported."""

    def __init__(self, addresses: Sequence[str], curves: Any = None) -> None:
        self.addresses = list(addresses)
        self.reports: SimpleQueue[Any] = SimpleQueue()
        self.deaths: SimpleQueue[BaseException] = SimpleQueue()
        self.context: zmq.Context[Any] = zmq.Context()
        self.registrar = Registrar(
            self.context,
            CLUSTER,
            MemberRequest(OWN),
            lambda: self.addresses,
            self._report,
            self.deaths.put,
            curves=curves,
        )

    def _report(self, report: Report) -> None:
        if not isinstance(report, RoundFailed):
            self.reports.put(report)

    def answer(self) -> Any:
        self.registrar.ask()
        return self.reports.get(timeout=REPORT_S)

    def close(self) -> None:
        self.registrar.close()
        self.context.term()  # returns only if no socket was left open


def free_address() -> str:
    with sockets.create_server(("127.0.0.1", 0)) as server:
        return f"tcp://127.0.0.1:{server.getsockname()[1]}"
