"""Tests the receiver of snapshots, frame by frame."""

import errno
import hashlib
import random
import shutil
import zlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import zmq

from metastore.transport import limits
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_header import Header, encode_header
from metastore.transport.snapshots.partial_file import IncomingFile
from metastore.transport.snapshots.snapshot_frames import (
    Acknowledged,
    Completed,
    Declined,
    FrameKind,
    decode_receiver_frame,
    decode_sender_frame,
    encode_body,
    encode_offer,
)
from metastore.transport.snapshots.snapshot_receiver import Preparation
from metastore.transport.tests.helpers import CLUSTER, of_version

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

    def transfer(self, transfer_id: int) -> Any:
        """Sends the whole file, and returns the last reply."""
        self.offer(transfer_id)
        self.hear()
        for number in range(4):
            self.chunk(number, transfer_id)
            self.hear()
        return self.hear()

    def hear(self) -> Any:
        return decode_receiver_frame(self.socket.recv_multipart()[1:])


WAIT_S = 20


# The receiver, frame by frame


def test_every_chunk_is_confirmed_and_the_last_one_ends_the_transfer(
    receiving: Any, raw: Any
) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)
    for number in range(4):
        hand.chunk(number)
        assert hand.hear() == Acknowledged(1, min((number + 1) * CHUNK, len(CONTENT)), False)
    assert hand.hear() == Completed(1)
    hand.offer()  # as if Completed had been lost
    assert hand.hear() == Completed(1)
    assert receiving.arrived.qsize() == 1


def test_a_refused_copy_does_not_delete_the_snapshot_that_waits_for_its_installation(
    receiving: Any, raw: Any
) -> None:
    hand = HandSender(raw, receiving.server.address)

    def refuse(*_: object) -> None:
        raise RuntimeError("the previous snapshot has not been installed yet")

    assert hand.transfer(1) == Completed(1)
    receiving.prepare = refuse
    assert isinstance(hand.transfer(2), Declined)
    *_, path = receiving.arrived.get_nowait()
    assert list(receiving.directory.iterdir()) == [path]
    assert path.read_bytes() == CONTENT


def test_a_snapshot_is_deleted_if_no_thread_can_prepare_it(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: Preparation) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(Preparation, "start", fail)
    assert isinstance(HandSender(raw, receiving.server.address).transfer(1), Declined)
    assert not list(receiving.directory.iterdir())


def test_a_damaged_chunk_is_requested_again(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    hand.hear()
    hand.chunk(0, crc32=1)
    assert hand.hear() == Acknowledged(1, 0, True)
    assert receiving.server.counters() == {"bad chunk": 1}
    hand.chunk(0)
    assert hand.hear() == Acknowledged(1, CHUNK, False)


def test_a_missing_chunk_is_requested_once_and_a_repeated_chunk_is_ignored(
    receiving: Any, raw: Any
) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    hand.hear()
    hand.chunk(0)
    hand.hear()
    hand.chunk(2)
    hand.chunk(3)
    assert hand.hear() == Acknowledged(1, CHUNK, True)
    hand.chunk(0)
    assert hand.hear() == Acknowledged(1, CHUNK, False)
    hand.chunk(1)
    assert hand.hear() == Acknowledged(1, 2 * CHUNK, False)


def test_a_late_chunk_of_another_transfer_is_ignored(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    hand.hear()
    hand.chunk(0, transfer_id=9)
    hand.chunk(0)
    hand.chunk(1, transfer_id=9)
    hand.chunk(1)
    assert [hand.hear(), hand.hear()] == [
        Acknowledged(1, CHUNK, False),
        Acknowledged(1, 2 * CHUNK, False),
    ]


def test_a_transfer_resumes_after_the_receiver_restarted(
    receiving: Any, open_receiver: Any, raw: Any
) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    hand.hear()
    hand.chunk(0)
    hand.hear()
    receiving.server.close()
    again = open_receiver()
    hand = HandSender(raw, again.server.address)
    hand.offer(transfer_id=2)
    assert hand.hear() == Acknowledged(2, CHUNK, True)
    for number in (1, 2, 3):
        hand.chunk(number, transfer_id=2)
        hand.hear()
    assert hand.hear() == Completed(2)
    assert again.arrived.get(timeout=WAIT_S)[2].read_bytes() == CONTENT


def test_the_receiver_does_not_read_the_partial_file_again_for_a_new_offer(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[Any] = []
    read = IncomingFile._resume
    monkeypatch.setattr(IncomingFile, "_resume", lambda file: opened.append(file) or read(file))
    for transfer_id in (1, 2, 3):
        hand = HandSender(raw, receiving.server.address)
        hand.offer(transfer_id)
        assert hand.hear() == Acknowledged(transfer_id, (transfer_id - 1) * CHUNK, True)
        hand.chunk(transfer_id - 1, transfer_id)
        assert hand.hear() == Acknowledged(transfer_id, transfer_id * CHUNK, False)
    assert len(opened) == 1


def test_a_file_whose_digest_differs_is_never_handed_over(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer(digest=bytes(32))
    hand.hear()
    for number in range(4):
        hand.chunk(number)
        hand.hear()
    assert hand.hear() == Declined(1, "the file's digest does not match")
    assert receiving.arrived.empty()
    assert list(receiving.directory.iterdir()) == []


def test_more_bytes_than_offered_are_refused(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer(content=CONTENT[:10])
    hand.hear()
    hand.chunk(0)
    assert hand.hear() == Acknowledged(1, 0, True)


def test_a_newer_offer_replaces_the_current_transfer_and_its_sender_is_declined(
    receiving: Any, raw: Any
) -> None:
    old = HandSender(raw, receiving.server.address)
    old.offer()
    old.hear()
    new = HandSender(raw, receiving.server.address, encode_header(Header(CLUSTER, 3, 77, 1)))
    new.offer(transfer_id=2)
    assert new.hear() == Acknowledged(2, 0, True)
    assert old.hear() == Declined(1, "superseded")
    old.chunk(0)
    new.chunk(0, transfer_id=2)
    assert new.hear() == Acknowledged(2, CHUNK, False)


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (encode_header(Header(8, 2, 77, 5)), "foreign cluster"),
        (encode_header(Header(CLUSTER, 1, 77, 5)), "duplicate node"),
        (encode_header(Header(CLUSTER, 4, 77, 5)), "unknown node"),
        (encode_header(Header(CLUSTER, 2, 77, 5, to=3)), "wrong node"),
        (of_version(encode_header(Header(CLUSTER, 2, 77, 5)), 9), "other version"),
        (b"nonsense", "malformed"),
    ],
)
def test_an_offer_with_an_invalid_sender_header_is_declined_with_the_reason(
    header: bytes, reason: str, receiving: Any, raw: Any
) -> None:
    hand = HandSender(raw, receiving.server.address, header)
    hand.offer()
    assert hand.hear() == Declined(1, reason)
    assert receiving.server.counters()[reason] == 1


def test_only_offers_of_current_members_are_accepted(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    for known, removed, reason in (
        ({}, (), "unknown node"),
        ({2: 78}, (), "lost data"),
        ({2: 77}, (2,), "removed"),
    ):
        receiving.server.set_members(known, removed)
        hand.offer()
        assert hand.hear() == Declined(1, reason)
    receiving.server.set_members({2: 77}, ())
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)


def test_a_chunk_from_another_connection_is_ignored(receiving: Any, raw: Any) -> None:
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    hand.hear()
    other = HandSender(raw, receiving.server.address)
    other.chunk(0)
    other.offer(transfer_id=1, digest=DIGEST)
    assert other.hear() == Acknowledged(1, 0, True)


def test_an_offer_is_declined_while_the_disk_is_full(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = shutil.disk_usage
    monkeypatch.setattr(shutil, "disk_usage", lambda path: real(path)._replace(free=1))
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    answer = hand.hear()
    assert isinstance(answer, Declined)
    assert "disk space" in answer.reason
    monkeypatch.undo()
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)


def test_a_file_system_without_a_size_is_not_full(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = shutil.disk_usage
    monkeypatch.setattr(shutil, "disk_usage", lambda path: real(path)._replace(total=0, free=0))
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)


def test_the_space_of_an_old_partial_file_counts_as_free_for_the_next_snapshot(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    stale = IncomingFile(receiving.directory, 1 << 20, b"other")
    stale.add(bytes(1 << 20))
    stale.close()
    real = shutil.disk_usage
    monkeypatch.setattr(shutil, "disk_usage", lambda path: real(path)._replace(free=1))
    hand = HandSender(raw, receiving.server.address)
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)


def test_an_unexpected_error_ends_the_transfer_and_not_the_thread(
    receiving: Any, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:  # H7
    hand = HandSender(raw, receiving.server.address)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda path: 1 / 0)
        hand.offer()
        assert isinstance(hand.hear(), Declined)
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)


@pytest.mark.parametrize(
    "frames",
    [
        [],
        [b"\xc1"],
        [random.Random(1).randbytes(40)],
        [encode_body(FrameKind.CHUNK, 1, 0, 0)],
        [encode_body(FrameKind.CHUNK, 1, 0, 0), b""],
        [encode_body(FrameKind.CHUNK, 1, 0, "0"), b"x"],
        [encode_body(FrameKind.OFFER, 1, -1, DIGEST, b"\x80")],
        [encode_body(FrameKind.OFFER, 1, 1, b"short", b"\x80")],
        [encode_body(FrameKind.OFFER, 1, 1, DIGEST, b"\x90")],
        [encode_body(FrameKind.OFFER, 1, 1, DIGEST, b"\x81\x01\x01")],
        [encode_body(FrameKind.OFFER, 1, 1, DIGEST, b"x" * (limits.SNAPSHOT_META_BYTES_MAX + 1))],
        [encode_body(FrameKind.COMPLETED, 1)],
        [encode_body(FrameKind.ACKNOWLEDGED, 1, 0, True)],
    ],
)
def test_a_malformed_frame_is_counted_and_the_next_offer_is_accepted(
    frames: list[bytes], receiving: Any, raw: Any
) -> None:  # H8
    with pytest.raises(Malformed):
        decode_sender_frame(frames)
    hand = HandSender(raw, receiving.server.address)
    hand.send(*frames)
    hand.offer()
    assert hand.hear() == Acknowledged(1, 0, True)
    assert receiving.server.counters() == {"malformed": 1}


def test_encoding_an_offer_with_too_much_metadata_raises_an_error() -> None:
    with pytest.raises(ValueError, match="metadata exceeds"):
        encode_offer(1, 1, DIGEST, {"x": bytes(limits.SNAPSHOT_META_BYTES_MAX)})


def test_left_over_whole_files_are_removed_at_the_start(
    open_receiver: Any, context: zmq.Context[Any], tmp_path: Path
) -> None:
    directory = tmp_path / "incoming"
    directory.mkdir()
    (directory / "whole-1").write_bytes(b"x")
    receiving = open_receiver()
    assert list(directory.iterdir()) == []
    receiving.server.close()
    receiving.server.close()
    context.term()  # would wait for a socket left open


def test_closing_a_partial_file_on_a_full_disk_raises_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error there would end the thread that receives snapshots, and with it the node."""

    def fail() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    file = IncomingFile(tmp_path, 10, b"digest")
    file._file.close()
    monkeypatch.setattr(file, "_file", SimpleNamespace(close=fail))
    file.close()
    file.discard()
    assert list(tmp_path.iterdir()) == []
