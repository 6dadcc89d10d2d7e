"""A RequestAdmission for tests, and a replacement for the loop around it."""

from typing import Any

from metastore.node import logs
from metastore.node.access import admission as gates
from metastore.node.access.admission import AdmissionLimits, RequestAdmission
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ClientFrame, Error, Request, decode_node_frame
from metastore.transport.protocol.framing import ErrorCode

NODE, WEB, NEW_WEB, JOB, OPS, STRANGER = (letter * 40 for letter in "abcdef")
A, B, C = b"A", b"B", b"C"
TICK_MS = 1_000
UNKNOWN_KEY = "this key is not known to node 7"
IDLE_TICKS = gates.IDLE_MS_MAX // TICK_MS
GET = Request(5, 0, schema.encode_request([schema.range_(b"app/k")]))
PUT = Request(6, 0, schema.encode_request([schema.put(b"app/k", b"")]))
FULL = (
    ErrorCode.UNAVAILABLE,
    "this node serves 2 connections at most (setting connections_max)",
)
BUSY = (
    ErrorCode.UNAVAILABLE,
    "3 requests of this connection are pending; wait for some replies",
)


class Admitter:
    """A RequestAdmission, and the parts of the loop that it needs."""

    def __init__(self, *, has_secret: bool = False, connections_max: int = 2) -> None:
        self.answers: list[tuple[bytes, Error]] = []
        self.watching: set[bytes] = set()
        self.admission = RequestAdmission(
            NODE.__eq__ if has_secret else None,
            AdmissionLimits(
                connections_max=connections_max, requests_in_flight_max=3, tick_ms=TICK_MS
            ),
            answer=self._answer,
            has_watches=self.watching.__contains__,
            node_id=7,
            logger=logs.get_logger(),
        )

    def _answer(self, identity: bytes, frame: bytes) -> None:
        decoded = decode_node_frame(frame)
        assert isinstance(decoded, Error)
        self.answers.append((identity, decoded))
        self.admission.ended(identity)

    def comes(self, identity: bytes, frame: ClientFrame = GET, user: str = "") -> Any:
        """Passes a frame to the admission, and returns the refusal or None. The error reply counts
        as sent."""
        refusal = self.admission.refusal(identity, user, frame)
        if refusal is not None:
            self.admission.ended(identity)
        return refusal

    def is_done(self, identity: bytes, frame: ClientFrame = GET, user: str = "") -> bool:
        """Passes a frame to the admission, and returns whether it was accepted. The reply counts as
        sent."""
        refusal = self.comes(identity, frame, user)
        if refusal is None:
            self.admission.ended(identity)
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
