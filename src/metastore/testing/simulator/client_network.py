"""Connections of clients to nodes. Messages arrive completely and in order until a connection
breaks.

The connections behave like TCP. The cuts of peer_network.py apply here too. Messages over a cut
link are sent again until the link is restored or the connection times out. Clients notice the end
of a node at once unless the link is cut. A paused node keeps its connections.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from metastore.testing.simulator.network import OUTSIDE, Links, NetworkConditions, machine_of
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.client_socket import ClientMessage, Delivery
from metastore.transport.counters import ANYBODY, Counters
from metastore.transport.errors import Malformed
from metastore.transport.protocol.envelope import decode_client_frame, encode_error

AGAIN_S = 0.2  # seconds between two attempts to send over a cut link
GIVE_UP_S = 8.0  # seconds without a successful attempt until the connection breaks
UNREAD_MAX = 10_000  # unread messages of a client, after which its node drops further replies to it


class ClientChannel:
    """The client's end of a connection. `on_change` is called when messages have arrived or the
    connection has broken."""

    def __init__(self, network: "ClientNetwork", endpoint: str, name: bytes, machine: int) -> None:
        self.endpoint = endpoint
        self.is_broken = False
        self.on_change: Callable[[], None] | None = None
        self.name = name  # identifies the client at the node
        self.machine = machine  # the machine on which the client runs
        self.server: SimulatedClients | None = None  # set when the connection is established
        self.unread: deque[list[bytes]] = deque()
        self.arrivals = [0.0, 0.0]  # the latest arrival times, to the node and to the client
        self.under_way: tuple[deque[Callable[[], None]], deque[Callable[[], None]]]
        # The messages in flight in both directions, the next one first.
        self.under_way = (deque(), deque())
        self._network = network

    def send(self, frames: Sequence[bytes]) -> bool:
        """Sends frames to the node. Returns False if the connection is broken."""
        if self.is_broken:
            return False
        self._network.to_node(self, list(frames))
        return True

    def receive(self) -> list[list[bytes]]:
        messages = list(self.unread)
        self.unread.clear()
        return messages

    def close(self) -> None:
        """Closes the connection. The node removes the connection, too."""
        if not self.is_broken:
            self.is_broken = True
            self._network.leave(self)

    def break_off(self) -> None:
        """Breaks the connection from the side of the network and notifies the client."""
        if not self.is_broken:
            self.is_broken = True
            if self.on_change is not None:
                self.on_change()

    def arrive(self, frames: list[bytes]) -> None:
        if not self.is_broken:
            self.unread.append(frames)
            if self.on_change is not None:
                self.on_change()


class SimulatedClients:
    """The client socket of one node process. Implements environment.Clients."""

    def __init__(self, network: "ClientNetwork", address: str) -> None:
        self.address = address
        self.on_arrival: Callable[[], None] = lambda: None
        self.channels: dict[bytes, ClientChannel] = {}
        self._network = network
        self._arrived: deque[tuple[bytes, list[bytes]]] = deque()
        self._dropped = Counters()
        self._counts = {"received": 0, "replied": 0}
        network.listen(self)

    @property
    def pollable(self) -> None:
        """There is no socket: the owner must call drain() at every turn."""

    def arrive(self, name: bytes, frames: list[bytes]) -> None:
        self._arrived.append((name, frames))
        self.on_arrival()

    def drain(self, budget: int) -> list[ClientMessage]:
        messages: list[ClientMessage] = []
        while self._arrived and len(messages) < budget:
            name, frames = self._arrived.popleft()
            for data in frames:
                try:
                    messages.append(ClientMessage(name, decode_client_frame(data)))
                except Malformed as error:
                    self._dropped.count(ANYBODY, "malformed")
                    self.reply(name, [encode_error(error.request_id, error.code, error.reason)])
        self._counts["received"] += len(messages)
        return messages

    @property
    def has_more(self) -> bool:
        return bool(self._arrived)

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        channel = self.channels.get(identity)
        if channel is None or channel.is_broken:
            self._dropped.count(ANYBODY, Delivery.GONE.value)
            return Delivery.GONE
        if len(channel.unread) >= UNREAD_MAX:
            self._dropped.count(ANYBODY, Delivery.SLOW.value)
            return Delivery.SLOW
        self._counts["replied"] += len(frames)
        self._network.to_client(channel, list(frames))
        return Delivery.SENT

    def unsent_bytes(self) -> int:
        return 0  # simulated replies are never large enough to wait

    def counters(self) -> dict[str, Any]:
        return {**self._counts, "dropped": self._dropped.as_dict().get(ANYBODY, {})}

    def close(self) -> None:
        self._network.silence(self)


class ClientNetwork:
    """The connections of all clients. Clients call `connect`. SimulatedClients register themselves
    with `listen`."""

    def __init__(self, simulation: Simulation, conditions: NetworkConditions, links: Links) -> None:
        self._simulation = simulation
        self._conditions = conditions
        self._links = links
        self._chance = simulation.chance("client network")
        self._listening: dict[str, SimulatedClients] = {}
        self._connected_count = 0

    def connect(self, client_name: str, endpoint: str, machine: int = OUTSIDE) -> ClientChannel:
        """Returns a connection that is being established. The connection breaks if no node listens
        at the endpoint."""
        self._connected_count += 1
        name = f"{client_name}/{self._connected_count}".encode()
        channel = ClientChannel(self, endpoint, name, machine)
        delay_s, give_up_s = self._delay_s(), self._simulation.now + GIVE_UP_S
        # No message arrives before the connection is established.
        channel.arrivals[0] = self._simulation.now + delay_s
        self._simulation.after(delay_s, lambda: self._establish(channel, give_up_s), "connection")
        return channel

    def _establish(self, channel: ClientChannel, give_up_s: float) -> None:
        if self._is_cut(channel, machine_of(channel.endpoint)):
            if self._simulation.now >= give_up_s:
                channel.break_off()
            elif not channel.is_broken:
                self._simulation.after(
                    AGAIN_S, lambda: self._establish(channel, give_up_s), "connection again"
                )
            return
        server = self._listening.get(channel.endpoint)
        if server is None:
            channel.break_off()
        elif not channel.is_broken:
            channel.server = server
            server.channels[channel.name] = channel

    def _is_cut(self, channel: ClientChannel, node: int) -> bool:
        links = self._links
        return links.is_cut(channel.machine, node) or links.is_cut(node, channel.machine)

    def to_node(self, channel: ClientChannel, frames: list[bytes]) -> None:
        def deliver() -> None:
            server = channel.server
            if server is not None and not channel.is_broken:
                server.arrive(channel.name, frames)

        self._carry(channel, 0, deliver, "request")

    def to_client(self, channel: ClientChannel, frames: list[bytes]) -> None:
        self._carry(channel, 1, lambda: channel.arrive(frames), "reply")

    def _carry(
        self, channel: ClientChannel, direction: int, deliver: Callable[[], None], label: str
    ) -> None:
        """Calls `deliver` when the message arrives. `direction` is 0 for messages to the node, and
        1 for messages to the client."""
        node, now = machine_of(channel.endpoint), self._simulation.now
        ends = (node, channel.machine) if direction else (channel.machine, node)
        arrival_s = max(now + self._delay_s(), channel.arrivals[direction])
        channel.arrivals[direction] = arrival_s
        give_up_s = now + GIVE_UP_S
        channel.under_way[direction].append(deliver)

        def attempt() -> None:
            if channel.is_broken:
                return
            if not self._links.is_cut(*ends) and channel.server is not None:
                # Always deliver the first message of the queue, so that later messages do not
                # overtake a message that a cut has delayed.
                channel.under_way[direction].popleft()()
            elif self._simulation.now >= give_up_s:
                self._break(channel)
            else:
                # Later messages of this connection arrive after this one.
                next_attempt_s = self._simulation.now + AGAIN_S
                channel.arrivals[direction] = max(channel.arrivals[direction], next_attempt_s)
                self._simulation.after(AGAIN_S, attempt, f"{label} again")

        self._simulation.after(arrival_s - now, attempt, f"{label} of {channel.name.decode()}")

    def _delay_s(self) -> float:
        return self._chance.uniform(self._conditions.delay_s_min, self._conditions.delay_s_max)

    def listen(self, server: SimulatedClients) -> None:
        self._listening[server.address] = server

    def silence(self, server: SimulatedClients) -> None:
        """Removes the socket of a process that has ended. Its machine closes all connections."""
        if self._listening.get(server.address) is server:
            del self._listening[server.address]
        for channel in list(server.channels.values()):
            self._carry_end(channel)
        server.channels.clear()

    def _carry_end(self, channel: ClientChannel) -> None:
        node = machine_of(channel.endpoint)
        delay_s = GIVE_UP_S if self._is_cut(channel, node) else self._delay_s()
        self._simulation.after(delay_s, channel.break_off, "connection ends")

    def leave(self, channel: ClientChannel) -> None:
        server = channel.server
        if server is not None:
            server.channels.pop(channel.name, None)

    def _break(self, channel: ClientChannel) -> None:
        self.leave(channel)
        channel.break_off()
