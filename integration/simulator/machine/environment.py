"""The environment of a simulated node: clock, random numbers, sockets, disk thread, registrar.

Implements node/runtime/environment.py. node/runtime/system_environment.py is the implementation for
real nodes. node.py creates a new environment at each start of a node. Work that a real node gives
to another thread is an event here.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from integration.simulator.machine.files import SimulatedFiles
from integration.simulator.network import (
    ClientChannel,
    ClientNetwork,
    PeerNetwork,
    SimulatedClients,
    SimulatedPeers,
)
from integration.simulator.simulation import SimulatedProcess
from integration.simulator.snapshot_network import (
    FileSpace,
    SimulatedReceiver,
    SimulatedSender,
    SnapshotNetwork,
)
from metastore.base.system import MemoryLimit
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.disk.files import Files
from metastore.node.access.node_keys import NodeSecurity
from metastore.node.membership.registration import (
    DECISION_S_MAX,
    NO_NODE_REPLIES,
    PROBE_S,
    TIMEOUT_S,
    TIMEOUT_S_MAX,
    FinalOutcome,
    Probed,
    Report,
    RoundFailed,
)
from metastore.node.membership.registration_request import (
    NotAccepted,
    RegistrationRequest,
    decode_probe_reply_or_none,
    encode_change,
)
from metastore.node.monitoring.status_board import StatusBoard
from metastore.node.raft.config import RandomSource
from metastore.node.raft.messages import StorageAppend
from metastore.node.runtime.environment import Inbox, Prepare, UserOfToken
from metastore.node.runtime.system_environment import RECEIVED_FOLDER
from metastore.node.settings.schema import Settings
from metastore.node.storage.disk import (
    Append,
    Compact,
    DiskFailed,
    DiskReporter,
    DiskWriter,
    Durable,
)
from metastore.node.storage.identity import Identity
from metastore.node.storage.snapshot_reports import SnapshotReceived
from metastore.transport.lease_marks import RecordLocksInterface
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.member_ops import Probe, ProbeReply
from metastore.transport.protocol.operations import Stamp

PAUSE_S = 0.3  # seconds before the node contacts all addresses again
HANG_POLL_S = 0.1
WALL_START_MS = 1_800_000_000_000  # since 1970
_HELLO, _JOIN = 1, 2  # request ids


class SimulatedRegistrar:
    """Registers a node with the cluster. Implements environment.Registrations."""

    def __init__(
        self,
        cluster_id: int,
        registration: RegistrationRequest,
        addresses: Callable[[], Sequence[str]],
        report: Callable[[Report], None],
        network: ClientNetwork,
        process: SimulatedProcess,
        machine: int,
    ) -> None:
        self._cluster_id = cluster_id
        self._registration = registration
        self._addresses = addresses
        self._report = report
        self._network = network
        self._process = process
        self._machine = machine
        self._request = b""
        self._waiting: list[str] = []  # the addresses that this round has yet to ask
        self._asked: set[str] = set()
        self._clients: dict[int, str] = {}  # node ID -> client address, from Welcome replies
        self._channel: ClientChannel | None = None
        self._sent: envelope.Frame | None = None
        self._is_asking = False
        self._timeout_s = TIMEOUT_S
        self._reason = NO_NODE_REPLIES  # of the last refusal

    def ask(self, bootstrap: BootstrapId | None = None, voter_index: int = 0) -> None:
        self._request = self._registration.encode(bootstrap, voter_index)
        if not self._is_asking:
            self._is_asking = True
            self._timeout_s = TIMEOUT_S
            self._process.after(0.0, self._begin_round, "registers")

    def probe(self, probe: Probe, addresses: Sequence[str]) -> None:
        name = f"node {self._machine}"
        channels = {at: self._network.connect(name, at, self._machine) for at in addresses}
        frame = envelope.Request(1, ReadLevel.LINEARIZABLE, encode_change(probe)).encode()

        def send() -> None:
            for channel in channels.values():
                channel.send([frame])

        def collect() -> None:
            answers = {at: one for at in channels if (one := _answer_or_none(channels[at]))}
            self._report(Probed(probe, answers))

        self._process.after(0.01, send, "probe leaves")
        self._process.after(PROBE_S, collect, "probe ends")

    def close(self) -> None:
        self._is_asking = False
        self._drop()

    def _begin_round(self) -> None:
        self._waiting = [*self._addresses(), *self._clients.values()]
        self._asked.clear()
        self._next()

    def _next(self) -> None:
        """Greets the next address. After the last one, pauses and begins another round."""
        self._drop()
        if not self._is_asking:
            return
        address = next((one for one in self._waiting if one and one not in self._asked), "")
        if not address:
            self._report(RoundFailed(self._reason))
            self._timeout_s = min(2 * self._timeout_s, TIMEOUT_S_MAX)
            self._process.after(PAUSE_S, self._begin_round, "registers again")
            return
        self._asked.add(address)
        channel = self._network.connect(f"node {self._machine}", address, self._machine)
        self._channel = channel
        channel.on_change = lambda: self._process.after(
            0.0, self._read, "hears of its registration"
        )
        self._send(channel, envelope.Hello(_HELLO, self._cluster_id), self._timeout_s)

    def _send(self, channel: ClientChannel, frame: envelope.Frame, timeout_s: float) -> None:
        def give_up() -> None:
            if self._channel is channel and self._sent is frame:
                self._next()

        self._sent = frame
        channel.send([frame.encode()])
        self._process.after(timeout_s, give_up, "registration takes long")

    def _drop(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.on_change = None
            channel.close()

    def _read(self) -> None:
        channel = self._channel
        if channel is None:
            return
        if messages := channel.receive():
            self._on_reply(channel, envelope.decode_node_frame(messages[0][0]))
        elif channel.is_broken:
            self._next()

    def _on_reply(self, channel: ClientChannel, frame: envelope.Frame) -> None:
        if isinstance(frame, envelope.Welcome):
            self._on_welcome(channel, frame)
        elif isinstance(frame, envelope.Error):
            self._on_refusal(frame.message)
        elif isinstance(frame, envelope.Results):
            outcome = self._registration.interpret(frame.results)
            if isinstance(outcome, NotAccepted):
                self._on_refusal(outcome.reason)
            else:
                self._end(outcome)

    def _on_welcome(self, channel: ClientChannel, welcome: envelope.Welcome) -> None:
        """As with the real registrar, a node that names a leader does not get the request."""
        known = {member.node_id: member.client for member in welcome.members if member.client}
        self._clients = known if welcome.leader_id else self._clients | known
        if welcome.leader_id != welcome.node_id and welcome.leader_id in self._clients:
            self._waiting.insert(0, self._clients[welcome.leader_id])
            self._on_refusal(f"node {welcome.leader_id} is the leader")
        else:
            request = envelope.Request(_JOIN, ReadLevel.LINEARIZABLE, self._request)
            self._send(channel, request, DECISION_S_MAX)

    def _on_refusal(self, reason: str) -> None:
        self._reason = reason
        self._next()

    def _end(self, outcome: FinalOutcome) -> None:
        self._is_asking = False
        self._drop()
        self._report(outcome)


def _answer_or_none(channel: ClientChannel) -> ProbeReply | None:
    """Returns the answer to a probe if it has arrived, and closes the channel."""
    frames = [envelope.decode_node_frame(data) for message in channel.receive() for data in message]
    channel.close()
    if frames and isinstance(frames[0], envelope.Results):
        return decode_probe_reply_or_none(frames[0].results)
    return None


class Disk(FileSpace, Protocol):
    """The methods of a machine's disk that the environment of a node uses."""

    files: SimulatedFiles
    space_bytes: int
    sync_s: Callable[[], float]
    bytes_per_s: float
    is_hanging: bool

    def latency_s(self) -> float:
        """Returns the duration in seconds of the next group of writes and its sync."""
        ...


@dataclass(frozen=True, slots=True)
class Networks:
    """The three networks of a machine. The networks share their cuts."""

    peers: PeerNetwork
    clients: ClientNetwork
    snapshots: SnapshotNetwork


class SimulatedInbox:
    """The queue of messages from other threads to the node. `on_arrival` wakes the node."""

    def __init__(self, on_arrival: Callable[[], None]) -> None:
        self._items: deque[Any] = deque()
        self._on_arrival = on_arrival

    def fileno(self) -> int:
        return -1

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._on_arrival()

    def drain(self) -> list[Any]:
        items = list(self._items)
        self._items.clear()
        return items

    def close(self) -> None:
        self._items.clear()


class SimulatedDiskThread:
    """The simulated disk thread. Jobs are written in groups; each group is one event after the
    latency of the disk. Implements environment.Disk. `on_appending` receives every append before
    it is written."""

    def __init__(
        self,
        raft_log: DurableLog,
        report: DiskReporter,
        settings: Settings,
        disk: Disk,
        process: SimulatedProcess,
        clock: Callable[[], float],
        on_appending: Callable[[Append], None],
        on_durable: Callable[[Sequence[StorageAppend]], None],
    ) -> None:
        sync_interval_s = settings.sync_interval_ms / 1000
        self._writer = DiskWriter(
            raft_log,
            self._note_durable,
            sync=settings.sync,  # type: ignore[arg-type]
            sync_interval_s=sync_interval_s,
            clock=clock,
        )
        self.latencies = self._writer.latencies
        self.outstanding = 0
        self._report = report
        self._disk = disk
        self._process = process
        self._clock = clock
        self._on_appending = on_appending
        self._on_durable = on_durable
        self._jobs: list[Append | Compact] = []
        # The jobs that are being written; new jobs wait for the next group.
        self._group: list[Append | Compact] = []
        self._is_busy = False
        self._sync_interval_s = sync_interval_s

    def start(self) -> None:
        """Does nothing, because there is no thread to start."""

    def submit(self, job: Append | Compact) -> None:
        if isinstance(job, Append):
            self._on_appending(job)
            self.outstanding += 1
        self._jobs.append(job)
        self._work_later()

    def _work_later(self) -> None:
        if self._jobs and not self._is_busy:
            self._is_busy = True
            self._group, self._jobs = self._jobs, []
            self._process.after(self._disk.latency_s(), self._begin_sync, "writes")

    def _begin_sync(self) -> None:
        """Delays the group by a slow sync, which the node measures as it would a real one."""
        disk = self._disk
        appends = [job for job in self._group if isinstance(job, Append)]
        if not any(map(self._needs_sync, appends)):
            return self._work()
        size_bytes = sum(len(entry.data) for job in appends for entry in job.message.entries)
        sync_s = disk.sync_s() + size_bytes / disk.bytes_per_s
        if not sync_s and not disk.is_hanging:
            return self._work()
        self.latencies._running_since = self._clock()
        self._process.after(sync_s, self._end_sync, "syncs")

    def _needs_sync(self, job: Append) -> bool:
        """A new commit index alone is written without a sync."""
        state = job.message.hard_state
        is_vote = state is not None and (state.term, state.voted_for) != self._writer._term_and_vote
        return is_vote or bool(job.message.entries or job.snapshot or job.force_sync)

    def _end_sync(self) -> None:
        if self._disk.is_hanging:
            return self._process.after(HANG_POLL_S, self._end_sync, "still syncs")
        self.latencies.add(self.latencies.running_s())
        self.latencies._running_since = None
        self._work()

    def _work(self) -> None:
        jobs, self._group = self._group, []
        self._is_busy = False
        try:
            self._writer.perform(jobs)
        except Exception as error:
            self._report(DiskFailed(error))
            # Like the real disk thread after a failure, this one accepts no more work.
            self._is_busy = True
            return
        self._work_later()
        if self._writer.sync_mode == "interval":
            self._process.after(self._sync_interval_s, self._sync_if_idle, "syncs")

    def _sync_if_idle(self) -> None:
        if not self._is_busy:
            self._writer.sync_if_due()

    def _note_durable(self, done: Sequence[StorageAppend]) -> None:
        self.outstanding -= len(done)
        self._on_durable(done)
        self._report(Durable(done))

    def close(self, timeout_s: float) -> bool:
        """Writes all submitted jobs, as the real disk thread does before it ends."""
        if jobs := [*self._group, *self._jobs]:
            self._group, self._jobs = [], []
            self._writer.perform(jobs)
        self._writer.finish()
        return True


class SimulatedSockets:
    """The sockets of a simulated node. Implements environment.AllSockets."""

    def __init__(
        self,
        peers: SimulatedPeers,
        clients: SimulatedClients,
        sender: SimulatedSender,
        receiver: SimulatedReceiver,
    ) -> None:
        self.peers = peers
        self.clients = clients
        self.sender = sender
        self.receiver = receiver
        self.handshakes = NoAuthenticator()

    def with_ports(self, addresses: Sequence[str]) -> tuple[str, str, str, str]:
        peer, client, status, snapshot = addresses
        return peer, client, status, snapshot

    def close(self) -> None:
        for part in (self.sender, self.receiver, self.clients, self.peers):
            part.close()


class NoAuthenticator:
    """Replaces the authentication of clients. No keys are checked."""

    def counters(self) -> dict[str, Any]:
        return {}

    def close(self) -> None:
        """Does nothing, because there is nothing to close."""


class SimulatedEnvironment:
    """The environment of one process of one node. `on_arrival` wakes the node."""

    def __init__(
        self,
        machine: int,
        networks: Networks,
        disk: Disk,
        process: SimulatedProcess,
        clock: Callable[[], float],
        rng: RandomSource,
        *,
        on_arrival: Callable[[], None],
        on_appending: Callable[[Append], None],
        on_durable: Callable[[Sequence[StorageAppend]], None],
    ) -> None:
        self.rng: RandomSource = rng
        self.clock = self.boottime_clock = clock
        self.files: Files = disk.files
        self.lease_marks: RecordLocksInterface | None = None  # set for the node of a folder
        self._machine = machine
        self._networks = networks
        self._disk = disk
        self._process = process
        self._on_arrival = on_arrival
        self._on_appending = on_appending
        self._on_durable = on_durable

    def stamp(self) -> Stamp:
        """The clock of a simulated machine continues through a power loss, as within one boot.
        Its wall clock is correct."""
        wall_ms = WALL_START_MS + int(self._process.simulation.now * 1000)
        return Stamp(self._machine, int(self.clock() * 1000), wall_ms)

    def make_inbox(self) -> SimulatedInbox:
        return SimulatedInbox(self._on_arrival)

    def make_disk(
        self, raft_log: DurableLog, report: DiskReporter, settings: Settings
    ) -> SimulatedDiskThread:
        return SimulatedDiskThread(
            raft_log,
            report,
            settings,
            self._disk,
            self._process,
            self.clock,
            self._on_appending,
            self._on_durable,
        )

    def bind_sockets(
        self,
        settings: Settings,
        identity: Identity,
        inbox: Inbox,
        board: StatusBoard,
        prepare: Prepare,
        security: NodeSecurity | None,
        user_of_token: UserOfToken,
    ) -> SimulatedSockets:
        ids = (identity.cluster_id, identity.node_id, identity.directory_id, identity.incarnation)
        networks, process, disk = self._networks, self._process, self._disk
        peers = SimulatedPeers(ids, settings.binds.peer, networks.peers)
        clients = SimulatedClients(networks.clients, settings.binds.client)
        peers.on_arrival = clients.on_arrival = self._on_arrival
        peers.is_frozen = lambda: process.is_asleep
        receiver = SimulatedReceiver(
            ids,
            settings.binds.snapshot,
            settings.data_dir / RECEIVED_FOLDER,
            disk,
            networks.snapshots,
            process,
            prepare=prepare,
            on_received=lambda sender, metadata, path: inbox.put(
                SnapshotReceived(sender, metadata, path)
            ),
        )
        sender = SimulatedSender(ids, self._machine, disk, networks.snapshots, process)
        return SimulatedSockets(peers, clients, sender, receiver)

    def make_registrar(
        self,
        cluster_id: int,
        registration: RegistrationRequest,
        addresses: Callable[[], Sequence[str]],
        inbox: Inbox,
        security: NodeSecurity | None,
    ) -> SimulatedRegistrar:
        return SimulatedRegistrar(
            cluster_id,
            registration,
            addresses,
            inbox.put,
            self._networks.clients,
            self._process,
            self._machine,
        )

    def disk_bytes(self, data_dir: Path) -> int:
        return self._disk.space_bytes

    def neighbor_bytes(self) -> int:
        return 0

    def memory_limits(self) -> list[MemoryLimit]:
        return [MemoryLimit(16 << 30, "RAM")]

    def tidy_memory(self) -> None:
        """Does nothing. Many simulated nodes share one Python process, so a node must not change
        its garbage collector."""

    def release_memory(self) -> None:
        """Does nothing, for the same reason."""

    def close(self) -> None:
        """Does nothing, because closing the parts releases everything."""


WORK_S_MAX = 0.2


class SimulatedWork:
    """The background work of one process of one node."""

    def __init__(self, process: SimulatedProcess, rng: random.Random) -> None:
        self._process = process
        self._rng = rng
        self._running: Counter[str] = Counter()
        self._is_closing = False

    def start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        self._running[name] += 1

        def run() -> None:
            result = work()
            self._running[name] -= 1
            done(result)

        self._process.after(self._rng.random() * WORK_S_MAX, run, name)

    def count(self, name: str) -> int:
        return self._running[name]

    def is_closing(self) -> bool:
        return self._is_closing

    def pause(self, seconds: float) -> None:
        """Does nothing, because the work runs in a single event and blocks no other work."""

    def give_way(self) -> None:
        """Does nothing, like `pause`."""

    def close(self) -> None:
        self._is_closing = True
