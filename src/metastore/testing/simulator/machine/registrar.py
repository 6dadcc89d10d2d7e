"""How a simulated node registers with the cluster, as events.

Replaces node/membership/registration.py, whose thread waits for sockets. The messages and the
interpretation of the replies are the real code (membership/registration_frames.py).
"""

from collections.abc import Callable, Sequence

from metastore.node.membership.registration import (
    NOBODY_ANSWERS,
    Asked,
    Final,
    RefusedForGood,
    Report,
)
from metastore.node.membership.registration_frames import Application
from metastore.node.storage.identity_errors import IdentityRefused, OtherBootstrap
from metastore.testing.simulator.machine.process import SimulatedProcess
from metastore.testing.simulator.networks.client_network import ClientChannel, ClientNetwork
from metastore.transport.errors import Malformed
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ReadLevel

PATIENCE_S = 2.0  # seconds to wait for the reply of one node
PAUSE_S = 0.3  # seconds before the node contacts all addresses again
_HELLO, _JOIN = 1, 2  # request ids


class SimulatedRegistrar:
    """Registers a node with the cluster. Implements environment.Registering."""

    def __init__(
        self,
        cluster_id: int,
        application: Application,
        addresses: Callable[[], Sequence[str]],
        report: Callable[[Report], None],
        network: ClientNetwork,
        process: SimulatedProcess,
        machine: int,
    ) -> None:
        self._cluster_id = cluster_id
        self._application = application
        self._addresses = addresses
        self._report = report
        self._network = network
        self._process = process
        self._machine = machine
        self._request = b""
        self._waiting: list[str] = []
        self._reported_addresses: list[str] = []  # addresses of members that other nodes have sent
        self._channel: ClientChannel | None = None
        self._is_asking = False
        self._attempt = 0
        self._identity_error: IdentityRefused | None = None
        self._reason = NOBODY_ANSWERS  # of the last refusal

    def ask(self, bootstrap: BootstrapId | None = None) -> None:
        self._request = self._application.encode(bootstrap)
        if not self._is_asking:
            self._is_asking = True
            self._process.after(0.0, self._next, "registers")

    def close(self) -> None:
        self._is_asking = False
        self._drop()

    def _next(self) -> None:
        """Contacts the next address. After the last address, pauses and starts again with the first
        one."""
        self._drop()
        if not self._is_asking:
            return
        if not self._waiting:
            addresses = (*self._addresses(), *self._reported_addresses)
            self._waiting = [address for address in dict.fromkeys(addresses) if address]
            if self._attempt or not self._waiting:
                self._end_round()
            if self._attempt:
                self._attempt = 0
                self._process.after(PAUSE_S, self._next, "registers again")
                return
        if not self._waiting:
            self._process.after(PAUSE_S, self._next, "registers again")
            return
        self._attempt += 1
        address, number = self._waiting.pop(0), self._attempt
        channel = self._network.connect(f"node {self._machine}", address, self._machine)
        self._channel = channel
        channel.on_change = lambda: self._process.after(
            0.0, self._read, "hears of its registration"
        )
        hello = envelope.encode_hello(_HELLO, self._cluster_id)
        join = envelope.encode_request_frame(_JOIN, int(ReadLevel.LINEARIZABLE), self._request)
        # The frames are sent after the connection is established, because earlier frames would be
        # lost.

        def send() -> None:
            channel.send([hello, join])

        self._process.after(0.01, send, "registration leaves")

        def give_up() -> None:
            if self._channel is channel and self._attempt == number:
                self._next()

        self._process.after(PATIENCE_S, give_up, "registration takes long")

    def _end_round(self) -> None:
        error, self._identity_error = self._identity_error, None
        self._report(Asked(error, self._reason))

    def _drop(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.on_change = None
            channel.close()

    def _read(self) -> None:
        channel = self._channel
        if channel is None:
            return
        for frames in channel.receive():
            for data in frames:
                if self._is_answered(data):
                    return
        if channel.is_broken:
            self._next()

    def _is_answered(self, data: bytes) -> bool:
        """Returns whether this frame decides the registration, or at least the attempt at this
        address."""
        try:
            frame = envelope.decode_node_frame(data)
        except Malformed:
            return False
        if isinstance(frame, envelope.Welcome):
            # Keep all addresses, because a later reply may contain fewer members than earlier ones.
            addresses = (*self._reported_addresses, *(member.client for member in frame.members))
            self._reported_addresses = list(dict.fromkeys(addresses))
        if not isinstance(frame, envelope.Results | envelope.Error) or frame.request_id != _JOIN:
            return False
        understand = self._application.understand
        answer = frame.message if isinstance(frame, envelope.Error) else understand(frame.results)
        if isinstance(answer, OtherBootstrap):
            self._identity_error = answer
            self._next()
        elif isinstance(answer, str):
            self._reason = answer
            self._next()
        else:
            self._end(RefusedForGood(answer) if isinstance(answer, Exception) else answer)
        return True

    def _end(self, outcome: Final) -> None:
        self._is_asking = False
        self._waiting.clear()
        self._attempt = 0
        self._drop()
        self._report(outcome)
