"""The sending side of a snapshot transfer, frame by frame, for tests."""

import hashlib
import random
import zlib
from typing import Any

from metastore.transport import limits
from metastore.transport.peers.peer_handshake import Header, encode_header
from metastore.transport.snapshots.snapshot_frames import (
    FrameKind,
    decode_receiver_frame,
    encode_body,
    encode_offer,
)

CLUSTER = 9
META = {"index": 7, "term": 2, "configuration": b"\x01\x02"}
CHUNK = limits.SNAPSHOT_CHUNK_BYTES
CONTENT = random.Random(1).randbytes(3 * CHUNK + 17)
DIGEST = hashlib.sha256(CONTENT).digest()
HEADER = encode_header(Header(CLUSTER, 2, 77, 5))


class HandSender:
    """A raw socket (the fixture `raw`) to a receiver's address."""

    def __init__(self, raw: Any, address: str, header: bytes = HEADER) -> None:
        self.socket = raw(address)
        self.header = header

    def offer(self, transfer_id: int = 1, content: bytes = CONTENT, digest: bytes = DIGEST) -> None:
        self.send(encode_offer(transfer_id, len(content), digest, META))

    def chunk(self, number: int, transfer_id: int = 1, crc32: int | None = None) -> None:
        data = CONTENT[number * CHUNK : (number + 1) * CHUNK]
        check = zlib.crc32(data) if crc32 is None else crc32
        self.send(encode_body(FrameKind.CHUNK, transfer_id, number * CHUNK, check), data)

    def send(self, *frames: bytes) -> None:
        self.socket.send_multipart([self.header, *frames])

    def hear(self) -> Any:
        return decode_receiver_frame(self.socket.recv_multipart()[1:])
