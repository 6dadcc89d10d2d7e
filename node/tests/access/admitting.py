"""A RequestAdmission for tests with a real store, and a replacement for the loop around it."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.node import logs
from metastore.node.access import admission
from metastore.node.access.admission import HeldFrames, RequestAdmission
from metastore.node.replies import Replies
from metastore.node.tests.scripted_barrier import ScriptedBarrier
from metastore.transport.client_socket import ClientMessage
from metastore.transport.limits import SETTING_BYTES_MAX, RequestLimits
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import TokenAdd
from metastore.transport.protocol.envelope import (
    ClientFrame,
    Error,
    ErrorCode,
    Request,
    decode_node_frame,
)
from metastore.transport.protocol.operations import Operation

NODE, WEB, JOB, STRANGER = (letter * 40 for letter in "abcd")
A, B, C = b"A", b"B", b"C"
TICK_MS = 1_000
ELECTION_TICKS = 10
IDLE_TICKS = admission.IDLE_MS_MAX // TICK_MS
GET = Request(5, 0, schema.encode_request([schema.range_(b"app/k")]))
PUT = Request(6, 0, schema.encode_request([schema.put(b"app/k", b"")]))
FULL = (
    ErrorCode.UNAVAILABLE,
    "this node accepts at most 2 connections (setting connections_max)",
)
BUSY = (
    ErrorCode.UNAVAILABLE,
    "this connection already has 3 pending requests; wait for some replies",
)


def token_add(user: str, key: str, permission: int) -> Operation:
    return TokenAdd(user, key, ((permission, b"app/", b"app0"),), ())


class Admitter:
    """A RequestAdmission, and the parts of the loop that it needs. With a secret, the token WEB may
    read app/, and JOB may write it."""

    def __init__(self, folder: Path, *, has_secret: bool = False, connections_max: int = 2) -> None:
        self.answers: list[tuple[bytes, Error]] = []
        self.watching: set[bytes] = set()
        self.is_quarantined = self.is_replaying = False
        self.store = MemoryStore(folder, node_id=1)
        self.apply(token_add("web", WEB, 0), token_add("job", JOB, 2))
        config = SimpleNamespace(election_timeout_ticks=ELECTION_TICKS)
        self.core: Any = SimpleNamespace(hears_leader=True, config=config)
        self.barrier = ScriptedBarrier(self.store)
        self.held = HeldFrames(self.core, self.barrier, lambda: self.is_quarantined)
        self.replies = Replies(self.core, self, self)
        self.admission = RequestAdmission(
            NODE.__eq__ if has_secret else None,
            self.store,
            self.held,
            self.replies,
            connections_max=connections_max,
            limits=RequestLimits(SETTING_BYTES_MAX),
            tick_ms=TICK_MS,
            has_watches=self.watching.__contains__,
            has_leader=lambda: self.core.hears_leader,
            is_replaying=lambda: self.is_replaying,
            logger=logs.get_logger(),
        )

    def apply(self, *operations: Operation) -> None:
        data = schema.encode_batch([schema.encode_request(operations)])
        self.store.apply([LogRecord(1, self.store.last_applied + 1, 0, data)])

    def reply(self, identity: bytes, frames: Any) -> None:
        self.answers += [(identity, decode_node_frame(frame)) for frame in frames if frame]

    def ended(self, identity: bytes, count: int = 1) -> None:
        """Sends replies that are no errors."""
        for _ in range(count):
            self.replies.add(identity, b"")
        self.replies.flush()

    def admit(self, identity: bytes, frame: ClientFrame, key: str) -> ClientFrame | None:
        admitted = self.admission.admit(ClientMessage(identity, frame, key))
        self.held.flush()
        self.barrier.flush()
        self.replies.flush()
        return admitted

    def release(self) -> list[int]:
        """Decides about the held frames if they are due. Returns the ids of the admitted ones."""
        if not self.held.is_due:
            return []
        covered, is_confirmed, later = self.held.take()
        frames = [self.admission.admit(message, is_confirmed) for message in covered]
        frames += map(self.admission.admit, later)
        self.held.flush()
        self.barrier.flush()
        self.replies.flush()
        return [frame.request_id for frame in frames if frame is not None]

    def comes(self, identity: bytes, frame: ClientFrame = GET, key: str = "") -> Any:
        """Passes a frame to a node that does not lag. Returns the error's code and text, or None.
        The error reply counts as sent."""
        if self.admit(identity, frame, key) is not None:
            return None
        if self.held.identities:
            self.barrier.answer(self.store.last_applied)
            self.release()
        _, error = self.answers[-1]
        return error.code, error.message

    def is_done(self, identity: bytes, frame: ClientFrame = GET, key: str = "") -> bool:
        """Passes a frame to the admission, and returns whether it was accepted. The reply counts as
        sent."""
        refusal = self.comes(identity, frame, key)
        if refusal is None:
            self.ended(identity)
        return refusal is None

    def ticks(self, count: int) -> None:
        for _ in range(count):
            self.admission.tick()

    @property
    def connections(self) -> int:
        return int(self.admission.counters()["connections"])

    @property
    def refused(self) -> dict[str, dict[str, int]]:
        refused: dict[str, dict[str, int]] = self.admission.counters()["refused"]
        return refused
