"""One node of three with its corruption check. The tests play the other two nodes."""

from collections.abc import Sequence
from dataclasses import replace
from queue import Queue
from typing import Any

from msgspec import structs

from metastore.base.decoding import unpack
from metastore.engines.contract import SnapshotMeta
from metastore.engines.snapshots.digests import DIGEST_FORMAT, Digest
from metastore.node.codec import CaughtUp, DigestReport, decode_notice, encode_notice
from metastore.node.consistency.checker import ConsistencyChecker
from metastore.node.raft.model import RaftRole
from metastore.node.requests.request_handler import Quarantine
from metastore.node.settings.schema import Settings
from metastore.node.tests.driven_node import Runtime
from metastore.transport.protocol import envelope

OWN_DIRECTORY = 101


class Log:
    """Records log messages as (level, event)."""

    def __init__(self) -> None:
        self.events: list[tuple[str, str]] = []

    def __getattr__(self, level: str) -> Any:
        return lambda event, **fields: self.events.append((level, event))


class Checked:
    """A node with its consistency checker. The time between two checks is 100 ticks."""

    def __init__(self, node: Runtime, settings: Settings, **changed: Any) -> None:
        self.node = node
        self.log = Log()
        self.reported: list[tuple[int, DigestReport | CaughtUp]] = []  # messages to peers
        self.digests: Queue[Digest] = Queue()
        self.stopping = False
        changed = {"corruption_check_ms": 100 * settings.tick_ms} | changed
        self.checking = node.services.checker = ConsistencyChecker(
            replace(settings, **changed),
            node.core,
            node.store,
            node.members,
            node.replies,
            send=lambda to, payload: self.reported.append((to, decode_notice(payload))),
            report=self.digests.put,
            logger=self.log,
        )
        self.quarantine = node.services.quarantine = Quarantine(
            node.core.id, node.store, OWN_DIRECTORY, node.replies, self.log
        )
        self.register()

    def register(self, **directories: int) -> None:
        """Sets the data directory of every member. The default is 100 plus the node id; `n2=...`
        sets that of node 2.
        """
        members = self.node.members
        records = tuple(
            structs.replace(
                record, directory_id=directories.get(f"n{record.node_id}", 100 + record.node_id)
            )
            for record in members.membership.members
        )
        members.membership = structs.replace(members.membership, members=records)

    def hear(self, *node_ids: int) -> None:
        for node_id in node_ids:
            self.node.members.failure_detector.heard(node_id)

    def tick(self, count: int = 1) -> None:
        """Runs ticks as the loop does, and then applies newly committed entries."""
        for _ in range(count):
            self.checking.on_tick(is_stopping=self.stopping)
            self.settle()

    def settle(self) -> None:
        self.node.settle()
        if self.node.core.role is RaftRole.LEADER and len(self.node.membership.members) > 1:
            self.node.acknowledge()

    def own(self) -> Digest:
        """Processes and returns the digest of the last CHECK."""
        digest = self.digests.get(timeout=30)
        self.checking.on_digest(digest)
        return digest

    def begin(self) -> DigestReport:
        """Begins a comparison with this node's own digest. Returns the report that an agreeing peer
        would send.
        """
        self.tick(100)
        digest = self.own()
        return self.agreeing(digest)

    def agreeing(self, digest: Digest) -> DigestReport:
        own = self.checking._comparison
        assert own is not None
        values = [value for node, _, value in own.rows() if node == self.node.core.id]
        return DigestReport(DIGEST_FORMAT, digest.applied.index, digest.applied.term, values[0])

    def hears(self, sender: int, report: DigestReport | CaughtUp) -> None:
        self.node.sockets.payloads.append((sender, encode_notice(report)))
        self.node.loop.turn()

    @property
    def quarantined(self) -> Sequence[tuple[int, int]]:
        return self.node.store.quarantined

    def rows(self) -> list[tuple[int, str]]:
        """Returns (node, verdict) of each row in the reply to a client."""
        (answer,) = self.node.answers()
        assert isinstance(answer, envelope.Results)
        ((code, *_, rows),) = unpack(answer.results)
        assert code == 0
        return [(row[0], row[1]) for row in rows]


def digest(index: int, term: int, value: bytes = b"d" * 16) -> Digest:
    return Digest(SnapshotMeta(index, term, b""), value)
