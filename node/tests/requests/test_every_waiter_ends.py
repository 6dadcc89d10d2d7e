"""Every client request gets exactly one final reply, whatever happens to the node (scenarios B7,
D4, G2).

The tests drive the node as its loop does, and simulate the other nodes and the disk.
"""

import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from metastore.node.raft.messages import AppendEntries, AppendEntriesReply, HeartbeatReply
from metastore.node.raft.model import RaftError, RaftFailed, RaftRole
from metastore.node.requests.pending_reads import READ_TIMEOUT_TICKS
from metastore.node.requests.read_requests import ReadRequests
from metastore.node.requests.request_handler import RequestHandler
from metastore.node.storage.snapshot_reports import SnapshotReceived
from metastore.node.tests.driven_node import ELECTION_TICKS, Runtime, ask, put
from metastore.node.tests.driven_node import get as get_request
from metastore.node.tests.leader_messages import normal
from metastore.node.tests.snapshot_keeping import Node, received_from
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel

type MakeRuntime = Callable[..., Runtime]
THREE = (1, 2, 3)
SEEDS = 40
REVEALING_SEED = 17
# An isolated leader detects the lack of replies at its second check. A read that was requested
# before then waits for its own timeout.
ENDS_WITHIN_TICKS = 2 * ELECTION_TICKS + READ_TIMEOUT_TICKS


class Client:
    """Sends requests and counts the replies to each."""

    def __init__(self, node: Runtime) -> None:
        self.node = node
        self.asked = 0
        self.reported: Counter[int] = Counter()
        self.codes: dict[int, ErrorCode | None] = {}  # None for a success
        self.hints: dict[int, int] = {}

    def write(self) -> None:
        self.asked += 1
        ask(self.node, self.asked, put(self.asked))

    def read(self, level: int = ReadLevel.LINEARIZABLE) -> None:
        self.asked += 1
        ask(self.node, self.asked, get_request(), level)

    def turn(self, ticks: int = 0) -> None:
        node = self.node
        node.loop.turn()
        node.pass_ticks(ticks)
        for answer in node.answers():
            number = answer.request_id
            self.reported[number] += 1
            is_error = isinstance(answer, envelope.Error)
            self.codes[number] = ErrorCode(answer.code) if is_error else None
            self.hints[number] = answer.leader_id if is_error else 0

    def settle(self) -> None:
        self.turn()
        while self.node.disk.jobs:
            self.node.effects.on_durable(self.node.disk.work())
            self.turn()

    @property
    def unanswered(self) -> list[int]:
        return [number for number in range(1, self.asked + 1) if not self.reported[number]]


# B7


def nobody_answers(leader: Runtime) -> Client:
    """Returns a client of a leader that gets no replies from its followers. Two election timeouts
    later, the client sends requests.
    """
    client = Client(leader)
    for _ in range(2 * ELECTION_TICKS):
        client.turn(ticks=1)
    client.settle()
    client.write()
    client.read()
    client.read(ReadLevel.PROVISIONAL)
    client.turn()
    return client


def test_a_leader_without_a_quorum_refuses_requests_and_names_no_leader(leader: Runtime) -> None:
    client = nobody_answers(leader)
    assert client.codes == {1: ErrorCode.NOT_LEADER}
    client.turn(ticks=READ_TIMEOUT_TICKS)
    assert client.codes == {
        1: ErrorCode.NOT_LEADER,
        2: ErrorCode.UNAVAILABLE,
        3: ErrorCode.UNAVAILABLE,
    }
    assert set(client.hints.values()) == {0}
    assert client.reported == Counter([1, 2, 3])


# D4


def a_snapshot_swallows_what_was_proposed(leader: Runtime, folder: Path) -> Client:
    """Proposes three writes that no other node receives. Then installs a snapshot of a later leader
    that covers their indexes.
    """
    client = Client(leader)
    for _ in range(3):
        client.write()
        client.settle()
    assert len(leader.writes.pending) == 3
    receive(leader, folder)
    client.settle()
    assert leader.store.last_applied == 11
    return client


def receive(node: Runtime, folder: Path) -> None:
    """Installs a received snapshot, as the loop does."""
    folder.mkdir()
    sent = received_from(Node(folder / "of 2"), folder / "received")
    received = SnapshotReceived(2, sent.metadata, sent.path)
    node.snapshot_installer.prepare(received.sender, received.metadata, received.path)
    message = node.snapshot_installer.to_message(received)
    assert message is not None
    assert message.snapshot.index > node.core.last_index
    node.core.step(message)
    node.carry_out()
    node.snapshot_installer.discard_unused()


def test_a_write_whose_entry_a_snapshot_replaced_ends_with_an_unknown_outcome(
    leader: Runtime, tmp_path: Path
) -> None:
    client = a_snapshot_swallows_what_was_proposed(leader, tmp_path / "snapshot")
    assert client.codes == dict.fromkeys((1, 2, 3), ErrorCode.OUTCOME_UNKNOWN)
    assert client.reported == Counter([1, 2, 3])
    assert len(leader.writes.pending) == 0


# G2


class Fate:
    """A node that experiences random events. Node 2 stands for all other nodes."""

    def __init__(self, node: Runtime, seed: int) -> None:
        self.node, self.client = node, Client(node)
        self.rng = random.Random(seed)

    def run(self) -> None:
        happenings = (
            (self.client.write, 8),
            (self.client.read, 4),
            (lambda: self.client.read(ReadLevel.PROVISIONAL), 2),
            (lambda: None, 4),
            (self.work, 6),
            (self.acknowledge, 4),
            (self.confirm, 4),
            (self.another_leads, 2),
            (self.lead, 4),
        )
        kinds, weights = zip(*happenings, strict=True)
        for happening in self.rng.choices(kinds, weights, k=60):
            happening()
            self.client.turn(ticks=self.rng.choice((0, 0, 1, 3)))
        # From now on, no other node replies, but the disk still works.
        for _ in range(ENDS_WITHIN_TICKS):
            self.client.turn(ticks=1)
            self.client.settle()

    def work(self) -> None:
        if self.node.disk.jobs:
            self.node.effects.on_durable(self.node.disk.work(1))

    def step(self, message: object) -> None:
        try:
            self.node.core.step(message)  # type: ignore[arg-type]
        except RaftFailed:
            raise
        except RaftError:
            return

    def acknowledge(self) -> None:
        core = self.node.core
        index = self.rng.randint(1, core.last_index)
        self.step(AppendEntriesReply(sender=2, to=1, term=core.term, index=index))

    def confirm(self) -> None:
        core = self.node.core
        sequence = core.raft.reads.sequence
        self.step(HeartbeatReply(sender=2, to=1, term=core.term, read_sequence=sequence))

    def another_leads(self) -> None:
        """Receives an entry of a new leader that replaces the uncommitted entries."""
        core = self.node.core
        index, term = core.commit_index, core.term + 1
        self.step(
            AppendEntries(
                sender=2,
                to=1,
                term=term,
                prev_log_index=index,
                prev_log_term=core.raft.log.term(index),
                entries=(normal(index + 1, term=term),),
                commit_index=index + self.rng.randint(0, 1),
            )
        )

    def lead(self) -> None:
        self.client.settle()
        if self.node.core.role is not RaftRole.LEADER:
            self.node.lead()


@pytest.mark.parametrize("seed", range(SEEDS))
def test_every_request_gets_exactly_one_reply_during_random_events(
    seed: int, make_runtime: MakeRuntime
) -> None:
    fate = Fate(make_runtime(THREE), seed)
    fate.run()
    client, node = fate.client, fate.node
    assert client.unanswered == []
    assert set(client.reported.values()) <= {1}
    assert (len(node.writes.pending), len(node.reads.pending)) == (0, 0)


def test_the_random_events_cause_every_kind_of_reply(make_runtime: MakeRuntime) -> None:
    fate = Fate(make_runtime(THREE), REVEALING_SEED)
    fate.run()
    assert set(fate.client.codes.values()) == {
        None,
        ErrorCode.NOT_LEADER,
        ErrorCode.OUTCOME_UNKNOWN,
        ErrorCode.UNAVAILABLE,
    }


@pytest.mark.parametrize(("owner", "line"), [(RequestHandler, "give_up"), (ReadRequests, "expire")])
def test_twin_requests_stay_unanswered_without_give_up_or_without_expire(
    owner: type, line: str, make_runtime: MakeRuntime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(owner, line, lambda handler, *reason: None)
    fate = Fate(make_runtime(THREE), REVEALING_SEED)
    fate.run()
    assert fate.client.unanswered
