"""Tests whole transfers of a snapshot, and its preparation at the receiver."""

import contextlib
import os
import queue
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import limits
from metastore.transport.errors import ListenFailed, Malformed
from metastore.transport.snapshots import snapshot_sender
from metastore.transport.snapshots.snapshot_frames import (
    FrameKind,
    decode_sender_frame,
    encode_body,
)
from metastore.transport.snapshots.snapshot_receiver import SnapshotReceiver
from metastore.transport.snapshots.snapshot_sender import SnapshotSender

META = {"index": 7, "term": 2, "configuration": b"\x01\x02"}
CHUNK = limits.SNAPSHOT_CHUNK_BYTES
CONTENT = os.urandom(3 * CHUNK + 17)
WAIT_S = 20


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(CONTENT)
    return path


@pytest.fixture
def sender(context: zmq.Context[Any]) -> Iterator[SnapshotSender]:
    sender = SnapshotSender(9, 2, 77, 5, context)
    yield sender
    sender.close()


def send(sender: SnapshotSender, address: str, path: Path) -> queue.Queue[tuple[bool, str]]:
    outcome: queue.Queue[tuple[bool, str]] = queue.Queue()
    sender.start(1, address, META, lambda: path, lambda ok, reason: outcome.put((ok, reason)))
    return outcome


@pytest.mark.parametrize("size", [0, 1, CHUNK, 40 * CHUNK + 1])
def test_a_file_arrives_whole_with_its_meta_and_its_sender(
    size: int, receiving: Any, sender: SnapshotSender, tmp_path: Path
) -> None:
    content = os.urandom(size)
    (tmp_path / "file").write_bytes(content)
    outcome = send(sender, receiving.server.address, tmp_path / "file")
    who, meta, path = receiving.arrived.get(timeout=WAIT_S)
    assert (who, meta, path.read_bytes()) == (2, META, content)
    assert outcome.get(timeout=WAIT_S) == (True, "")
    assert receiving.server.counters() == {"received": 1}


def test_a_snapshot_for_another_directory_of_the_receiver_is_declined(
    receiving: Any, sender: SnapshotSender, source: Path
) -> None:
    sender.set_directories({1: 78})
    outcome = send(sender, receiving.server.address, source)
    assert outcome.get(timeout=WAIT_S) == (False, "declined: wrong directory")


def test_a_transfer_waits_for_a_receiver_that_is_not_there_yet(
    open_receiver: Any, sender: SnapshotSender, source: Path, monkeypatch: Any
) -> None:
    absent = open_receiver()
    absent.server.close()
    outcome = send(sender, absent.server.address, source)
    # A receiver listens before it gets the members, and would decline the waiting offer until then.
    has_members, serve = threading.Event(), SnapshotReceiver._serve
    monkeypatch.setattr(
        SnapshotReceiver, "_serve", lambda self: has_members.wait(WAIT_S) and serve(self)
    )

    def open_or_none() -> Any:
        with contextlib.suppress(ListenFailed):  # libzmq gives up a port in the background
            return open_receiver(absent.server.address)
        return None

    present = eventually("the address is free", open_or_none)
    has_members.set()
    assert outcome.get(timeout=WAIT_S) == (True, "")
    assert present.arrived.get(timeout=WAIT_S)[2].read_bytes() == CONTENT


def test_closing_stops_the_running_transfer_and_refuses_later_ones(
    sender: SnapshotSender, source: Path
) -> None:
    first = send(sender, "tcp://127.0.0.1:1", source)
    sender.close()
    assert first.get(timeout=WAIT_S) == (False, "stopped")
    assert send(sender, "tcp://127.0.0.1:1", source).get(timeout=WAIT_S) == (False, "stopped")


def test_a_transfer_without_progress_fails(
    sender: SnapshotSender, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_STALL_MS", 1)
    ok, reason = send(sender, "tcp://127.0.0.1:1", source).get(timeout=WAIT_S)
    assert not ok
    assert "no progress at byte 0" in reason


@pytest.mark.parametrize("address", ["nonsense", "tcp://127.0.0.1:1"])
def test_a_transfer_that_cannot_start_ends_with_a_reason(
    address: str, sender: SnapshotSender, tmp_path: Path
) -> None:
    ok, reason = send(sender, address, tmp_path / "no such file").get(timeout=WAIT_S)
    assert not ok
    assert reason


def test_a_snapshot_for_another_node_than_the_one_that_listens_is_declined(
    receiving: Any, sender: SnapshotSender, source: Path
) -> None:
    outcome: queue.Queue[tuple[bool, str]] = queue.Queue()
    address = receiving.server.address
    sender.start(3, address, META, lambda: source, lambda ok, reason: outcome.put((ok, reason)))
    assert outcome.get(timeout=WAIT_S) == (False, "declined: wrong node")


def test_the_sender_resumes_at_the_position_that_the_receiver_requests(
    context: zmq.Context[Any], sender: SnapshotSender, source: Path
) -> None:
    router = context.socket(zmq.ROUTER)
    router.setsockopt(zmq.RCVTIMEO, WAIT_S * 1000)
    port = router.bind_to_random_port("tcp://127.0.0.1")
    outcome = send(sender, f"tcp://127.0.0.1:{port}", source)
    identity, _, offer = router.recv_multipart()
    transfer_id = decode_sender_frame([offer])[0]
    answer = encode_body(FrameKind.ACKNOWLEDGED, transfer_id, 2 * CHUNK, True)
    router.send_multipart([identity, b"", b"not a frame"])
    of_another = encode_body(FrameKind.COMPLETED, transfer_id ^ 1)
    router.send_multipart([identity, b"", of_another])
    router.send_multipart([identity, b"", answer])
    frame = decode_sender_frame(router.recv_multipart()[2:])
    assert frame[1] == 2 * CHUNK
    assert frame[3] == CONTENT[2 * CHUNK : 3 * CHUNK]
    router.send_multipart([identity, b"", encode_body(FrameKind.COMPLETED, transfer_id)])
    assert outcome.get(timeout=WAIT_S) == (True, "")


def test_the_sender_keeps_to_its_window(
    context: zmq.Context[Any], sender: SnapshotSender, tmp_path: Path
) -> None:
    (tmp_path / "large").write_bytes(bytes(4 * limits.SNAPSHOT_WINDOW_CHUNKS * CHUNK))
    router = context.socket(zmq.ROUTER)
    router.setsockopt(zmq.RCVTIMEO, WAIT_S * 1000)
    port = router.bind_to_random_port("tcp://127.0.0.1")
    outcome = send(sender, f"tcp://127.0.0.1:{port}", tmp_path / "large")
    identity, _, offer = router.recv_multipart()
    transfer_id = decode_sender_frame([offer])[0]
    router.send_multipart(
        [identity, b"", encode_body(FrameKind.ACKNOWLEDGED, transfer_id, 0, True)]
    )
    kinds: list[str] = []
    while not kinds or kinds[-1] == "Chunk":  # without a reply, it repeats its offer
        kinds.append(type(decode_sender_frame(router.recv_multipart()[2:])).__name__)
    assert kinds == ["Chunk"] * limits.SNAPSHOT_WINDOW_CHUNKS + ["Offer"]
    sender.close()
    assert outcome.get(timeout=WAIT_S) == (False, "stopped")


def test_the_sender_knows_which_receivers_it_can_reach(
    open_receiver: Any, sender: SnapshotSender
) -> None:
    first, second = open_receiver().server, open_receiver().server
    addresses = {1: first.address, 3: second.address}
    eventually(
        "the peers are connected", lambda: sorted(sender.keep_connected(addresses)) == [1, 3]
    )
    second.close()
    eventually("the peers are connected", lambda: sorted(sender.keep_connected(addresses)) == [1])
    assert not sender.keep_connected({})


class StartedTransfer:
    """A transfer to `address`, with its result once it is known."""

    def __init__(self, sender: SnapshotSender, address: str, find_path: Any) -> None:
        self.is_known = threading.Event()
        self.ok, self.reason = False, ""
        sender.start(1, address, META, find_path, self._set)

    def _set(self, ok: bool, reason: str) -> None:
        self.ok, self.reason = ok, reason
        self.is_known.set()

    def wait(self) -> tuple[bool, str]:
        assert self.is_known.wait(WAIT_S)
        return self.ok, self.reason


def test_a_file_that_cannot_be_prepared_is_deleted_and_declined(
    receiving: Any, sender: SnapshotSender, source: Path
) -> None:
    paths: list[Path] = []

    def refuse(who: int, meta: dict[str, Any], path: Path) -> None:
        paths.append(path)
        raise Malformed("not a snapshot")

    receiving.prepare = refuse
    outcome = StartedTransfer(sender, receiving.server.address, lambda: source)
    assert outcome.wait() == (False, "declined: Malformed: not a snapshot")
    assert (paths[0].exists(), receiving.arrived.empty()) == (False, True)
    assert receiving.server.counters() == {"refused": 1, "declined": 1}
    receiving.prepare = lambda *arguments: None  # the next transfer succeeds
    assert StartedTransfer(sender, receiving.server.address, lambda: source).wait() == (True, "")
    assert receiving.deaths == []


def test_a_sender_waits_while_the_receiver_prepares_the_file(
    receiving: Any, sender: SnapshotSender, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_SILENCE_MS", 5)
    monkeypatch.setattr(limits, "SNAPSHOT_STALL_MS", 500)
    go_on = threading.Event()
    receiving.prepare = lambda *arguments: go_on.wait(WAIT_S)
    outcome = StartedTransfer(sender, receiving.server.address, lambda: source)
    assert not outcome.is_known.wait(1.0), "the sender must keep waiting beyond the stall timeout"
    go_on.set()
    assert outcome.wait() == (True, "")


def test_another_offer_is_declined_while_a_file_is_being_prepared(
    receiving: Any, sender: SnapshotSender, source: Path, context: Any
) -> None:
    go_on, begun = threading.Event(), threading.Event()

    def work(*arguments: Any) -> None:
        begun.set()
        go_on.wait(WAIT_S)

    receiving.prepare = work
    first = StartedTransfer(sender, receiving.server.address, lambda: source)
    assert begun.wait(WAIT_S)
    other = SnapshotSender(9, 3, 77, 5, context)
    second = StartedTransfer(other, receiving.server.address, lambda: source)
    assert second.wait() == (False, "declined: another snapshot is being prepared")
    go_on.set()
    assert first.wait() == (True, "")
    other.close()


def test_a_sender_that_stops_does_not_open_a_socket_for_a_file_that_comes_late(
    sender: SnapshotSender, source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_CLOSE_MS", 1)
    opened: list[object] = []
    monkeypatch.setattr(snapshot_sender, "open_dealer", lambda *a, **k: opened.append(a))
    go_on = threading.Event()

    def write() -> Path:
        go_on.wait(WAIT_S)
        return source

    outcome = StartedTransfer(sender, "tcp://127.0.0.1:1", write)
    sender.close()  # returns without waiting for the file
    go_on.set()
    assert outcome.wait() == (False, "stopped")
    assert opened == []
