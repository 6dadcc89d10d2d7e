"""A scripted node that serves a backup, for the tests of the client that downloads it."""

import hashlib
import threading
from collections.abc import Callable
from typing import Any

import zmq

from metastore.client.tests.fake_cluster import encrypt
from metastore.transport.encryption.curve_keys import Keys
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import BackupRequest, Fetch

DATA = bytes(range(256)) * 2500  # three pieces
WAIT_S = 10.0

type Answer = Callable[[Any], bytes | None]


class BackupNode:
    """A ROUTER socket in a thread. `on_question`, `on_backup` and `on_fetch` return the reply to a
    request, or None for no reply."""

    def __init__(self, context: zmq.Context[Any], keys: Keys | None = None) -> None:
        self.data = DATA
        self.fetches: list[Fetch] = []
        self.questions: list[envelope.Request] = []
        self.backups_count = 0
        self.on_question: Answer = self.answer_question
        self.on_backup: Answer = self.make
        self.on_fetch: Answer = self.piece
        self._router = context.socket(zmq.ROUTER)
        self._router.linger = 0
        if keys is not None:
            encrypt(self._router, keys)
        port = self._router.bind_to_random_port("tcp://127.0.0.1")
        self.address = f"tcp://127.0.0.1:{port}"
        self._stop = context.socket(zmq.PAIR)
        self._stop.bind(f"inproc://stop-{port}")
        self._stopping = context.socket(zmq.PAIR)
        self._stopping.connect(f"inproc://stop-{port}")
        self.released = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def answer_question(self, request: envelope.Request) -> bytes:
        return envelope.Results(request.request_id, 0, 0, b"").encode()

    def make(self, request: BackupRequest) -> bytes:
        self.backups_count += 1
        digest = hashlib.sha256(DATA).digest()
        return envelope.BackupReady(request.request_id, len(DATA), 7, 3, digest).encode()

    def piece(self, fetch: Fetch) -> bytes:
        if fetch.at >= len(DATA):
            self.released.set()
        data = self.data[fetch.at : fetch.at + fetch.length]
        return envelope.Fetched(fetch.request_id, data).encode()

    def close(self) -> None:
        self._stop.send(b"")
        self._thread.join(WAIT_S)
        for socket in (self._stop, self._stopping, self._router):
            socket.close(0)

    def _run(self) -> None:
        poller = zmq.Poller()
        poller.register(self._router, zmq.POLLIN)
        poller.register(self._stopping, zmq.POLLIN)
        while True:
            if self._stopping in dict(poller.poll()):
                return
            identity, *frames = self._router.recv_multipart()
            for data in frames:
                answer = self._answer(envelope.decode_client_frame(data))
                if answer is not None:
                    self._router.send_multipart([identity, answer])

    def _answer(self, frame: Any) -> bytes | None:
        if isinstance(frame, envelope.Hello):
            return envelope.Welcome(frame.request_id, 1, 1, 1, []).encode()
        if isinstance(frame, envelope.Request):
            self.questions.append(frame)
            return self.on_question(frame)
        if isinstance(frame, BackupRequest):
            return self.on_backup(frame)
        self.fetches.append(frame)
        return self.on_fetch(frame)
