"""Registers a node again if it has had no leader for a long time.

The node may have been removed, or its data about the leader may be outdated. The answer must come
from the cluster's leader, because the data of a single peer may be outdated, too.
"""

from metastore.engines.contract import Store
from metastore.node.codec import MalformedMessage, decode_messages
from metastore.node.membership.address_book import AddressBook
from metastore.node.raft.messages import AppendEntries, Heartbeat
from metastore.node.raft.node import RaftCore
from metastore.node.runtime.environment import Registering
from metastore.node.runtime.voting_rules import LoneVoter
from metastore.node.storage.identity_errors import LostData, OtherFounding
from metastore.node.storage.recovery import BOOTSTRAP_INDEX
from metastore.transport.peers.contract import PeerCarrier
from metastore.transport.peers.peer_handshake import Refusal

FIRST_REVISION = 1  # of a store without any writes
LEADERLESS_TIMEOUTS = 2  # election timeouts without a leader before a node registers again


class LeaderSearch:
    """The loop calls `on_tick` once per tick of the core."""

    def __init__(
        self,
        core: RaftCore,
        address_book: AddressBook,
        registrar: Registering,
        lone_voter: LoneVoter,
        peers: PeerCarrier,
        store: Store,
        election_timeout_ticks: int,
    ) -> None:
        self._core = core
        self._address_book = address_book
        self._registrar = registrar
        self._lone_voter = lone_voter
        self._peers = peers
        self._store = store
        self._timeout_ticks = election_timeout_ticks
        self._leaderless_ticks = 0
        self._tick = 0

    def on_tick(self) -> None:
        """Raises LostData or OtherFounding if this node must not serve clients."""
        self._tick += 1
        if self._peers.foreign_message is not None:
            self._check_foreign_leader(*self._peers.foreign_message)
        if self._core.last_index == BOOTSTRAP_INDEX:
            self._check_other_founders()
        self._leaderless_ticks = 0 if self._core.hears_leader else self._leaderless_ticks + 1
        if self._leaderless_ticks >= LEADERLESS_TIMEOUTS * self._timeout_ticks:
            self._leaderless_ticks = 0
            self._registrar.ask(self._address_book.founding)
        elif self._tick % self._timeout_ticks == 0:
            self._search_for_another_founding()

    def _check_foreign_leader(self, sender: int, payload: bytes) -> None:
        """Raises OtherFounding if this node leads an empty cluster of its own, but the leader of
        another cluster with the same id sends messages to it.

        The node has probably lost its disk and was started without --join. Clients of the other
        cluster would find it at its old address, and their writes would be lost."""
        is_empty = not self._store.key_count and self._store.revision <= FIRST_REVISION
        if self._lone_voter.is_alone and is_empty and _is_of_leader(payload, sender):
            own = self._core.id
            raise OtherFounding(
                f"this node has just bootstrapped a cluster of its own, but node {sender} leads "
                "another cluster with the same cluster_id, and sends messages to it. If this node "
                f"belongs to that cluster, run `metastore member replace {own}` there, then start "
                "it with an empty data_dir and --join. Otherwise, choose another cluster_id"
            )

    def _check_other_founders(self) -> None:
        """Raises LostData if this node has just founded a cluster that existed before.

        If most nodes lose their disks and start again with the same settings, they could elect a
        leader. The node that still has the data would then have to leave the cluster."""
        for peer, reason in self._peers.refusals.items():
            if reason == Refusal.LOST_DATA:
                own = self._core.id
                raise LostData(
                    f"this node has lost its data: node {peer} has data of this cluster, and knows "
                    f"another data directory of node {own}. If most of the nodes still work, run "
                    f"`metastore member replace {own}` there, then start node {own} with an empty "
                    "data_dir and --join. Otherwise, run `metastore recover` for the data_dir of "
                    f"node {peer} first"
                )

    def _search_for_another_founding(self) -> None:
        """Searches for another cluster of the same name, if this node may have founded its cluster
        by mistake.

        Such a node leads, so it would never register again for lack of a leader. The search
        requires the origin of the founding. Logs of earlier releases do not contain it, so other
        nodes could not refuse this node.
        """
        founding = self._address_book.founding
        if founding is not None and founding.origin and self._lone_voter.may_be_a_mistake:
            self._registrar.search(founding)


def _is_of_leader(payload: bytes, sender: int) -> bool:
    """Returns whether the payload contains a message that only a leader sends."""
    try:
        messages = decode_messages(payload, sender)
    except MalformedMessage:
        return False
    return any(isinstance(message, AppendEntries | Heartbeat) for message in messages)
