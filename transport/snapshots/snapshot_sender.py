"""Sends snapshot files to other nodes.

Each transfer has its own thread and DEALER socket, so that snapshot data does not delay heartbeats.
The sender may send a limited number of chunks (the window) before the receiver confirms them. If
the receiver is silent, the sender repeats the offer. The receiver then replies with the position
from which the transfer continues.
"""

import secrets
import threading
import time
import zlib
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

import zmq

from metastore.transport import limits
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_connection import PeerConnection, PeerEndpoint
from metastore.transport.peers.peer_header import BootstrapId, Header, encode_header
from metastore.transport.snapshots.partial_file import digest_of
from metastore.transport.snapshots.snapshot_frames import (
    Completed,
    Declined,
    FrameKind,
    ReceiverFrame,
    decode_receiver_frame,
    encode_body,
    encode_offer,
)
from metastore.transport.sockets import Context, Socket, open_dealer

STOPPED = "stopped"
_POLL_MS = 50
_WINDOW_BYTES = limits.SNAPSHOT_CHUNK_BYTES * limits.SNAPSHOT_WINDOW_CHUNKS


class SnapshotSender:
    """Runs the transfers to all peers. Only the loop thread may call the methods."""

    def __init__(
        self,
        cluster_id: int,
        node_id: int,
        directory_id: int,
        incarnation: int,
        context: Context,
        *,
        curve: CurveClient | None = None,
    ) -> None:
        self._header = Header(cluster_id, node_id, directory_id, incarnation)
        self._directories: Mapping[int, int] = {}
        self._context = context
        self._curve = curve
        self._stopping = threading.Event()
        self._active: dict[int, threading.Thread] = {}
        self._idle: dict[int, PeerConnection] = {}

    def set_bootstrap(self, bootstrap: BootstrapId) -> None:
        """Sets the bootstrap of the cluster that later transfers name in their headers."""
        self._header = self._header._replace(bootstrap=bootstrap)

    def set_directories(self, directories: Mapping[int, int]) -> None:
        """Sets the data directory of each peer, to which later transfers are addressed."""
        self._directories = directories

    def change_key(self, curve: CurveClient) -> None:
        """Uses other keys from now on. Running transfers end with the reason STOPPED."""
        self._curve = curve

    def keep_connected(self, addresses: Mapping[int, str]) -> Collection[int]:
        """Keeps an idle connection to the snapshot socket of each peer, and returns the peers whose
        connection is open. A transfer to the other peers would fail. Must be called regularly."""
        now = time.monotonic()
        for peer in self._idle.keys() - addresses.keys():
            self._idle.pop(peer).close()
        for peer, address in addresses.items():
            endpoints = [PeerEndpoint(address, self._curve)]
            with suppress(zmq.ZMQError):  # if file descriptors run out, the next call tries again
                if peer not in self._idle:
                    header = encode_header(self._header._replace(to=peer))
                    self._idle[peer] = PeerConnection(self._context, header, endpoints, now)
                self._idle[peer].set_endpoints(endpoints, now)
                self._idle[peer].tick(now, may_ping=False)
        return [peer for peer, connection in self._idle.items() if connection.is_connected]

    def start(
        self,
        peer_id: int,
        address: str,
        meta: dict[str, Any],
        find_path: Callable[[], Path],
        on_done: Callable[[bool, str], None],
    ) -> None:
        """Starts a transfer to the peer's snapshot socket at `address`. Does not wait or raise.

        The transfer's thread calls `find_path` to get the file, which may have to be written first.
        If `find_path` raises an exception, the transfer fails with this reason.

        `on_done(ok, reason)` is called once, usually from the transfer's thread. `ok` is True when
        the receiver has synced and prepared the whole file. Otherwise `reason` describes the
        failure. Until that call, the caller must not start another transfer to the same peer.
        """
        if self._stopping.is_set():
            on_done(False, STOPPED)
            return
        header = self._header._replace(
            to=peer_id, to_directory_id=self._directories.get(peer_id, 0)
        )

        def run() -> None:
            try:
                reason = self._transfer(encode_header(header), address, meta, find_path())
            except InterruptedError:
                reason = STOPPED
            except Exception as error:  # the node's loop must learn that the transfer has failed
                reason = f"{type(error).__name__}: {error}"
            on_done(not reason, reason)

        thread = threading.Thread(target=run, name=f"snapshot-to-{peer_id}", daemon=True)
        self._active[peer_id] = thread
        thread.start()

    def _transfer(self, header: bytes, address: str, meta: dict[str, Any], path: Path) -> str:
        if self._stopping.is_set():
            return STOPPED
        # The socket is created only now. An open socket would block the end of the ZeroMQ context
        # while the file is being written.
        curve = self._curve
        socket = open_dealer(
            self._context,
            address,
            routing_id=b"",
            frame_bytes_max=limits.SNAPSHOT_CHUNK_BYTES,
            send_max=limits.SNAPSHOT_WINDOW_CHUNKS,
            receive_max=limits.SNAPSHOT_WINDOW_CHUNKS * 2,
            curve=curve,
        )
        try:
            # Open the file only once, because a newer snapshot may delete it during the transfer.
            with path.open("rb") as file:
                size, digest = digest_of(file, self._stopping.is_set)
                transfer_id = secrets.randbits(63)
                offer = encode_offer(transfer_id, size, digest, meta)
                transfer = _Transfer(socket, header, file, transfer_id, offer, size)
                return transfer.run(lambda: self._stopping.is_set() or curve != self._curve)
        finally:
            socket.close(0)

    def close(self) -> None:
        """Stops all transfers; their `on_done` receives the reason STOPPED. Waits for each thread,
        but at most SNAPSHOT_CLOSE_MS, because its file may still be being written."""
        self._stopping.set()
        self.keep_connected({})
        for thread in self._active.values():
            thread.join(limits.SNAPSHOT_CLOSE_MS / 1000)


class _Transfer:
    """The state of one transfer: how many bytes were sent, and how many the receiver confirmed."""

    def __init__(
        self,
        socket: Socket,
        header: bytes,
        file: BinaryIO,
        transfer_id: int,
        offer: bytes,
        size: int,
    ) -> None:
        self._socket = socket
        self._header = header
        self._file = file
        self._transfer_id = transfer_id
        self._offer = offer
        self._size = size
        self._is_accepted = False
        self._sent = 0
        self._confirmed = 0

    def run(self, is_stopped: Callable[[], bool]) -> str:
        """Sends the file. Returns "" after a success, else the reason of the failure."""
        offered_at = answered_at = progressed_at = -float("inf")
        started_at = time.monotonic()
        while not is_stopped():
            now = time.monotonic()
            if (now - max(started_at, progressed_at)) * 1000 > limits.SNAPSHOT_STALL_MS:
                return f"no progress at byte {self._confirmed} of {self._size}"
            silent_s = now - max(offered_at, answered_at)
            if silent_s * 1000 > limits.SNAPSHOT_SILENCE_MS and self._send([self._offer]):
                offered_at = now
            self._fill_window()
            confirmed_before = self._confirmed
            for frame in self._receive():
                answered_at = time.monotonic()
                if isinstance(frame, Completed):
                    return ""
                if isinstance(frame, Declined):
                    return f"declined: {frame.reason}"
                self._on_progress(frame.received, frame.rewind)
            # A receiver that has the whole file prepares it. Each reply then counts as progress.
            if self._confirmed > confirmed_before or self._confirmed == self._size:
                progressed_at = answered_at
        return STOPPED

    def _on_progress(self, received: int, rewind: bool) -> None:
        if not 0 <= received <= self._size:
            return
        self._confirmed = received if rewind else max(self._confirmed, received)
        if rewind:
            self._is_accepted = True
            self._sent = received

    def _fill_window(self) -> None:
        while (
            self._is_accepted
            and self._sent < self._size
            and self._sent - self._confirmed < _WINDOW_BYTES
        ):
            self._file.seek(self._sent)
            data = self._file.read(min(limits.SNAPSHOT_CHUNK_BYTES, self._size - self._sent))
            if not data:
                raise OSError("the snapshot file was truncated while it was being sent")
            body = encode_body(FrameKind.CHUNK, self._transfer_id, self._sent, zlib.crc32(data))
            if not self._send([body, data]):
                return
            self._sent += len(data)

    def _send(self, parts: list[bytes]) -> bool:
        try:
            self._socket.send_multipart([self._header, *parts], zmq.NOBLOCK)
        except zmq.Again:
            return False
        return True

    def _receive(self) -> list[ReceiverFrame]:
        """Returns the frames that have arrived. Waits at most _POLL_MS for the first one."""
        frames: list[ReceiverFrame] = []
        if not self._socket.poll(_POLL_MS):
            return frames
        while True:
            try:
                frame = decode_receiver_frame(self._socket.recv_multipart(zmq.NOBLOCK)[1:])
            except zmq.Again:
                return frames
            except Malformed:
                continue  # ignored: if no valid frame arrives, the offer is repeated
            if frame.transfer_id == self._transfer_id:
                frames.append(frame)
