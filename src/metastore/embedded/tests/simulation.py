"""Runs the real state machines of several processes under a seeded schedule of faults.

    python -m metastore.embedded.tests.simulation SEED    prints what happens with this seed

User and Node replace the drivers, and perform each step on the model in kernel.py.
"""

import math
import sys
from collections.abc import Generator
from typing import Any

from metastore.embedded import client_machine, node_machine
from metastore.embedded.messages import (
    Attach,
    Failed,
    Handover,
    Outdated,
    Ready,
    Replace,
    Start,
    Stop,
    Stopping,
)
from metastore.embedded.tests.kernel import Connection, Kernel, Process, Program, Wait
from metastore.health.findings import NOTE, WARNING, Finding

VERSIONS = ("1", "2", "3")
NEW_FORMAT = "3"  # this version writes data that the others cannot read
INVALID = {"address": "invalid"}  # a successor notices this before the hand-over
TAKEN = {"address": "taken"}  # a node notices this only when it starts
SETTINGS = ({}, {}, {}, {"address": "a"}, {"address": "b"}, INVALID, TAKEN)
HOST = "web"  # of the node's address; only some containers have it
UNREADABLE = "the data have a later format"
WAIT_S = 6.0  # for a node that shows no progress
LOAD_S_MAX = 2 * WAIT_S  # of each of the two phases, for a large store
FAULTS_COUNT = 14
SETTLE_S = 12.0


class Folder(Kernel):
    """The files of the folder, and the facts that the checks need."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.has_address = self.random.random() < 0.3
        self.settings: dict[str, str] = {}
        self.has_new_format = False
        self.is_refused = False
        self.crashes_until = 0.0  # every node dies while it loads, as without enough memory
        self.load_s_max = LOAD_S_MAX if self.random.random() < 0.2 else 0.25
        self.starts_count = self.reports_count = 0  # the size and the time of the file LOADING
        self.killed_count = 0  # of all nodes that were killed while they loaded
        self.handovers_count = 0
        self.spawned_count = 0

    def end(self, process: Process, reason: str) -> None:
        loading = (node_machine.State.STARTING, node_machine.State.REPLAYING)
        self.killed_count += isinstance(process, Node) and process.machine.state in loading
        super().end(process, reason)

    def users(self) -> list[User]:
        return [one for one in self.processes if isinstance(one, User)]

    def nodes(self) -> list[Node]:
        return [one for one in self.processes if isinstance(one, Node)]

    def name(self, kind: str, version: str) -> str:
        self.spawned_count += 1
        return f"{kind} {self.spawned_count} (version {version})"

    def work(self, seconds_max: float) -> Wait:
        return Wait(self.random.uniform(0, seconds_max))

    def wait_for(self, connection: Connection) -> Generator[Wait, None, bool]:
        """Replaces `Observer.wait_for`."""
        seen = self.reports_count
        yield Wait(WAIT_S, lambda: connection.is_readable() or self.reports_count != seen)
        assert connection.is_readable() or self.reports_count != seen, (
            "the wait ended without a reply or a progress report"
        )
        return connection.is_readable()

    def can_read(self, version: str) -> bool:
        return version == NEW_FORMAT or not self.has_new_format


class User(Process):
    """Replaces attachment.py."""

    def __init__(self, folder: Folder) -> None:
        self.folder, choose = folder, folder.random.choice
        self.version, self.has_host = choose(VERSIONS), choose([True, False])
        self.may_replace = folder.random.random() < 0.9  # commands may not
        self.settings = choose(SETTINGS) if self.may_replace else {}
        super().__init__(folder.name("user", self.version))
        start = Start(self.settings, self.version if self.may_replace else "", {})
        self.machine = client_machine.ClientStateMachine(
            "the node",
            self.version,
            self.may_replace,
            self._judge,
            lambda _: self.has_host,
            lambda: folder.starts_count,
            start,
        )
        self.is_open = False
        self.has_leases = False
        self.program = self._run()

    def _judge(self, node: str, release: dict[str, Any]) -> Finding | None:
        if release["version"] <= self.version:
            return None
        return Finding(WARNING if release["version"] == NEW_FORMAT else NOTE, "newer", "")

    def _run(self) -> Program:
        folder, machine = self.folder, self.machine
        folder.note(self, f"opens with {machine.start}, has_host={self.has_host}")
        while True:
            outcome = yield from self._perform()
            machine.handle(outcome, folder.now)
            folder.note(self, f"{outcome!r} -> {machine.state.name}")
            if machine.state is client_machine.State.LOADING:
                assert machine.is_loading(folder.now)
                assert "is loading" in machine.problem()
            if machine.state not in client_machine.CONNECTED:
                while self.connections:
                    self.connections.pop().is_closed = True
            if machine.state is client_machine.State.ATTACHED:
                self.is_open = self.has_leases = True
            elif machine.state in client_machine.SETTLED and not self.is_open:
                self._check_error_of_open(str(machine.error))
                return
            yield Wait()

    def _check_error_of_open(self, error: str) -> None:
        for settings in (INVALID, TAKEN):
            is_own = self.settings == settings
            assert is_own or str(settings) not in error, "open failed with another user's settings"
        is_own = self.version != NEW_FORMAT
        assert is_own or UNREADABLE not in error, "open failed with an older version's error"
        # The count of starts can include a node that another user has just started.
        is_killed = self.folder.killed_count >= client_machine.KILLS_MAX - 1
        assert is_killed or "memory" not in error, "open blames memory without repeated kills"

    def _perform(self) -> Generator[Wait, None, client_machine.ActionResult]:
        folder, machine = self.folder, self.machine
        state, event = client_machine.State, client_machine.Event
        match machine.state:
            case state.CONNECTING:
                return event.DONE if folder.connect_or_none(self) else event.NO_NODE
            case state.STARTING | state.REPLACING:
                folder.spawn(node := Node(folder, self))
                yield Wait(math.inf, lambda: node.is_detached or not node.is_alive)
                return node.failure or event.DONE
            case state.ASKING | state.LOADING:
                if machine.state is state.ASKING:
                    self.connections[0].send(Attach(machine.start))
                if not (yield from folder.wait_for(self.connections[0])):
                    return event.PROGRESS
                return self.connections[0].receive_or_none() or event.NO_NODE
            case state.GIVING_UP:
                raise AssertionError("gave up without naming the cause")
            case state.ATTACHED:
                yield Wait(math.inf, self.connections[0].is_readable)
                message = self.connections[0].receive_or_none() or event.NO_NODE
                return event.PROGRESS if isinstance(message, Stopping) else message
            case state.FAILED:
                yield folder.work(3.0)  # until the next call
            case state.REFUSED:
                self.has_leases = False
                yield Wait(math.inf, lambda: not folder.is_refused)
            case state.DETACHED:
                yield folder.work(1.0)
        return event.DONE


class Node(Process):
    """Replaces launcher.py, node_runner.py and control.py."""

    def __init__(self, folder: Folder, user: User) -> None:
        super().__init__(folder.name("node", user.version))
        self.folder, self.version = folder, user.version
        self.missing_host = HOST if folder.has_address and not user.has_host else ""
        self.replaces = user.machine.replaces
        self.machine = node_machine.NodeStateMachine(
            user.machine.start, user.version, replaces=bool(self.replaces)
        )
        self.is_detached = False
        self.uses_data = False
        self.failure: Failed | None = None  # for the user that has started this process
        self.served: list[Connection] = []
        self.program = self._run()

    def _run(self) -> Program:
        folder, machine = self.folder, self.machine
        state, event = node_machine.State, node_machine.Event
        yield folder.work(0.2)
        while machine.state is not state.EXITING and self.failure is None:
            folder.note(self, machine.state.name)
            match machine.state:
                case state.LOCKING:
                    machine.handle((yield from self._take_lock()))
                case state.REQUESTING:
                    machine.handle((yield from self._take_over()))
                case state.AWAITING_PREDECESSOR:
                    yield Wait(math.inf, lambda: self.connections[0].peer.is_closed)
                    machine.handle(event.DONE)
                case state.STARTING:
                    failure = machine.on_end((yield from self._run_node()))
                    folder.starts_count = 0
                    if failure is not None:
                        yield from self._report(failure)
                case state.CLEANING_UP:
                    assert folder.socket is self.listener, (
                        "a node is removing another node's socket"
                    )
                    holders = [one for one in folder.nodes() if one.listener is self.listener]
                    assert holders == [self], "a node is removing its successor's socket"
                    folder.socket = None
                    machine.handle(event.DONE)
            yield Wait()

    def _take_lock(self) -> Generator[Wait, None, node_machine.Event]:
        while not self.folder.try_lock(self):
            if self.folder.connect_or_none(self):
                return node_machine.Event.NOT_NEEDED
            yield Wait(0.05)
        yield Wait()
        self.folder.listen(self)
        self.is_detached = True
        return node_machine.Event.DONE

    def _take_over(self) -> Generator[Wait, None, node_machine.Event]:
        yield self.folder.work(0.5)  # imports the node
        if self.machine.start.settings == INVALID or self.folder.is_refused:
            self.failure = self._failure_or_none()
        if self.failure or (connection := self.folder.connect_or_none(self)) is None:
            return node_machine.Event.NOT_NEEDED
        connection.send(Replace(self.machine.start, self.replaces.release))
        yield from self.folder.wait_for(connection)
        if not isinstance(connection.receive_or_none(), Handover):
            return node_machine.Event.NOT_NEEDED
        self.is_detached = connection.has_forked = True
        return node_machine.Event.DONE

    def _failure_or_none(self) -> Failed | None:
        if self.folder.is_refused:
            return Failed("the cluster has refused the data", is_refused=True)
        if self.machine.start.settings in (INVALID, TAKEN):
            return Failed(f"cannot use {self.machine.start.settings}")
        return None

    def _run_node(self) -> Generator[Wait, None, Failed | None]:
        folder = self.folder
        others = [one.name for one in folder.nodes() if one.uses_data and one is not self]
        assert not others, f"a second node starts beside {others}"
        self.uses_data = True
        folder.starts_count += 1
        if failure := self._failure_or_none():
            yield folder.work(0.5)
            return failure
        yield from self._load()
        folder.settings = folder.settings | self.machine.start.settings
        self.machine.handle(node_machine.Event.OPENED)
        folder.note(self, "REPLAYING")
        yield from self._load()
        # A node can meet an unreadable entry before or after it has accepted its users.
        if not folder.can_read(self.version) and folder.random.random() < 0.5:
            return Failed(UNREADABLE)
        ends_at = math.inf if folder.can_read(self.version) else folder.now + folder.random.random()
        folder.has_new_format |= self.version == NEW_FORMAT
        folder.starts_count = 0
        self.machine.handle(node_machine.Event.LOADED)
        folder.note(self, f"SERVING with {folder.settings}")
        yield from self._serve(ends_at)
        return self._failure_or_none() if folder.can_read(self.version) else Failed(UNREADABLE)

    def _load(self) -> Program:
        folder = self.folder
        ends_at = folder.now + folder.random.uniform(0, folder.load_s_max)
        while folder.now < ends_at:
            yield Wait(min(1.0, ends_at - folder.now))
            folder.reports_count += 1
        if folder.now < folder.crashes_until:
            folder.spawn(Killer(folder, self))
            yield Wait(math.inf)

    def _serve(self, ends_at: float) -> Program:
        folder, machine = self.folder, self.machine

        def is_serving() -> bool:
            return machine.state is node_machine.State.SERVING

        def has_news(connection: Connection) -> bool:
            return connection.is_readable() or connection.peer.has_forked

        def has_work() -> bool:
            return (is_serving() and self.listener.backlog) or any(map(has_news, self.served))

        while folder.now < ends_at and not folder.is_refused:
            if is_serving() and machine.on_tick(folder.now, is_needed=bool(self.served)):
                machine.on_stop()
            if is_serving() and self.listener.backlog:
                self.served.append(folder.accept(self))
            elif news := list(filter(has_news, self.served)):
                self._receive(folder.random.choice(news))
            if not is_serving():
                ends_at = min(ends_at, folder.now + folder.random.uniform(0, 0.5))
            yield Wait(min(1.0, ends_at - folder.now), has_work)

    def _receive(self, connection: Connection) -> None:
        folder, machine = self.folder, self.machine
        match message := connection.receive_or_none():
            case None:
                self.served.remove(connection)
                connection.is_closed = machine.on_disconnect(connection, folder.now)
            case Stop() if machine.state is node_machine.State.SERVING:
                machine.on_stop()
            case Attach() | Replace():
                ready = Ready("", "", folder.settings, {"version": self.version}, self.missing_host)
                differs = folder.settings | message.start.settings != folder.settings
                reply = machine.reply_or_none(message, ready, differs=differs)
                if isinstance(reply, Handover):
                    self._hand_over(connection, differs=differs)
                if isinstance(reply, Ready | Outdated | Handover):
                    connection.send(reply)

    def _hand_over(self, connection: Connection, *, differs: bool) -> None:
        if connection.peer.is_closed:  # sending the descriptors fails
            return
        successor = connection.peer.owner
        self.folder.note(self, f"hands over to {successor.name}")
        if successor.version < self.version:
            assert differs, "an older version has undone a hand-over"
            assert self.version != NEW_FORMAT, (
                "an older version that cannot read the data took over"
            )
        self.folder.handovers_count += 1
        successor.has_lock, successor.listener = True, self.listener
        self.machine.on_stop(connection)
        for other in self.served:
            user = other.peer.owner
            if isinstance(user, User) and user.machine.state is client_machine.State.ATTACHED:
                other.send(Stopping([]))

    def _report(self, failure: Failed) -> Program:
        waiting = [self.folder.accept(self) for _ in list(self.listener.backlog)]
        for connection in (*waiting, *self.served):
            connection.send(failure)
            connection.is_closed |= connection in waiting
            yield Wait()


class Killer(Process):
    def __init__(self, folder: Folder, victim: Process) -> None:
        super().__init__("the kernel")
        self.program = self._run(folder, victim)

    def _run(self, folder: Folder, victim: Process) -> Program:
        if victim.is_alive:
            folder.end(victim, "is killed")
        yield Wait()


class StopCommand(Process):
    def __init__(self, folder: Folder) -> None:
        super().__init__("metastore stop")
        self.program = self._run(folder)

    def _run(self, folder: Folder) -> Program:
        if connection := folder.connect_or_none(self):
            connection.send(Stop())
            while not (yield from folder.wait_for(connection)):
                pass


def inject_fault(folder: Folder) -> None:
    """Interrupting an `open`, closing a client and dying all end a user in any of its states."""
    kinds = {"open": 20, "end user": 4, "kill node": 4, "stop": 2, "refuse": 1, "empty": 1}
    (kind,) = folder.random.choices([*kinds, "crash loop"], [*kinds.values(), 0.2])
    if kind == "open":
        folder.spawn(User(folder))
    elif kind == "end user" and folder.users():
        folder.end(folder.random.choice(folder.users()), "is interrupted, closed or killed")
    elif kind == "kill node" and folder.nodes():
        folder.end(folder.random.choice(folder.nodes()), "is killed")
    elif kind == "stop":
        folder.spawn(StopCommand(folder))
    elif kind in ("refuse", "empty"):
        folder.is_refused = kind == "refuse"
        folder.trace.append(f"{folder.now:8.3f} is_refused={folder.is_refused}")
    elif kind == "crash loop":
        folder.crashes_until = folder.now + folder.random.uniform(0, 15)


def check_settled(folder: Folder) -> None:
    """Checks the state that the processes reach without further faults."""
    folder.run_for(max(0.0, folder.crashes_until - folder.now) + 2 * folder.load_s_max)
    load_s_max, folder.load_s_max = folder.load_s_max, 0.25  # several hand-overs can still follow
    folder.run_for(load_s_max + SETTLE_S)
    users = folder.users()
    assert all(user.is_open for user in users), "a call to open is still waiting"
    newest = max((user.version for user in users if user.may_replace), default="")
    if folder.is_refused:
        assert not any(user.has_leases for user in users), "a refused store still protects leases"
    elif users and folder.can_read(newest):
        handovers_count = folder.handovers_count
        folder.run_for(2 * node_machine.LINGER_S)
        assert folder.handovers_count == handovers_count, "the users keep replacing the node"
        assert not any(user.machine.problem() for user in users), "a user has no node"
        assert not any(user.machine.is_loading(folder.now) for user in users), (
            "a user is still waiting for the node to load"
        )
        (node,) = folder.nodes()
        assert node.version >= newest, "an older node is still running"
    for user in users:
        folder.end(user, "is closed")
    folder.run_for(SETTLE_S)
    assert not folder.processes, "a node without users has not stopped"


def simulate(folder: Folder) -> None:
    """Raises AssertionError if a promise is broken."""
    for _ in range(FAULTS_COUNT):
        inject_fault(folder)
        # Most faults meet a start or a hand-over, and some meet the stop of an idle node.
        pause_s_max = folder.random.choice([0.05, 0.5, 0.5, 1.5, node_machine.LINGER_S + 2])
        folder.run_for(folder.random.uniform(0, pause_s_max))
    check_settled(folder)


if __name__ == "__main__":
    replayed = Folder(int(sys.argv[1]))
    try:
        simulate(replayed)
    finally:
        sys.stdout.writelines(f"{line}\n" for line in replayed.trace)
