"""A cluster of cores and membership managers in memory. Tests send requests and read the replies.

    cluster = MemberCluster(3)          # initial members 1 to 3; node 1 leads
    cluster.do(add(4)); cluster.start(4); cluster.do(join(4)); cluster.run(5)

The network is that of the core's tests: synchronous, with links that can be cut. Each turn of `run`
ticks every core, delivers all messages, and ticks every manager, as the node's loop does.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import pytest

from metastore.base.decoding import unpack
from metastore.node.member_record import MemberRecord, Membership
from metastore.node.membership.manager import Callbacks, MembershipManager
from metastore.node.membership.succession_policy import SuccessionPolicy
from metastore.node.raft.messages import Message
from metastore.node.raft.model import Entry, Snapshot
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies, Waiter
from metastore.node.tests.membership.member_records import bootstrapped, record
from metastore.node.tests.raft.raft_network import PROTECTIONS, Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS, Server
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import (
    JoinRequest,
    MemberChange,
    MemberInfo,
    MoveLeader,
    member_change,
)
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.results import Code, Ok

CLUSTER_ID = 77
TURNS_MAX = 20 * ELECTION_TIMEOUT_TICKS  # until a request has its reply, including repetitions


class RequestResult(NamedTuple):
    """The outcome of one request at one node: a result, or a refusal whose code is an ErrorCode."""

    code: int | str
    fields: tuple[Any, ...]

    @property
    def members(self) -> dict[int, MemberInfo]:
        return {info[0]: MemberInfo(*info) for info in self.fields[3]}


class Recorder(Replies):
    """Passes the outcome of each request to `note`."""

    def __init__(self, core: RaftCore, note: Callable[[Waiter, RequestResult], None]) -> None:
        self._core = core  # nothing is sent, so the rest of Replies is not needed
        self._note = note

    def answer(self, waiters: Sequence[Waiter], results: Sequence[bytes]) -> None:
        for waiter, result in zip(waiters, results, strict=True):
            ((code, *fields),) = unpack(result)
            if code != Code.OK:
                fields = [schema.decode_only_result(Ok, result).message]
            self._note(waiter, RequestResult(code, tuple(fields)))

    def refuse(self, waiters: Sequence[Waiter], code: ErrorCode, message: str) -> None:
        for waiter in waiters:
            self._note(waiter, RequestResult(code, (message,)))


class MemberServer(Server):
    """A core with its membership manager. If `membership` is None, the node starts with an empty
    directory and must join.
    """

    def __init__(self, node_id: int, membership: Membership | None, **settings: Any) -> None:
        first = None
        if membership is not None:
            first = Snapshot(1, 1, membership.configuration, membership.encode())
        super().__init__(node_id, voters=(), snapshot=first, **(PROTECTIONS | settings))
        self.changes: list[Membership] = []
        self.outcomes: dict[Waiter, RequestResult] = {}
        replies = Recorder(self.core, self._note)
        self.manager = MembershipManager(
            self.core,
            CLUSTER_ID,
            membership or Membership(),
            replies,
            self,
            SuccessionPolicy(self.core, ELECTION_TIMEOUT_TICKS),
            Callbacks(
                answer_probe=lambda probe: pytest.fail("no test sends a probe"),
                answer_if_confirmed=lambda waiter, results: replies.answer([waiter], [results]),
            ),
            own_peer=record(node_id).peer,
        )

    def follow(self, membership: Membership) -> None:
        self.changes.append(membership)

    def on_join(self, join: JoinRequest) -> None:
        pass

    def _note(self, waiter: Waiter, outcome: RequestResult) -> None:
        assert waiter not in self.outcomes, "a request was answered twice"
        self.outcomes[waiter] = outcome

    def _install(self, snapshot: Snapshot) -> None:
        super()._install(snapshot)
        self.manager.on_installed(snapshot.data)

    def _apply_change(self, entry: Entry) -> None:
        encoded = self.manager.on_entry(entry)
        assert encoded == self.manager.membership.encode()


class MemberCluster(Network):
    def __init__(self, initial_members: int | Sequence[MemberRecord] = 3, **settings: Any) -> None:
        self.settings = settings
        if isinstance(initial_members, int):
            initial_members = [record(node_id) for node_id in range(1, initial_members + 1)]
        membership = bootstrapped(*initial_members)
        self.waiting = 0
        super().__init__(
            *(MemberServer(m.node_id, membership, **settings) for m in initial_members)
        )
        self.campaign(min(membership.configuration.voters))
        self.run(ELECTION_TIMEOUT_TICKS + 1)

    def at(self, node_id: int) -> MemberServer:
        server = self.servers[node_id]
        assert isinstance(server, MemberServer)
        return server

    def manager(self, node_id: int) -> MembershipManager:
        return self.at(node_id).manager

    def start(self, node_id: int) -> None:
        """Starts a node with an empty directory, so that it can join."""
        self.servers[node_id] = MemberServer(node_id, None, **self.settings)

    @property
    def leader(self) -> MemberServer:
        leader = super().leader
        assert leader is not None
        return self.at(leader.id)

    @property
    def membership(self) -> Membership:
        return self.leader.manager.membership

    def run(self, turns: int = 1) -> None:
        for _ in range(turns):
            self.pass_ticks()
            for server in list(self.servers.values()):
                self.manager(server.id).on_tick()
            self.settle()

    def _deliver(self, message: Message) -> bool:
        self.manager(message.to).failure_detector.heard(message.sender)
        return super()._deliver(message)

    # Requests

    def send_request(self, node_id: int, operation: Operation) -> Waiter:
        """Sends a request to a node without delivering messages. Returns the waiter for the
        reply."""
        self.waiting += 1
        waiter = (b"client", self.waiting)
        self.manager(node_id).request(
            waiter, *schema.decode_client_request(schema.encode_request([operation]))
        )
        return waiter

    def begin(self, node_id: int, *changes: MemberChange, is_forced: bool = False) -> Waiter:
        waiter = self.send_request(node_id, member_change(changes, is_forced=is_forced))
        self.settle()
        return waiter

    def outcome(self, node_id: int, waiter: Waiter) -> RequestResult | None:
        return self.at(node_id).outcomes.get(waiter)

    def code(self, node_id: int, waiter: Waiter) -> int | str:
        """Returns the code of an outcome that must exist."""
        return self.at(node_id).outcomes[waiter].code

    def ask(self, operation: Operation) -> RequestResult:
        """Sends a request to the leader like a client, and repeats it as long as the reply asks for
        that. Returns the outcome.
        """
        asked = None
        for _ in range(TURNS_MAX):
            if asked is None:
                node_id = self.leader.id
                asked = node_id, self.send_request(node_id, operation)
                self.settle()
            found = self.outcome(*asked)
            if found is not None and found.code not in (
                ErrorCode.UNAVAILABLE,
                ErrorCode.NOT_LEADER,
            ):
                return found
            if found is not None:
                asked = None
            self.run()
        raise AssertionError("the request was never answered")

    def do(self, *changes: MemberChange, is_forced: bool = False) -> RequestResult:
        """Makes a change that must succeed."""
        found = self.ask(member_change(changes, is_forced=is_forced))
        assert found.code == Code.OK, found
        return found

    def refusal(self, *changes: MemberChange, is_forced: bool = False) -> str:
        """Tries a change that must be refused permanently. Returns the message of the refusal."""
        found = self.ask(member_change(changes, is_forced=is_forced))
        assert found.code != Code.OK, found
        message = found.fields[0]
        assert isinstance(message, str)
        return message

    def move(self, node_id: int = 0) -> RequestResult:
        return self.ask(MoveLeader(node_id))
