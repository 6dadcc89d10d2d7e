"""Replicated state machines: all processes apply the same commands in the same order."""

import asyncio
import random
import signal
import sys
import threading
from typing import Any

import pytest
from shared_cluster import SharedCluster

from metastore.client import ClientMisused, Compacted, InvalidRequest, OutcomeUnknown, aio
from metastore.client.replicas import command_log, replica
from metastore.testing import SimulatedCluster


class Journal:
    """Remembers everything, so that a lost, doubled or misplaced command is visible."""

    def __init__(self) -> None:
        self.lines: list[Any] = []
        self.restored_count = 0

    def apply(self, command: Any) -> int:
        if command == "refuse":
            raise LookupError("refused")
        self.lines.append(command)
        return len(self.lines)

    def snapshot(self) -> list[Any]:
        return self.lines

    def restore(self, state: list[Any]) -> None:
        self.lines = list(state)
        self.restored_count += 1


@pytest.fixture
def simulated() -> Any:
    with SimulatedCluster(3, seed=5) as cluster:
        yield cluster


def test_every_process_has_the_state_of_all_commands(simulated: SimulatedCluster) -> None:
    ann = simulated.client().replica("journal", Journal())
    bob = simulated.client().replica("journal", Journal())
    assert ann.apply("one") == 1
    assert bob.apply({"two": [2, 2.5, b"2", None]}) == 2
    assert ann.apply("three") == 3
    expected = ["one", {"two": [2, 2.5, b"2", None]}, "three"]
    for one in (ann, bob):
        assert one.read(lambda machine: list(machine.lines)) == expected
    late = simulated.client().replica("journal", Journal())
    assert late.read(lambda machine: machine.lines) == expected


def test_a_local_read_needs_no_cluster_and_a_linearizable_one_has_every_command(
    simulated: SimulatedCluster,
) -> None:
    ann = simulated.client().replica("journal", Journal())
    bob = simulated.client().replica("journal", Journal())
    assert bob.read(lambda machine: machine.lines, level="local") == []
    ann.apply("new")
    assert bob.read(lambda machine: list(machine.lines)) == ["new"]


def test_an_exception_of_the_machine_is_the_result_of_the_command(
    simulated: SimulatedCluster,
) -> None:
    ann = simulated.client().replica("journal", Journal())
    bob = simulated.client().replica("journal", Journal())
    with pytest.raises(LookupError, match="refused"):
        ann.apply("refuse")
    assert bob.apply("next") == 1


def test_saved_states_replace_the_commands(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the store would grow, and each new process would apply every command again."""
    monkeypatch.setattr(replica, "SAVE_COMMANDS", 10)
    monkeypatch.setattr(command_log, "PART_BYTES", 64)
    client = simulated.client()
    replicas = [simulated.client().replica("journal", Journal()) for _ in range(3)]
    chance = random.Random(1)
    for number in range(200):
        assert chance.choice(replicas).apply(number) == number + 1
    assert len(client.range("journal/log/commands/", prefix=True).items) <= 3 * 10
    late = simulated.client().replica("journal", Journal())
    for one in (late, *replicas):
        assert one.read(lambda machine: machine.lines) == list(range(200))
    assert late.read(lambda machine: machine.restored_count) == 1


def test_a_process_that_was_far_behind_continues_with_a_saved_state(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica, "SAVE_COMMANDS", 10)
    slow = simulated.client().replica("journal", Journal())
    assert slow.apply(0) == 1
    client = simulated.client()
    fast = client.replica("journal", Journal())
    for number in range(1, 100):
        fast.apply(number)
    client.compact(client.range("journal/", prefix=True).revision)
    slow._follower._watch = None  # as after a long loss of its connection
    assert slow.apply(100) == 101
    assert slow.read(lambda machine: machine.lines) == list(range(101))
    assert slow.read(lambda machine: machine.restored_count) == 1


def test_no_command_is_lost_or_doubled_while_nodes_fail(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replica, "SAVE_COMMANDS", 20)
    replicas = [simulated.client().replica("journal", Journal()) for _ in range(3)]
    for number in range(120):
        if number % 40 == 10:
            victim = simulated.leader()
            simulated.kill(victim)
        if number % 40 == 30:
            simulated.start(victim)
        assert replicas[number % 3].apply(number) == number + 1
    for one in replicas:
        assert one.read(lambda machine: machine.lines) == list(range(120))


def test_a_stored_command_is_never_reported_as_not_applied(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    append = command_log.CommandLog.append

    async def append_and_lose_the_quorum(log: Any, key: bytes, data: bytes) -> int:
        revision = await append(log, key, data)
        simulated.kill(1)
        simulated.kill(2)
        return revision

    monkeypatch.setattr(command_log.CommandLog, "append", append_and_lose_the_quorum)
    with pytest.raises(OutcomeUnknown, match="the command is stored"):
        simulated.client().replica("journal", Journal()).apply("once")


def test_a_state_that_could_not_be_restored_does_not_replace_the_commands(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    class WithTupleKeys(Journal):
        def snapshot(self) -> Any:
            return {("line", number): line for number, line in enumerate(self.lines)}

    monkeypatch.setattr(replica, "SAVE_COMMANDS", 3)
    early = simulated.client().replica("journal", WithTupleKeys())
    for number in range(10):
        early.apply(number)
    late = simulated.client().replica("journal", WithTupleKeys())
    assert late.read(lambda machine: machine.lines) == list(range(10))
    assert "cannot be saved" in caplog.text


@pytest.mark.parametrize("reads_first", [False, True])
def test_a_replica_forgets_the_commands_that_a_restored_cluster_does_not_have(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, reads_first: bool
) -> None:
    """A client sees a restore as a compaction, after which the keys have their earlier values."""
    monkeypatch.setattr(replica, "SAVE_COMMANDS", 10)
    journal = simulated.client().replica("journal", Journal())
    for number in range(15):
        journal.apply(number)
    simulated.client().delete("journal/", prefix=True)

    async def end_as_compacted(timeout_s: float) -> None:
        raise Compacted("the cluster was restored", 1)

    monkeypatch.setattr(journal._follower._watch, "get", end_as_compacted)
    if reads_first:
        assert journal.read(lambda machine: machine.lines) == []
    assert journal.apply("after the restore") == 1


def test_a_local_read_in_asyncio_applies_all_commands_that_have_arrived(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            name = f"replicas/local/{(await client.put('replicas/local', '')).revision}"
            reader, writer = client.replica(name, Journal()), client.replica(name, Journal())
            await reader.read(lambda machine: None)
            for number in range(6):  # the events of both watches use the same connection
                await writer.apply(number)
            await writer.apply("the events before this one have arrived")
            assert await reader.read(lambda machine: len(machine.lines), level="local") >= 6

    asyncio.run(main())


class Interrupted(Journal):
    """Its next command is interrupted by a signal handler."""

    def __init__(self) -> None:
        super().__init__()
        self.is_next = False

    def apply(self, command: Any) -> int:
        if self.is_next:
            self.is_next = False
            self.lines.append("half")
            signal.raise_signal(signal.SIGUSR1)
        return super().apply(command)


@pytest.mark.parametrize("error_type", [KeyboardInterrupt, TimeoutError])
def test_a_replica_is_whole_again_after_a_signal_has_interrupted_it(
    simulated: SimulatedCluster, error_type: type[BaseException]
) -> None:
    def interrupt(*_: object) -> None:
        raise error_type

    machine = Interrupted()
    mine = simulated.client().replica("journal", machine)
    other = simulated.client().replica("journal", Journal())
    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        mine.apply(1)
        machine.is_next = True
        with pytest.raises(error_type):
            mine.apply(2)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert mine.apply(3) == 3
    assert mine.read(lambda one: list(one.lines)) == other.read(lambda one: list(one.lines))


def test_a_machine_that_wants_to_exit_ends_only_the_program_that_sent_the_command(
    simulated: SimulatedCluster,
) -> None:
    class Exiting(Journal):
        def apply(self, command: Any) -> int:
            return sys.exit(3) if command == "exit" else super().apply(command)

    ann, bob = (simulated.client().replica("journal", Exiting()) for _ in range(2))
    with pytest.raises(SystemExit):
        ann.apply("exit")
    assert bob.apply("next") == 1


def test_misuse_is_refused(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    with pytest.raises(InvalidRequest, match="no method apply"):
        client.replica("journal", object())  # type: ignore[type-var]
    with pytest.raises(InvalidRequest, match=r"write Journal\(\)"):
        client.replica("journal", Journal)  # type: ignore[type-var]
    with pytest.raises(InvalidRequest, match="must not be `async`"):
        client.replica("journal", type("Waiting", (Journal,), {"apply": asyncio.sleep})())
    journal = client.replica("journal", Journal())
    with pytest.raises(InvalidRequest, match="a command must consist of"):
        journal.apply(object())
    with pytest.raises(InvalidRequest, match="level must be one of"):
        journal.read(len, level="lease")  # type: ignore[arg-type]
    with pytest.raises(ClientMisused, match="must not use the replica"):
        journal.read(lambda machine: journal.apply("inside"))
    assert journal.apply("outside") == 1
    journal.close()
    for use in (lambda: journal.apply("late"), lambda: journal.read(len)):  # type: ignore[arg-type]
        with pytest.raises(ClientMisused, match="was closed"):
            use()


def test_threads_and_tasks_of_real_clients_share_a_state_machine(
    shared_cluster: SharedCluster,
) -> None:
    client = shared_cluster.client()
    journal = client.replica("replicas/journal", Journal())
    results: list[int] = []

    def write(name: int) -> None:
        for number in range(25):
            results.append(journal.apply([name, number]))

    threads = [threading.Thread(target=write, args=(name,)) for name in range(4)]
    for thread in threads:
        thread.start()

    async def write_tasks() -> None:
        async with (
            aio.Client(shared_cluster.endpoints) as other,
            other.replica("replicas/journal", Journal()) as second,
        ):
            results.extend(await asyncio.gather(*(second.apply([9, n]) for n in range(25))))

    asyncio.run(write_tasks())
    for thread in threads:
        thread.join()
    assert sorted(results) == list(range(1, 126))
    lines = journal.read(lambda machine: list(machine.lines))
    assert len(lines) == 125
    for name in range(4):
        assert [line[1] for line in lines if line[0] == name] == list(range(25))
