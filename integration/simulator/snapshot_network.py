"""The transfer of snapshots between simulated nodes: whole files, slow, sometimes lost.

This module complements network.py. The tests of the transport cover chunks, lost chunks and
resumed transfers. Here a transfer takes time according to its size, and succeeds or fails as a
whole. The PeerVerifier of the real transport decides which nodes may send.
"""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Protocol

from integration.simulator.network import Links, NetworkConditions, machine_of
from integration.simulator.simulation import SimulatedProcess, Simulation
from metastore.transport.peers.peer_header import (
    BootstrapId,
    Header,
    PeerRefusal,
    PeerVerifier,
    encode_header,
)

STALL_S = 3.0  # seconds until a sender gives up if the receiver does not respond

type Prepare = Callable[[int, dict[str, Any], Path], None]
type OnReceived = Callable[[int, dict[str, Any], Path], None]


class FileSpace(Protocol):
    """The methods of a machine's disk that a transfer needs."""

    def read_file(self, path: Path) -> bytes: ...
    def write_file(self, path: Path, data: bytes) -> None: ...


class SnapshotNetwork:
    """The receivers of all nodes by address."""

    def __init__(self, simulation: Simulation, conditions: NetworkConditions, links: Links) -> None:
        self.simulation = simulation
        self.conditions = conditions
        self.links = links
        self.rng = simulation.rng("snapshots")
        self.receivers: dict[str, SimulatedReceiver] = {}
        # By (from, to): the number of complete transfers.
        self.sent: dict[tuple[int, int], int] = {}

    def is_cut(self, machine: int, other: int) -> bool:
        return self.links.is_cut(machine, other) or self.links.is_cut(other, machine)


class SimulatedReceiver:
    """The snapshot receiver of one node process. Implements environment.IncomingSnapshots."""

    def __init__(
        self,
        ids: tuple[int, int, int, int],
        address: str,
        folder: Path,
        disk: FileSpace,
        network: SnapshotNetwork,
        process: SimulatedProcess,
        *,
        prepare: Prepare,
        on_received: OnReceived,
    ) -> None:
        self.address = address
        self.is_open = True
        self._process = process
        self._admission = PeerVerifier(*ids[:3], {})
        self._folder = folder
        self._disk = disk
        self._prepare = prepare
        self._on_received = on_received
        self._network = network
        self._is_busy = False
        self._counts: dict[str, int] = {}
        network.receivers[address] = self

    def set_members(self, known: Mapping[int, int], removed: Collection[int]) -> None:
        self._admission.set_members(known, removed)

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        self._admission.set_bootstrap(bootstrap)

    def counters(self) -> dict[str, int]:
        return dict(self._counts)

    def close(self) -> None:
        self.is_open = False
        if self._network.receivers.get(self.address) is self:
            del self._network.receivers[self.address]

    def offer(
        self, header: bytes, meta: dict[str, Any], data: bytes, done: Callable[[bool, str], None]
    ) -> None:
        """Receives a whole file. Calls `done` when the snapshot is prepared, or with the reason for
        a refusal."""
        verdict = self._admission.verify(header)
        if isinstance(verdict, PeerRefusal):
            self._count(verdict.value)
            done(False, verdict.value)
            return
        if self._is_busy:
            self._count("declined")
            done(False, "another snapshot is being prepared")
            return
        self._is_busy = True
        self._process.after(
            0.0, lambda: self._receive(verdict, meta, data, done), "snapshot arrives"
        )

    def _receive(
        self, sender: int, meta: dict[str, Any], data: bytes, done: Callable[[bool, str], None]
    ) -> None:
        path = self._folder / f"whole-{self._network.rng.getrandbits(48):012x}"
        try:
            self._disk.write_file(path, data)
        except OSError as error:  # a full disk ends this transfer, not the node
            self._is_busy = False
            self._count("declined")
            done(False, f"{type(error).__name__}: {error}")
            return

        def prepare() -> None:
            self._is_busy = False
            try:
                self._prepare(sender, meta, path)
            # A bad file may raise any error, and must end only the transfer.
            except Exception as error:
                self._count("refused")
                done(False, f"{type(error).__name__}: {error}")
                return
            self._count("received")
            self._on_received(sender, meta, path)
            done(True, "")

        delay_s = self._network.rng.uniform(0.001, 0.05)
        self._process.after(delay_s, prepare, "snapshot is prepared")

    def _count(self, event: str) -> None:
        self._counts[event] = self._counts.get(event, 0) + 1


class SimulatedSender:
    """Implements environment.OutgoingSnapshots for one node's process."""

    def __init__(
        self,
        ids: tuple[int, int, int, int],
        machine: int,
        disk: FileSpace,
        network: SnapshotNetwork,
        process: SimulatedProcess,
    ) -> None:
        self._process = process
        self._header = Header(*ids)
        self._directories: Mapping[int, int] = {}
        self._machine = machine
        self._disk = disk
        self._network = network
        self._is_open = True

    def set_bootstrap(self, bootstrap: BootstrapId) -> None:
        self._header = self._header._replace(bootstrap=bootstrap)

    def set_directories(self, directories: Mapping[int, int]) -> None:
        self._directories = directories

    def keep_connected(self, addresses: Mapping[int, str]) -> Collection[int]:
        network = self._network
        return [
            peer
            for peer, address in addresses.items()
            if address in network.receivers
            and not network.is_cut(self._machine, machine_of(address))
        ]

    def close(self) -> None:
        self._is_open = False

    def start(
        self,
        peer_id: int,
        address: str,
        meta: dict[str, Any],
        find_path: Callable[[], Path],
        on_done: Callable[[bool, str], None],
    ) -> None:
        is_finished = False
        header = self._header._replace(
            to=peer_id, to_directory_id=self._directories.get(peer_id, 0)
        )

        def finish(ok: bool, reason: str) -> None:
            nonlocal is_finished
            if self._is_open and not is_finished:
                is_finished = True
                self._process.after(0.0, lambda: on_done(ok, reason), "snapshot transfer ends")

        def read() -> None:
            try:
                data = self._disk.read_file(find_path())
            # The snapshot is gone or unreadable; the node must be notified.
            except Exception as error:
                finish(False, f"{type(error).__name__}: {error}")
                return
            self._travel(header, address, meta, data, finish)

        self._process.after(self._network.rng.uniform(0.0001, 0.005), read, "snapshot is read")

    def _travel(
        self,
        header: Header,
        address: str,
        meta: dict[str, Any],
        data: bytes,
        finish: Callable[[bool, str], None],
    ) -> None:
        network, machine = self._network, machine_of(address)

        def arrive() -> None:
            if not self._is_open:
                return
            # A receiver that has ended or is paused does not respond.
            self._process.after(STALL_S, lambda: finish(False, "stalled"), "snapshot stalls")
            receiver = network.receivers.get(address)
            is_lost = network.rng.random() < network.conditions.snapshot_loss
            if receiver is None or is_lost or network.is_cut(self._machine, machine):
                return
            key = (self._machine, machine)
            network.sent[key] = network.sent.get(key, 0) + 1
            receiver.offer(encode_header(header), meta, data, finish)

        transfer_s = len(data) / network.conditions.snapshot_bytes_per_s
        delay_s = transfer_s + network.rng.uniform(0.001, 0.02)
        network.simulation.after(delay_s, arrive, f"snapshot arrives at {header.to}")
