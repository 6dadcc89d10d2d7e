"""A small real node for the client's tests. A ROUTER socket in a thread uses the real protocol and
follows a script.

Each request uses the next act of the node's script. Without an act, the leader serves the request
and other nodes redirect it. Opening and closing sessions uses no act. Watches are recorded and
answered with WATCHED; the test itself sends all other frames to them (scripted_watches.py). The
cluster stores the data.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgpack
import zmq

from metastore.transport.addresses import address_for_client
from metastore.transport.limits import RequestLimits
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.operations import SessionClose, SessionHeader, SessionOpen

if TYPE_CHECKING:
    from metastore.client.tests.fake_cluster import FakeCluster

WAIT_S = 10.0  # for an event that must happen; a passing test never waits that long
ARRIVES_S = 2.0  # time limit of a call that must reach the node before it times out


class FakeNode:
    """A node with a script.

    The acts are "serve", "ignore", "hold" (until `release`), "hang_up", "serve_and_hang_up",
    "garbage", or an error code.
    """

    def __init__(self, cluster: FakeCluster, node_id: int) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.script: deque[str] = deque()
        self.default_act = ""
        self.requests: list[tuple[int, Any]] = []  # (read level, operations without header)
        self.headers: list[Any] = []  # SESSION headers of the requests that have one
        self.watch_frames: list[Any] = []  # every frame about watches, in order
        self.watchers: dict[int, bytes] = {}  # request id of a WATCH -> its sender
        self.answers_watches = True
        self.answers_greetings = True
        self.forwarded: list[Any] = []  # operations of forwarded requests, without header
        self.frames_of_messages: list[int] = []
        self.hellos_count = 0
        self.limits = RequestLimits()
        self.index = 0  # the log index in its results
        self.held: list[tuple[bytes, envelope.Request]] = []
        self.changed = threading.Condition()
        self._router = cluster.open(zmq.ROUTER, node_id)
        self._router.linger = 200
        self.client_address = (
            f"tcp://127.0.0.1:{self._router.bind_to_random_port('tcp://127.0.0.1')}"
        )
        self.address = address_for_client(self.client_address)
        self._status = cluster.open(zmq.REP, node_id)
        self._status.linger = 0
        self.status_address = (
            f"tcp://127.0.0.1:{self._status.bind_to_random_port('tcp://127.0.0.1')}"
        )
        self._orders = cluster.context.socket(zmq.PULL)
        self._orders.bind(f"inproc://orders-{id(self)}")
        self._give_order = cluster.context.socket(zmq.PUSH)
        self._give_order.connect(f"inproc://orders-{id(self)}")
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def release(self) -> None:
        """Serves all held requests."""
        self._give_order.send(b"release")

    def push(self, frame: bytes) -> None:
        """Sends a frame to the client that created the newest watch."""
        self._give_order.send_multipart([b"push", frame])

    def break_connections(self) -> None:
        self._give_order.send(b"hang_up")

    def stop(self) -> None:
        if self._thread.is_alive():
            self._give_order.send(b"stop")
            self._thread.join(WAIT_S)
            self._give_order.close(0)

    def wait_for(self, condition: Callable[[], bool]) -> None:
        with self.changed:
            assert self.changed.wait_for(condition, WAIT_S), "timed out waiting for the fake node"

    def _run(self) -> None:
        poller = zmq.Poller()
        for socket in (self._status, self._orders):
            poller.register(socket, zmq.POLLIN)
        poller.register(self._router, zmq.POLLIN)
        while True:
            ready = dict(poller.poll())
            if self._orders in ready:
                order, *frames = self._orders.recv_multipart()
                if order == b"stop":
                    break
                if order == b"push":
                    self._send(list(self.watchers.values())[-1], frames[0])
                elif order == b"hang_up":
                    poller.unregister(self._router)
                    self._hang_up()
                    poller.register(self._router, zmq.POLLIN)
                else:
                    for identity, request in self.held:
                        self._serve(identity, request)
                    self.held.clear()
                continue
            if self._status in ready:
                self._answer_status()
            if self._router in ready:
                identity, *frames = self._router.recv_multipart()
                with self.changed:
                    if self._take(identity, frames):
                        poller.unregister(self._router)
                        self._hang_up()
                        poller.register(self._router, zmq.POLLIN)
                    self.changed.notify_all()
        for socket in (self._router, self._status, self._orders):
            socket.close()

    def _answer_status(self) -> None:
        # A client of another test can reach this port, if a stopped node had it before. A REP
        # socket is then readable, but drops the message, so a blocking call would never return.
        with suppress(zmq.Again):
            self._status.recv(zmq.NOBLOCK)
            self._status.send(msgpack.packb(self._status_answer()))

    def _status_answer(self) -> dict[str, Any]:
        leads = self.node_id == self.cluster.leader_id
        return {
            "node_id": self.node_id,
            "term": 7,
            "leader_id": self.cluster.leader_id,
            "state": "leader" if leads else "follower",
            "applied": 12,
            "commit": 12,
            "members": [member._asdict() for member in self.cluster.members()],
        }

    def _take(self, identity: bytes, frames: list[bytes]) -> bool:
        """Processes a message. Returns whether the connections must be closed now."""
        self.frames_of_messages.append(len(frames))
        hangs_up = False
        for data in frames:
            frame = envelope.decode_client_frame(data)
            if isinstance(frame, envelope.Hello):
                self._greet(identity, frame)
            elif isinstance(frame, envelope.Request):
                hangs_up |= self._act(identity, frame)
            else:
                self._on_watch_frame(identity, frame)
        return hangs_up

    def _on_watch_frame(self, identity: bytes, frame: Any) -> None:
        self.watch_frames.append(frame)
        if isinstance(frame, envelope.WatchRequest):
            self.watchers[frame.request_id] = identity
            if self.answers_watches:
                revision = self.cluster.revision
                self._send(identity, envelope.Watched(frame.request_id, revision).encode())

    def _greet(self, identity: bytes, hello: envelope.Hello) -> None:
        self.hellos_count += 1
        if not self.answers_greetings:
            return
        code = self.cluster.greeting_error
        if code:
            self._send(identity, envelope.Error(hello.request_id, code, "no entry").encode())
            return
        if hello.cluster_id not in (0, self.cluster.cluster_id):
            text = f"this node belongs to another cluster, {self.cluster.cluster_id}"
            error = envelope.Error(hello.request_id, ErrorCode.WRONG_CLUSTER, text).encode()
            self._send(identity, error)
            return
        self._send(
            identity,
            envelope.Welcome(
                hello.request_id,
                self.cluster.cluster_id,
                self.node_id,
                self.cluster.leader_id,
                self.cluster.shown(),
                request_limits=self.limits,
            ).encode(),
        )

    def _act(self, identity: bytes, request: envelope.Request) -> bool:
        operations = self.cluster.decode(request.request)
        if request.may_be_forwarded:
            if self.script and self.script[0] == "hold":
                self.script.popleft()
                self.held.append((identity, request))
            else:
                self.forwarded.append(operations[type(operations[0]) is SessionHeader :])
                self._serve(identity, request)
            return False
        if type(operations[0]) in (SessionOpen, SessionClose):
            is_leading = self.node_id == self.cluster.leader_id
            if is_leading:
                self._serve(identity, request)
            else:
                self._refuse(identity, request, ErrorCode.NOT_LEADER)
            return False
        if type(operations[0]) is SessionHeader:
            self.headers.append(operations[0])
            operations = operations[1:]
        self.requests.append((request.read_level, operations))
        act = self.script.popleft() if self.script else self.default_act
        is_local = request.read_level == ReadLevel.LOCAL
        if not act:
            leads = is_local or self.node_id == self.cluster.leader_id
            act = "serve" if leads else ErrorCode.NOT_LEADER
        if act == "hold":
            self.held.append((identity, request))
        elif act == "garbage":
            self._send(identity, b"\xc1")
        elif act in ("serve", "serve_and_hang_up"):
            if act == "serve":
                self._serve(identity, request)
            else:
                self.cluster.apply(request.request)
        elif act not in ("ignore", "hang_up"):
            self._refuse(identity, request, act)
        return act in ("hang_up", "serve_and_hang_up")

    def _serve(self, identity: bytes, request: envelope.Request) -> None:
        results = self.cluster.apply(request.request)
        frame = envelope.Results(request.request_id, 0, self.index, results).encode()
        self._send(identity, frame)

    def _refuse(self, identity: bytes, request: envelope.Request, code: str) -> None:
        leader_id = self.cluster.leader_id
        self._send(
            identity, envelope.Error(request.request_id, code, "so it says", leader_id).encode()
        )

    def _send(self, identity: bytes, frame: bytes) -> None:
        self._router.send_multipart([identity, frame])

    def _hang_up(self) -> None:
        """Closes every connection and listens again at the same address."""
        self._router.close(0)
        self._router = self.cluster.open(zmq.ROUTER, self.node_id)
        self._router.linger = 200
        while True:
            try:
                self._router.bind(self.client_address)
                return
            except zmq.ZMQError:  # the port becomes free a moment later
                continue
