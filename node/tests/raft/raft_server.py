"""One core with a disk and a state machine, for tests. Contains no tests.

    server = Server(1, log=(1, 1, 2))       # voters 1 to 3; three entries with these terms
    server.step(message); sent = server.read()

The server does the work of a node's loop: it writes, syncs when necessary, sends and applies. Its
state is stored only in snapshots, so a restart applies all entries after the last snapshot again.
With `slow_storage=True`, the storage works only when the test calls `write` or `apply`.
The core's invariants are checked after each event.
"""

import copy
import json
import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any, Protocol

from integration.support.raft_invariants import check_invariants
from metastore.node.raft.changes import ChangeRefused
from metastore.node.raft.config import RaftConfig
from metastore.node.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    RequestPreVote,
    RequestPreVoteReply,
    RequestVote,
    RequestVoteReply,
    StorageAppend,
    StorageApply,
)
from metastore.node.raft.model import (
    NO_LIMIT,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
    PeerNotFound,
    RaftRole,
    ReadState,
    Snapshot,
)
from metastore.node.raft.node import RaftCore
from metastore.node.raft.ready import Ready
from metastore.node.raft.storage import MemoryStorage
from metastore.node.tests.raft.log_builder import create_snapshot

ELECTION_TIMEOUT_TICKS = 10
TRAILING_ENTRIES = 3  # kept before the snapshot's index
STATE_PREFIX = b"state "  # distinguishes a saved state from the data that a test made up


class Stage(Enum):
    """The points at which a server can be killed while it processes a Ready."""

    WRITTEN = "written, not synced"
    SYNCED = "synced, no promise sent"
    SENT = "sent, not applied"


class Died(Exception):
    """The server was killed. Messages that it had already sent are still delivered."""


class Watcher(Protocol):
    """Receives notifications of what a server writes and applies."""

    def wrote(self, server: Server, entries: tuple[Entry, ...]) -> None: ...

    def applied(self, server: Server, entry: Entry) -> None: ...


class Disk:
    """The written data, and the part of it that would survive a power failure."""

    def __init__(self) -> None:
        self.written = MemoryStorage()
        self.durable = MemoryStorage()
        self._unsynced: list[Callable[[MemoryStorage], object]] = []

    def write(self, action: Callable[[MemoryStorage], object]) -> None:
        action(self.written)
        self._unsynced.append(action)

    def sync(self) -> None:
        for action in self._unsynced:
            action(self.durable)
        self._unsynced.clear()

    def lose_power(self) -> None:
        """Discards all data that was not synced."""
        self._unsynced.clear()
        self.written = copy.copy(self.durable)
        self.written._entries = list(self.durable._entries)


class Server:
    """A core, its disk and its state machine, whose `values` are the applied data as text."""

    async_storage_writes = True  # the default; the fixture `storage_mode` tries both values

    def __init__(
        self,
        node_id: int = 1,
        *,
        voters: Sequence[int] = (1, 2, 3),
        learners: Sequence[int] = (),
        log: Iterable[int | Entry] = (),
        hard_state: HardState | None = None,
        snapshot: Snapshot | None = None,
        slow_storage: bool = False,
        **settings: Any,
    ) -> None:
        """Creates and starts the server. `settings` are those of RaftConfig.

        `log` contains the entries, or only their terms, from index 1 or the snapshot on. Without a
        hard state, the term is that of the last entry. A snapshot contains its own configuration.
        """
        self.id = node_id
        self.disk = disk = Disk()
        if snapshot is not None:
            disk.write(lambda storage: storage.apply_snapshot(snapshot))
        else:
            state = ConfigurationState(voters=tuple(voters), learners=tuple(learners))
            disk.write(lambda storage: storage.set_configuration(state))
        first = self.storage.last_index() + 1
        entries = [
            one if isinstance(one, Entry) else Entry(one, i) for i, one in enumerate(log, first)
        ]
        if hard_state is None and entries:
            hard_state = HardState(term=entries[-1].term, commit_index=first - 1)
        self._store(entries, hard_state)
        disk.sync()
        self.settings = settings
        self.slow_storage = slow_storage
        self.watcher: Watcher | None = None
        self.starts = self.term_seen = 0
        self.start()

    def start(self) -> None:
        """Starts or restarts the server with the data on its disk."""
        self.starts += 1
        self.is_running, self.is_paused = True, False
        self.dies_at: Stage | None = None
        self.applied: list[Entry] = []
        self.read_states: list[ReadState] = []
        self.appends: deque[StorageAppend] = deque()
        self.applies: deque[StorageApply] = deque()
        self.commit_seen = 0
        self._held: HardState | None = None  # a commit index that is not written yet
        self._load(self.storage.snapshot())
        config: dict[str, Any] = {
            "election_timeout_ticks": ELECTION_TIMEOUT_TICKS,
            "heartbeat_ticks": 1,
            "random": random.Random(self.id * 1000 + self.starts),
            "pre_vote": False,
            "check_quorum": False,
            "step_down_on_removal": False,
            "disable_proposal_forwarding": False,
            "async_storage_writes": self.slow_storage or self.async_storage_writes,
            "applied": self.applied_index,
            **self.settings,
        }
        self.core = RaftCore(RaftConfig(id=self.id, storage=self.storage, **config))

    def stop(self, *, power: bool) -> None:
        """Stops the server like kill -9, or with `power` like a power failure."""
        self.is_running = False
        if power:
            self.disk.lose_power()

    # Input

    def step(self, *messages: Message) -> None:
        for message in messages:
            self.core.step(message)
            check_invariants(self.core.raft)

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.core.tick()
            check_invariants(self.core.raft)

    def elect(self) -> list[Message]:
        """Starts an election in which all other nodes grant their votes. Returns the messages of
        the new leader.
        """
        self.core.campaign()
        while requests := [m for m in self.read() if isinstance(m, RequestVote | RequestPreVote)]:
            self.step(*(grant(request) for request in requests))
            if self.core.role is RaftRole.LEADER:
                break
        return self.read()

    def lead(self) -> None:
        """Like `elect`. All nodes also acknowledge the empty entry of the new term, which is then
        committed.
        """
        self.step(*(accept(m) for m in self.elect() if isinstance(m, AppendEntries)))
        self.read()

    # The work that the core requests

    def read(self) -> list[Message]:
        """Completes all local work, or queues it if the storage is slow. Returns the
        messages to other nodes.
        """
        sent: list[Message] = []
        while self.is_running and self.core.has_ready():
            ready = self.core.ready()
            sent += self._queue(ready) if self.slow_storage else self.complete(ready)
        return sent

    def complete(self, ready: Ready) -> list[Message]:
        """Processes one Ready. Returns the messages that the server sent before it finished or was
        killed."""
        sent: list[Message] = []
        with suppress(Died):
            if self.core.config.async_storage_writes:
                self._complete_async(ready, sent)
            else:
                self._complete_sync(ready, sent)
            check_invariants(self.core.raft)
        return sent

    def _complete_sync(self, ready: Ready, sent: list[Message]) -> None:
        self._persist(ready, ready.must_sync)
        sent += ready.messages
        self._maybe_die(Stage.SENT)
        if ready.snapshot is not None:
            self._install(ready.snapshot)
        self.read_states += ready.read_states
        for entry in ready.committed:
            self._apply(entry)
        self.core.advance()

    def _complete_async(self, ready: Ready, sent: list[Message]) -> None:
        """Like a node, sends the messages before the write. Only requests for votes wait for it."""
        messages = self._queue(ready)
        sent += [message for message in messages if type(message) is not RequestVote]
        append = self.appends.popleft() if self.appends else StorageAppend()
        self._persist(append, ready.must_sync)
        sent += [message for message in messages if type(message) is RequestVote]
        sent += [reply for reply in append.responses if reply.to != self.id]
        self._maybe_die(Stage.SENT)
        if append.snapshot is not None:
            self._install(append.snapshot)
        self.read_states += ready.read_states
        for reply in append.responses:
            if reply.to == self.id:
                with suppress(PeerNotFound):  # this server was removed meanwhile
                    self.core.step(reply)
        self.apply()

    def _persist(self, work: Ready | StorageAppend, must_sync: bool) -> None:
        """Writes and syncs. A commit index that changed alone is written with the next entries."""
        state = work.hard_state or self._held
        is_alone = not (must_sync or work.snapshot)
        self._held = state if is_alone else None
        if not is_alone:
            self._write(work, state)
        self._maybe_die(Stage.WRITTEN)
        if not is_alone:
            self._sync()
        self._maybe_die(Stage.SYNCED)

    def _write(self, work: Ready | StorageAppend, state: HardState | None) -> None:
        if (snapshot := work.snapshot) is not None:
            self.disk.write(lambda storage: storage.apply_snapshot(snapshot))
        if self.watcher is not None:
            self.watcher.wrote(self, work.entries)
        self._store(work.entries, state)

    def _store(self, entries: Sequence[Entry], state: HardState | None) -> None:
        self.disk.write(lambda storage: storage.append(entries))
        if state is not None:
            self.disk.write(lambda storage: storage.set_hard_state(state))

    def _sync(self) -> None:
        self.disk.sync()

    def _maybe_die(self, stage: Stage) -> None:
        if self.dies_at is stage:
            self.is_running = False
            raise Died

    # Slow storage

    def _queue(self, ready: Ready) -> list[Message]:
        """Queues the storage work of a Ready. Returns the messages that may be sent now."""
        sent: list[Message] = []
        for message in ready.messages:
            if isinstance(message, StorageAppend):
                self.appends.append(message)
            elif isinstance(message, StorageApply):
                self.applies.append(message)
            else:
                sent.append(message)
        return sent

    def write(self, count: int = NO_LIMIT) -> list[Message]:
        """Writes the `count` oldest appends, and then delivers all their replies at once. Returns
        the replies to other nodes."""
        replies: list[Message] = []
        for _ in range(min(count, len(self.appends))):
            append = self.appends.popleft()
            self._store(append.entries, append.hard_state)
            replies += append.responses
        self._sync()
        self.step(*(reply for reply in replies if reply.to == self.id))
        return [reply for reply in replies if reply.to != self.id]

    def apply(self, count: int = NO_LIMIT) -> None:
        """Applies the `count` oldest batches."""
        for _ in range(min(count, len(self.applies))):
            batch = self.applies.popleft()
            for entry in batch.entries:
                self._apply(entry)
            self.step(*batch.responses)

    def settle(self) -> list[Message]:
        """Completes all queued work and the work that follows from it."""
        sent = self.read()
        while self.appends or self.applies:
            sent += self.write()
            self.apply()
            sent += self.read()
        return sent

    # The state machine

    def _install(self, snapshot: Snapshot) -> None:
        """Replaces the state with a snapshot from the leader."""
        self._load(snapshot)

    def _load(self, snapshot: Snapshot) -> None:
        _, _, state = snapshot.data.partition(STATE_PREFIX)
        self.applied_index = snapshot.index
        self.values: list[str] = json.loads(state) if state else []

    def _apply(self, entry: Entry) -> None:
        self.applied.append(entry)
        self.applied_index = entry.index
        if entry.type is not EntryType.NORMAL:
            self._apply_change(entry)
        elif entry.data:
            self.values.append(entry.data.decode("latin-1"))
        if self.watcher is not None:
            self.watcher.applied(self, entry)

    def _apply_change(self, entry: Entry) -> None:
        change = ConfigurationChange.decode(entry.data)
        try:
            self.core.apply_change(change)
        except ChangeRefused:
            if self.watcher is None:
                raise  # only a watcher checks that all servers refuse the same changes

    def take_snapshot(self, trailing: int = TRAILING_ENTRIES) -> None:
        """Takes a snapshot of the applied state if it is newer than the last one. The log keeps
        `trailing` entries before it.
        """
        index = self.applied_index
        if index <= self.storage.snapshot().index or self.core.raft.log.has_pending_snapshot:
            return
        state = self.core.raft.configuration.to_state()
        data, cut = STATE_PREFIX + json.dumps(self.values).encode(), index - trailing
        self.disk.write(lambda storage: create_snapshot(storage, index, state, data))
        self.disk.write(lambda storage: storage.set_configuration(state))
        if cut >= self.storage.first_index():
            self.disk.write(lambda storage: storage.compact(cut))
        self.disk.sync()

    # Inspection

    @property
    def storage(self) -> MemoryStorage:
        """The written data. A test that changes it directly must not let the power fail."""
        return self.disk.written

    @property
    def leads(self) -> bool:
        return self.is_running and self.core.role is RaftRole.LEADER

    @property
    def members(self) -> str:
        """The current configuration."""
        return str(self.core.raft.configuration)

    def uncommitted(self) -> list[Entry]:
        log = self.core.raft.log
        return list(log.slice(log.commit_index + 1, log.last_index + 1))

    @property
    def voted_for(self) -> int:
        return self.core.raft.voted_for

    @property
    def log(self) -> list[Entry]:
        """The entries in storage. Call read() first to complete pending writes."""
        low, high = self.storage.first_index(), self.storage.last_index() + 1
        return list(self.storage.entries(low, high, NO_LIMIT)) if low < high else []

    @property
    def terms(self) -> list[int]:
        return [entry.term for entry in self.log]

    @property
    def data(self) -> list[bytes]:
        """The proposed data, without the empty entries."""
        return [entry.data for entry in self.log if entry.data]


def entries_of(terms: Iterable[int], first: int = 1) -> tuple[Entry, ...]:
    """Returns empty entries with these terms, starting at index `first`."""
    return tuple(Entry(term, index) for index, term in enumerate(terms, first))


def grant(request: RequestVote | RequestPreVote, *, rejected: bool = False) -> Message:
    """Returns the reply that grants the vote."""
    reply = RequestVoteReply if isinstance(request, RequestVote) else RequestPreVoteReply
    return reply(sender=request.to, to=request.sender, term=request.term, rejected=rejected)


def refuse(request: RequestVote | RequestPreVote) -> Message:
    """Returns the reply that refuses the vote."""
    return grant(request, rejected=True)


def accept(append: AppendEntries) -> AppendEntriesReply:
    """Returns the reply of a follower whose log matches."""
    index = append.prev_log_index + len(append.entries)
    return AppendEntriesReply(sender=append.to, to=append.sender, term=append.term, index=index)
