"""The parts of a single node around a real core, store and log, for tests. The disk works only on
request.

Only the interfaces to the outside are fake. `Disk.work` does the work of the disk thread, and
messages to peers and clients are stored in lists.
"""

import random
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from queue import Queue

import structlog
from founding import founders

from metastore.engines.files import Files
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.membership.address_book import AddressBook
from metastore.node.membership.manager import MembershipManager
from metastore.node.membership.member_record import Membership
from metastore.node.monitoring.health import Health
from metastore.node.monitoring.status_board import SyncLatencies
from metastore.node.raft.config import RaftConfig
from metastore.node.raft.messages import (
    AppendEntriesReply,
    InstallSnapshot,
    Message,
    RequestPreVoteReply,
    RequestVoteReply,
    StorageAppend,
)
from metastore.node.raft.model import Entry, Role
from metastore.node.raft.node import RaftCore
from metastore.node.requests.hash_requests import Hashed, HashRequests
from metastore.node.requests.pending_proposals import Waiter
from metastore.node.requests.read_requests import ReadRequests
from metastore.node.requests.replies import Replies
from metastore.node.requests.request_handler import RequestHandler
from metastore.node.requests.store_reader import StoreReader
from metastore.node.requests.write_requests import WriteRequests
from metastore.node.runtime.disk import Append, Compact, Durable
from metastore.node.runtime.effects import Effects
from metastore.node.runtime.outbox import Outbox
from metastore.node.settings.schema import Settings
from metastore.node.storage.recovery import Recovered, recover
from metastore.node.storage.snapshots import Received, Saved, Sent, SnapshotManager
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import NodeFrame, ReadLevel

CLIENT = b"client"
ELECTION_TICKS = 10


class Disk:
    """Accepts jobs like the disk thread, but performs them only in `work`."""

    def __init__(self, log: WriteAheadLog) -> None:
        self.log = log
        self.jobs: list[Append | Compact] = []

    @property
    def outstanding(self) -> int:
        return sum(isinstance(job, Append) for job in self.jobs)

    def submit(self, job: Append | Compact) -> None:
        self.jobs.append(job)

    def work(self, count: int = 1 << 30) -> Durable:
        """Makes the oldest jobs durable."""
        done: list[StorageAppend] = []
        jobs, self.jobs = self.jobs[:count], self.jobs[count:]
        for job in jobs:
            if isinstance(job, Append):
                state = job.message.hard_state
                hard = None
                if state:
                    commit_index = max(state.commit_index, job.committed_once)
                    hard = (state.term, state.voted_for, commit_index)
                self.log.append(job.message.entries, hard, job.snapshot)
                done.append(job.message)
            else:
                self.log.compact(job.snapshot)
        self.log.sync()
        return Durable(done)


def _make_core(node_id: int, found: Recovered) -> RaftCore:
    return RaftCore(
        RaftConfig(
            id=node_id,
            election_timeout_ticks=ELECTION_TICKS,
            heartbeat_ticks=1,
            storage=found.mirror,
            random=random.Random(1),
            applied=found.last_applied,
            async_storage_writes=True,
            disable_proposal_forwarding=True,
        )
    )


class Ticks:
    """The ticks of the node, which the test counts. `is_late` means that another tick is due."""

    def __init__(self) -> None:
        self.count = 0
        self.is_late = False

    def is_current(self) -> bool:
        return not self.is_late


class Checker:
    """Records the clients that requested a comparison of the replicas."""

    def __init__(self) -> None:
        self.waiters: list[Waiter] = []
        self.request = self.waiters.append


class Runtime:
    """One node of `voters`, or one that joins if `voters` is None. `turn` does the work of the loop
    between input and output.
    """

    def __init__(
        self,
        settings: Settings,
        folder: Path,
        voters: Sequence[int] | None = (1,),
        *,
        entries_max: int = 1000,
        is_witness: bool = False,
    ) -> None:
        self.store = MemoryStore(folder / "snapshots", node_id=1)
        self.log = WriteAheadLog(folder / "wal")
        found = recover(self.log, self.store, None if voters is None else founders(voters))
        self.mirror, self.committed_once = found.mirror, found.committed_once
        self.core, self.disk = _make_core(settings.node_id, found), Disk(self.log)
        self.reports: Queue[Saved | Sent | Received] = Queue()
        limits = replace(
            settings,
            snapshot_entries=entries_max,
            snapshot_bytes=1 << 30,
            snapshot_trailing_entries=10,
        )
        self.snapshots = SnapshotManager(limits, self.store, self.mirror, self.reports.put, Files())
        self.outbox, self.replies = Outbox(), Replies(self.core, lambda: self.now_s)
        self.snapshots_asked: list[InstallSnapshot] = []
        self.hashed: Queue[Hashed] = Queue()
        self.now_s, self.unsent_bytes = 0.0, 0
        self.ticks, self.checker = Ticks(), Checker()
        self.address_book = AddressBook(settings.node_id, found.membership, (), {})
        self.members = MembershipManager(
            self.core,
            settings.cluster_id,
            found.membership,
            self.replies,
            self,
            election_timeout_ticks=ELECTION_TICKS,
        )
        self._make_requests()
        self.health = Health(
            self.core,
            self.members,
            self.store,
            SyncLatencies(lambda: self.now_s),
            settings,
            lambda: self.now_s,
            structlog.get_logger(),
        )
        self.happened: list[str] = []  # "applied" and "installed", in order
        self.is_witness = is_witness
        self.effects = Effects(
            self.core,
            self.store,
            found,
            self.disk,
            self.outbox,
            self.snapshots,
            self,
            lambda: self.now_s,
        )

    def _make_requests(self) -> None:
        reader = StoreReader(
            self.store, self.replies, lambda: self.unsent_bytes, lambda: self.now_s
        )
        hashes = HashRequests(self.store, self.hashed.put)
        self.reads = ReadRequests(
            self.core, reader, hashes, self.members, self.ticks, self.replies, b"1"
        )
        self.writes = WriteRequests(self.core, self.store, self.disk, self.members, self.replies)
        self.requests = RequestHandler(
            self.core,
            self.reads,
            self.writes,
            self.members,
            self.address_book,
            self.checker,
            self.replies,
        )

    @property
    def membership(self) -> Membership:
        return self.members.membership

    # What the node does for the effects and the members

    def on_configuration(self, entry: Entry) -> bytes:
        return self.members.on_entry(entry)

    def on_applied(self) -> None:
        self.happened.append("applied")

    def on_installed(self, configuration: bytes) -> None:
        self.members.on_installed(configuration)
        self.happened.append("installed")

    def on_read_index(self, context: bytes, read_index: int) -> None:
        pass

    def send_messages(self) -> None:
        """Keeps the messages in the outbox, where `sent` finds them."""
        self.happened.append("sent")

    def send_snapshot(self, message: InstallSnapshot) -> None:
        self.snapshots_asked.append(message)

    def follow(self, membership: Membership) -> None:
        self.address_book.membership = membership

    def on_join(self, node_id: int, directory_id: int, peer: str) -> None:
        pass

    def turn(self) -> None:
        self.requests.flush()
        self.effects.carry_out()
        self.reads.serve()

    def work(self, count: int = 1 << 30) -> None:
        """Completes the oldest jobs of the disk, reports them, and runs a turn."""
        self.effects.on_durable(self.disk.work(count))
        self.turn()

    def settle(self) -> None:
        """Runs until neither the core nor the disk has any work left."""
        self.turn()
        while self.disk.jobs:
            self.work()

    def lead(self) -> None:
        """Makes this node the leader, with the vote of node 2 if there are peers. Everything is
        durable afterwards.
        """
        self.core.campaign()
        self.settle()
        if self.core.role is Role.PRE_CANDIDATE:
            self.step(RequestPreVoteReply(sender=2, to=1, term=self.core.term + 1))
            self.settle()
            self.step(RequestVoteReply(sender=2, to=1, term=self.core.term))
            self.settle()
        if self.core.role is not Role.LEADER:
            raise AssertionError(f"this node is a {self.core.role.value}")
        self.sent()

    def acknowledge(self) -> None:
        """Lets node 2 acknowledge all entries, which commits them."""
        last, term = self.core.last_index, self.core.term
        self.step(AppendEntriesReply(sender=2, to=1, term=term, index=last))
        self.settle()
        self.sent()

    def step(self, *messages: Message) -> None:
        for message in messages:
            self.core.step(message)
        self.turn()

    def sent(self) -> list[Message]:
        """Returns the messages to peers since the last call."""
        messages = [m for group in self.outbox.by_peer.values() for m in group]
        self.outbox.by_peer.clear()
        self.outbox.is_awaited = False
        return messages

    def answers(self) -> list[NodeFrame]:
        """Returns the frames to clients since the last call."""
        frames: list[bytes] = []
        self.replies.flush(lambda identity, group: frames.extend(group))
        return [envelope.decode_node_frame(frame) for frame in frames]


def put(number: int) -> bytes:
    return schema.encode_request([schema.put(b"k%d" % number, b"v")])


def get(key: bytes = b"k1") -> bytes:
    return schema.encode_request([schema.range_(key)])


def ask(
    node: Runtime, request_id: int, request: bytes, level: int = ReadLevel.LINEARIZABLE
) -> None:
    node.requests.request(CLIENT, envelope.Request(request_id, level, request))


def errors(node: Runtime) -> list[envelope.Error]:
    found = []
    for answer in node.answers():
        assert isinstance(answer, envelope.Error), answer
        found.append(answer)
    return found


def results(node: Runtime) -> list[int]:
    """Returns the request ids in the order of their replies. No reply may be an error."""
    found = []
    for answer in node.answers():
        assert isinstance(answer, envelope.Results), answer
        found.append(answer.request_id)
    return found
