"""Messages between nodes over ZeroMQ: one listening ROUTER, one connecting DEALER per peer.

A message has two frames, a header and a payload; this module does not decode payloads. Only the
loop thread uses this module, and no call blocks. If a message is dropped, `send` returns False and
the reason is counted. The caller supplies the members and their addresses with `set_members`.
"""

import logging
import math
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

import zmq

from metastore.transport import limits
from metastore.transport.addresses import parse_connect_address
from metastore.transport.counters import ANYBODY, Counters
from metastore.transport.encryption.curve_keys import PEER_DOMAIN
from metastore.transport.encryption.secret import Secret, curves_of
from metastore.transport.peers.peer_connection import PING, PeerConnection, PeerEndpoint
from metastore.transport.peers.peer_header import (
    ACCEPTED,
    BootstrapId,
    Header,
    PeerRefusal,
    PeerVerifier,
    encode_header,
    sender_of,
)
from metastore.transport.poller import PolledSocket
from metastore.transport.sockets import (
    NOBLOCK,
    Context,
    MonitorHook,
    change_server_key,
    close_router,
    open_router,
    receive,
)

UNKNOWN_PEER = "unknown peer"
# Seconds. A running process asks every second whether its peers accept it (peer_connection.py). The
# last messages of a process that has exited arrive within a moment.
DUPLICATE_S_MIN = 2.0
DUPLICATE_GAP_S_MAX = 5.0
# A node refuses a new or replaced member until it has applied that member's entry, which it may
# have to do again after a restart. Such refusals are reported only if they last longer.
MEMBER_LIST_GRACE_S = 5.0
_BY_MEMBER_LIST = (PeerRefusal.UNKNOWN_NODE, PeerRefusal.LOST_DATA, PeerRefusal.WRONG_DIRECTORY)
_ADVICE = {
    PeerRefusal.OTHER_BOOTSTRAP: (
        "; the two nodes belong to different bootstraps of this cluster. Decide whose data to "
        "keep, and start the other node with a new data_dir"
    ),
    PeerRefusal.OLD_INCARNATION: (
        "; another process is using this node id, or has used it. If an older process of the node "
        "is still running, stop it. If the data_dir was restored from an older copy, it may be "
        "missing votes and acknowledged writes: start the node with a new data_dir"
    ),
}

# Log texts for refusals whose own text is too short to understand.
_EXPLAINED = {
    PeerRefusal.FOREIGN_CLUSTER: "it belongs to another cluster",
    PeerRefusal.UNKNOWN_NODE: "its id is not in the member list of this node",
    PeerRefusal.WRONG_DIRECTORY: "its member list has another data directory for this node",
}

_log = logging.getLogger("metastore.transport.peers.peer_transport")


class PeerTransport:
    """Implements contract.PeerTransportInterface with ZeroMQ sockets.

    Starts without peers; `set_members` adds them. With `secrets`, all connections are encrypted
    (see `set_secrets`), and the ZAP handler must admit only nodes. The constructor raises
    ListenFailed if the transport cannot listen on `bind`. `clock` returns seconds.
    """

    def __init__(
        self,
        cluster_id: int,
        node_id: int,
        directory_id: int,
        incarnation: int,
        bind: str,
        context: Context,
        *,
        secrets: Sequence[Secret] = (),
        monitor_hook: MonitorHook = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._context = context
        self._node_id = node_id
        self._header = Header(cluster_id, node_id, directory_id, incarnation)
        # Unknown nodes get verdicts, too. With the directory id, they could pose as this node.
        self._answer_header = encode_header(self._header._replace(directory_id=0))
        self._verifier = PeerVerifier(cluster_id, node_id, directory_id, {})
        self._secrets = secrets
        self._clock = clock
        self._addresses: dict[int, tuple[str, ...]] = {}
        self._links: dict[int, PeerConnection] = {}
        self.closed: set[int] = set()
        self.opened: set[int] = set()
        self.monitors: frozenset[int] = frozenset()
        self._dropped = Counters()
        self._refused = Counters()
        self._sent: dict[int, int] = {}
        self._received: dict[int, int] = {}
        self._logged: set[tuple[int, PeerRefusal]] = set()
        # {peer: the last logged reason why that peer refuses this node}
        self._refused_by: dict[int, PeerRefusal] = {}
        # {peer: when the peer last asked whether this node accepts it}
        self._asked: dict[int, float] = {}
        # {peer: first and last time at which an older process with this node id was refused}
        self._outdated: dict[int, tuple[float, float]] = {}
        self.foreign_message: tuple[int, bytes] | None = None
        self._must_update_links = False  # True if opening a socket failed, so `tick` must retry
        self._has_lacked_sockets = False
        # When a member list first caused a refusal after the last `set_members`.
        self._unknown_since = math.inf
        self._router, self.address = open_router(
            context,
            bind,
            frame_bytes_max=limits.PEER_PAYLOAD_BYTES_MAX,
            send_max=limits.VERDICT_QUEUE_MAX,
            receive_max=limits.PEER_RECEIVE_QUEUE_MAX,
            curve=secrets[0].as_server(PEER_DOMAIN) if secrets else None,
            monitor_hook=monitor_hook,
            takes_over=True,  # a peer may reconnect with the routing id of its dead connection
        )
        # The loop waits on this socket, but only `drain` receives from it.
        self.pollable = PolledSocket(self._router)

    # Sending

    def send(self, node_id: int, payload: bytes) -> bool:
        """Sends `payload` (1 to PEER_PAYLOAD_BYTES_MAX bytes) to a node, without waiting.

        Returns False if the message was dropped and counted. True does not guarantee delivery.
        """
        link = self._links.get(node_id)
        if link is None:
            self._dropped.count(ANYBODY, UNKNOWN_PEER)
            return False
        # The receiver would close the connection, and all messages queued behind would be lost.
        if len(payload) > limits.PEER_PAYLOAD_BYTES_MAX:
            self._dropped.count(node_id, PeerRefusal.OVERSIZED.value)
            return False
        reason = link.send(payload)
        if reason:
            self._dropped.count(node_id, reason)
            return False
        self._sent[node_id] += 1
        return True

    # Receiving

    def drain(self, budget: int) -> list[tuple[int, bytes]]:
        """Returns the messages that have arrived, as (node id of the sender, payload).

        Stops after `budget` messages, after PEER_DRAIN_BYTES_MAX bytes, or when the socket is
        empty. Refused messages count against `budget`, so that a flood of them cannot block the
        loop.
        """
        arrived: list[tuple[int, bytes]] = []
        accepted = self._verifier.accepted
        bytes_left = limits.PEER_DRAIN_BYTES_MAX
        # `range` is first, because zip would otherwise lose the message after the last one.
        for _, parts in zip(range(budget), self.pollable.receive_all(receive), strict=False):
            sender = accepted.get(parts[1]) if len(parts) == 3 else None
            if sender is None:
                sender = self._admit_or_none(parts)
                if sender is None:
                    continue
            if parts[2] == PING:
                self._asked[sender] = self._clock()
                self._send_verdict(parts[0], ACCEPTED)
                continue
            self._received[sender] = self._received.get(sender, 0) + 1
            arrived.append((sender, parts[2]))
            bytes_left -= len(parts[2])
            if bytes_left <= 0:
                break
        return arrived

    def _admit_or_none(self, parts: list[bytes]) -> int | None:
        """Handles a header that is not the newest one of a known peer (the slow path).
        Returns the node id of the sender, or None if the message was refused."""
        if len(parts) != 3:
            self._refused.count(ANYBODY, PeerRefusal.MALFORMED.value)
            return None
        identity, header, payload = parts
        verdict = self._verifier.verify(header)
        if verdict is PeerRefusal.OTHER_BOOTSTRAP and payload != PING:
            self.foreign_message = (sender_of(header), payload)
        if isinstance(verdict, PeerRefusal):
            self._refuse(identity, header, verdict)
            return None
        self._logged.difference_update([(verdict, refusal) for refusal in PeerRefusal])
        self._update_headers()  # a node without a log may have adopted the sender's bootstrap
        if self._verifier.was_refused(header):
            self._send_verdict(identity, ACCEPTED)
        return verdict

    def _refuse(self, identity: bytes, header: bytes, refusal: PeerRefusal) -> None:
        sender = self._verifier.counted_as(header)
        if refusal is PeerRefusal.OLD_INCARNATION:
            now = self._clock()
            first, last = self._outdated.get(sender, (now, now))
            self._outdated[sender] = (first if now - last <= DUPLICATE_GAP_S_MAX else now, now)
        named = sender_of(header) if refusal in _BY_MEMBER_LIST else sender
        self._count_refused(sender, refusal, f"node {named}" if named else "an unknown node")
        if refusal is not PeerRefusal.MALFORMED:
            self._verifier.note_refused(header)
            self._send_verdict(identity, refusal.encode())

    def _count_refused(self, sender: int, refusal: PeerRefusal, sender_name: str) -> None:
        """Counts a refusal. Logs only the first one of each sender and reason, so that a flood of
        refused messages cannot fill the log."""
        self._refused.count(sender, refusal.value)
        if refusal in _BY_MEMBER_LIST:
            self._unknown_since = min(self._unknown_since, self._clock())
            if self._clock() - self._unknown_since < MEMBER_LIST_GRACE_S:
                return
        if (sender, refusal) not in self._logged:
            self._logged.add((sender, refusal))
            advice = _ADVICE.get(refusal, "")
            reason = _EXPLAINED.get(refusal, refusal.value)
            _log.warning("refused a message from %s: %s%s", sender_name, reason, advice)

    def _send_verdict(self, identity: bytes, verdict: bytes) -> None:
        try:
            self._router.send_multipart((identity, self._answer_header, verdict), NOBLOCK)
        except zmq.ZMQError:
            # The sender has disconnected or does not read. A later message is answered again.
            self._dropped.count(ANYBODY, "verdict")

    # Members

    def address_in_use(self, node_id: int) -> str:
        link = self._links.get(node_id)
        return "" if link is None else link.address

    def link_identity(self, node_id: int) -> bytes:
        return self._verifier.link_identity(self._header, node_id)

    def take_restarted(self) -> set[int]:
        if not self._verifier.restarted:
            return set()
        restarted, self._verifier.restarted = self._verifier.restarted, set()
        return restarted

    def set_members(
        self,
        addresses: Mapping[int, Sequence[str]],
        directories: Mapping[int, int],
        removed: Collection[int],
    ) -> None:
        """Replaces the members of the cluster and their addresses.

        `addresses` is {node id: possible addresses, the likeliest first}. `directories` and
        `removed` are the arguments of PeerVerifier.set_members. A connection stays open if its
        address is still listed for the peer. Raises BadAddress if an address is malformed; then
        nothing changes.
        """
        for peer_addresses in addresses.values():
            for address in peer_addresses:
                parse_connect_address(address)
        self._verifier.set_members(directories, removed)
        self._update_headers()
        self._unknown_since = math.inf
        self._addresses = {
            peer: tuple(dict.fromkeys(peer_addresses))
            for peer, peer_addresses in addresses.items()
            if peer != self._node_id
        }
        self._update_links()

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        """Sets the bootstrap of the cluster that this node's log comes from. None means that the
        node has no log yet (see PeerVerifier.set_bootstrap). Later messages name the bootstrap."""
        self._verifier.set_bootstrap(bootstrap)
        self._update_headers()

    def _update_headers(self) -> None:
        for peer, link in self._links.items():
            link.set_header(self._verifier.header_to(self._header, peer))

    def set_secrets(self, secrets: Sequence[Secret]) -> None:
        """Listens with the first secret, and dials with each. If the first one has changed, all
        connections of the previous one are closed. Raises ListenFailed."""
        if secrets[0] != self._secrets[0]:
            self.pollable.was_used = True
            change_server_key(self._router, secrets[0].server)
        self._secrets = secrets
        self._update_links()

    def has_peer_with(self, secret: Secret) -> bool:
        """Returns whether a connected peer listens with this secret."""
        return any(link.is_connected_with(secret.client) for link in self._links.values())

    def tick(self) -> None:
        """Tries the next address of each peer that does not answer at the current one. Logs
        refusals that an operator must resolve. The loop calls this once per tick."""
        now = self._clock()
        if self._must_update_links:
            self._update_links()
        for peer, link in self._links.items():
            try:
                # Without a bootstrap in its header, this node would look like a foreign node.
                link.tick(now, self._verifier.knows_bootstrap)
            except zmq.ZMQError as error:
                self._log_lack_of_sockets(error)
            if link.refusal in _ADVICE and self._refused_by.get(peer) is not link.refusal:
                self._refused_by[peer] = link.refusal
                advice = _ADVICE[link.refusal]
                _log.warning("node %s refuses this node: %s%s", peer, link.refusal, advice)
        self._update_monitors()

    def _update_monitors(self) -> None:
        monitors = frozenset([link.monitor_descriptor for link in self._links.values()])
        if monitors != self.monitors:
            self.monitors = monitors

    def check_connections(self) -> None:
        for link in self._links.values():
            link.check_state()

    def _update_links(self) -> None:
        """Opens, moves and closes links, so that they fit the members. If the process has no free
        descriptors for a link, the next tick tries again."""
        self._must_update_links = False
        curves = curves_of(self._secrets) or (None,)
        endpoints_by_peer = {
            peer: [PeerEndpoint(address, curve) for address in addresses for curve in curves]
            for peer, addresses in self._addresses.items()
        }
        for peer in [peer for peer in self._links if not endpoints_by_peer.get(peer)]:
            self._links.pop(peer).close()
        for peer, endpoints in endpoints_by_peer.items():
            if endpoints:
                try:
                    self._update_link(peer, endpoints)
                except zmq.ZMQError as error:
                    self._must_update_links = True
                    self._log_lack_of_sockets(error)
        self._update_monitors()

    def _update_link(self, peer: int, endpoints: Sequence[PeerEndpoint]) -> None:
        now = self._clock()
        if peer in self._links:
            self._links[peer].set_endpoints(endpoints, now)
            return
        self._links[peer] = PeerConnection(
            self._context,
            self._verifier.header_to(self._header, peer),
            endpoints,
            now,
            partial(self.closed.add, peer),
            partial(self.opened.add, peer),
        )
        self._sent.setdefault(peer, 0)

    def _log_lack_of_sockets(self, error: zmq.ZMQError) -> None:
        if not self._has_lacked_sockets:
            self._has_lacked_sockets = True
            _log.warning(
                "cannot open a connection to another node: %s; retrying. Raise this node's open "
                "file limit (ulimit -n)",
                error.strerror,
            )

    # Status

    @property
    def refusals(self) -> dict[int, str]:
        """Returns {node id: why this peer refuses this node} for the current connections. A refusal
        that an old member list can explain is included only after MEMBER_LIST_GRACE_S."""
        self.check_connections()
        lasting = self._clock() - MEMBER_LIST_GRACE_S
        return {
            peer: str(link.refusal)
            for peer, link in self._links.items()
            if link.refusal
            and (link.refusal not in _BY_MEMBER_LIST or link.refused_since <= lasting)
        }

    @property
    def duplicates(self) -> list[int]:
        oldest = self._clock() - DUPLICATE_GAP_S_MAX
        return [
            node_id
            for node_id, (first, last) in sorted(self._outdated.items())
            if last - first >= DUPLICATE_S_MIN
            and min(last, self._asked.get(node_id, -math.inf)) >= oldest
        ]

    def counters(self) -> dict[str, Any]:
        """Returns a copy of the counters: {"sent" | "received": {peer: messages},
        "dropped" | "refused": {peer: {reason: count}}, "connected": [peer, ...]}.
        Peer 0 stands for all unknown senders."""
        self.check_connections()
        return {
            "sent": dict(self._sent),
            "received": dict(self._received),
            "dropped": self._dropped.as_dict(),
            "refused": self._refused.as_dict(),
            "connected": [peer for peer, link in self._links.items() if link.is_connected],
        }

    def close(self) -> None:
        """Closes all sockets without waiting. Unsent messages are lost."""
        for link in self._links.values():
            link.close()
        self._links.clear()
        close_router(self._router)
