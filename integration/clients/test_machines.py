"""Replicated state machines: all processes apply the same commands in the same order."""

import asyncio
import math
import multiprocessing
import random
import threading
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from integration.simulator.simulated import SimulatedCluster
from integration.support.shared_cluster import SharedCluster
from metastore import (
    ClientMisused,
    CommandRejected,
    Compacted,
    InvalidRequest,
    MachineStopped,
    OutcomeUnknown,
    Unavailable,
    aio,
)
from metastore.client.core.core_client import BlockingBackend
from metastore.client.machines import command_log, follower


class Journal:
    """Remembers everything, so that a lost, doubled or misplaced command is visible."""

    def __init__(self) -> None:
        self.lines: list[Any] = []

    def apply(self, command: Any) -> int:
        if command == "refuse":
            raise CommandRejected("refused")
        self.lines.append(command)
        return len(self.lines)

    def snapshot(self) -> list[Any]:
        return self.lines

    def restore(self, state: list[Any]) -> None:
        self.lines = list(state)


def lines_of(machine: Journal) -> list[Any]:
    return list(machine.lines)


@pytest.fixture
def simulated(request: pytest.FixtureRequest) -> Any:
    with SimulatedCluster(getattr(request, "param", 1), seed=5) as cluster:
        yield cluster


def test_a_linearizable_read_has_every_command_that_its_watch_has_not_delivered_yet(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def deliver_nothing(timeout_s: float) -> None:
        simulated.run_for(timeout_s)

    ann, bob = (simulated.client().state_machine("journal", Journal()) for _ in range(2))
    assert bob.read(lines_of) == []
    monkeypatch.setattr(bob._follower._watch, "get", deliver_nothing)
    ann.apply("new")
    assert bob.read(lines_of, level="local") == []
    assert bob.read(lines_of) == ["new"]


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_a_local_read_needs_no_cluster_until_it_could_be_too_stale(
    simulated: SimulatedCluster,
) -> None:
    journal = simulated.client().state_machine("journal", Journal())
    journal.apply("old")
    simulated.partition([1], [2], [3])
    simulated.run_for(4)
    assert journal.read(lines_of, level="local") == ["old"]
    simulated.run_for(2)
    with pytest.raises(Unavailable):
        journal.read(lines_of, level="local")
    assert journal.read(lines_of, level="local", stale_s=math.inf) == ["old"]


def test_a_declared_exception_is_the_result_of_the_command(simulated: SimulatedCluster) -> None:
    class Dividing(Journal):
        rejections = (ArithmeticError,)

        def apply(self, command: Any) -> int:
            return super().apply(command if command == "refuse" else 6 // command)

    ann, bob = (simulated.client().state_machine("journal", Dividing()) for _ in range(2))
    with pytest.raises(CommandRejected, match="refused"):
        ann.apply("refuse")
    with pytest.raises(ZeroDivisionError):
        ann.apply(0)
    assert (bob.apply(2), ann.apply(3)) == (1, 2)


def test_saved_states_replace_the_commands(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the store would grow, and each new process would apply every command again."""
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 10)
    monkeypatch.setattr(command_log, "PART_BYTES", 64)
    client = simulated.client()
    copies = [simulated.client().state_machine("journal", Journal()) for _ in range(3)]
    rng = random.Random(1)
    for number in range(200):
        assert rng.choice(copies).apply(number) == number + 1
    assert len(client.range("journal/#log/commands/", prefix=True).items) <= 10
    assert len(client.range("journal/#parts/", prefix=True).items) <= 5  # only the last state
    late = simulated.client().state_machine("journal", Journal())
    for one in (late, *copies):
        assert one.read(lambda machine: machine.lines) == list(range(200))


def test_a_large_state_is_saved_less_often(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 5)
    client = simulated.client()
    journal = client.state_machine("journal", Journal())
    for _ in range(130):
        journal.apply(bytes(1000))
    mark = client.get("journal/#log/marks/state")
    assert mark is not None
    assert 4 <= mark.version <= 6  # each state is about twice as large as the one before


def test_a_process_that_was_far_behind_continues_although_each_read_meets_a_compaction(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 50)
    client = simulated.client()
    slow, fast = (
        simulated.client().state_machine("journal", Journal()),
        client.state_machine("journal", Journal()),
    )
    assert slow.apply(0) == 1
    for number in range(1, 90):
        fast.apply(number)
    read = BlockingBackend.range

    async def compact_and_read(*arguments: Any, **options: Any) -> Any:
        client.admin.compact(client.put("other", "").revision)
        return await read(*arguments, **options)

    monkeypatch.setattr(BlockingBackend, "range", compact_and_read)
    for number in (90, 91):  # with the saved state, and then with its own one
        monkeypatch.setattr(slow._follower._watch, "get", end_as_compacted)
        assert slow.apply(number) == number + 1
    assert slow.read(lines_of) == list(range(92))


def test_a_process_that_starts_while_the_state_is_saved_misses_no_command(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 5)
    early, late = (simulated.client().state_machine("journal", Journal()) for _ in range(2))
    early.apply(0)
    read, numbers = late._follower.log.commands, iter(range(1, 7))

    async def save_and_read(first: Any) -> Any:
        for number in numbers:
            early.apply(number)
        return await read(first)

    monkeypatch.setattr(late._follower.log, "commands", save_and_read)
    assert late.read(lines_of) == list(range(7))


async def end_as_compacted(timeout_s: float) -> None:
    raise Compacted("compacted", 1)


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_no_command_is_lost_or_doubled_while_nodes_fail(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 20)
    copies = [simulated.client().state_machine("journal", Journal()) for _ in range(3)]
    for number in range(120):
        if number % 40 == 10:
            victim = simulated.leader()
            simulated.kill(victim)
        if number % 40 == 30:
            simulated.start(victim)
        assert copies[number % 3].apply(number) == number + 1
    for one in copies:
        assert one.read(lambda machine: machine.lines) == list(range(120))


def test_a_stored_command_is_never_reported_as_not_applied(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    append = command_log.CommandLog.append

    async def append_and_lose_the_quorum(log: Any, data: bytes) -> int:
        revision = await append(log, data)
        simulated.lose_power()
        monkeypatch.setattr(journal._follower._watch, "get", end_as_compacted)
        return revision

    monkeypatch.setattr(command_log.CommandLog, "append", append_and_lose_the_quorum)
    journal = simulated.client().state_machine("journal", Journal())
    with pytest.raises(OutcomeUnknown, match="command was stored"):
        journal.apply("once")


@pytest.mark.parametrize("count", [5, 15])
@pytest.mark.parametrize("reads_first", [False, True])
def test_a_copy_forgets_the_commands_that_a_restored_cluster_does_not_have(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, reads_first: bool, count: int
) -> None:
    """A client sees a restore as a compaction, after which the keys have their earlier values."""
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 10)
    journal = simulated.client().state_machine("journal", Journal())
    for number in range(count):
        journal.apply(number)
    simulated.client().delete("journal/", prefix=True)

    monkeypatch.setattr(journal._follower._watch, "get", end_as_compacted)
    if reads_first:
        assert journal.read(lambda machine: machine.lines) == []
    assert journal.apply("after the restore") == 1


def test_a_local_read_in_asyncio_applies_all_commands_that_have_arrived(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            name = f"copies/local/{(await client.put('copies/local', '')).revision}"
            reader, writer = (
                client.state_machine(name, Journal()),
                client.state_machine(name, Journal()),
            )
            await reader.read(lambda machine: None)
            for number in range(6):  # the events of both watches use the same connection
                await writer.apply(number)
            await writer.apply("the events before this one have arrived")
            assert await reader.read(lambda machine: len(machine.lines), level="local") >= 6

    asyncio.run(main())


def test_misuse_is_refused(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    with pytest.raises(InvalidRequest, match="no method apply"):
        client.state_machine("journal", object())  # type: ignore[type-var]
    with pytest.raises(InvalidRequest, match=r"pass Journal\(\)"):
        client.state_machine("journal", Journal)  # type: ignore[type-var]
    with pytest.raises(InvalidRequest, match="must not be `async`"):
        client.state_machine("journal", type("Waiting", (Journal,), {"apply": asyncio.sleep})())
    for declared in ({"version": "2"}, {"rejections": [Exception]}, {"rejections": KeyError}):
        with pytest.raises(InvalidRequest, match="must be a"):
            client.state_machine("journal", type("Declaring", (Journal,), declared)())
    journal = client.state_machine("journal", Journal())
    with pytest.raises(InvalidRequest, match="a command cannot be stored"):
        journal.apply(object())
    with pytest.raises(InvalidRequest, match="level must be"):
        journal.read(len, level="fresh")  # type: ignore[arg-type]
    with pytest.raises(ClientMisused, match="must not be used from"):
        journal.read(lambda machine: journal.apply("inside"))
    assert journal.apply("outside") == 1
    journal.close()
    for use in (lambda: journal.apply("late"), lambda: journal.read(len)):  # type: ignore[arg-type]
        with pytest.raises(ClientMisused, match="is closed"):
            use()


def test_threads_and_tasks_of_real_clients_share_a_state_machine(
    shared_cluster: SharedCluster,
) -> None:
    client = shared_cluster.client()
    journal = client.state_machine("copies/journal", Journal())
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
            other.state_machine("copies/journal", Journal()) as second,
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


def test_a_burst_needs_about_one_request_for_each_command_even_if_tasks_are_cancelled(
    shared_cluster: SharedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 20)

    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            monkeypatch.setattr(client, "_perform", perform := AsyncMock(wraps=client._perform))
            journal = client.state_machine("copies/burst", Journal())
            tasks = [asyncio.create_task(journal.apply(number)) for number in range(400)]
            await tasks[0]
            for task in tasks[1::7]:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            assert 300 < perform.call_count < 450
            lines = await journal.read(lines_of)
            assert len(set(lines)) == len(lines)
            for number, result in enumerate(results):
                assert tasks[number].cancelled() or result == lines.index(number) + 1

    asyncio.run(main())


def test_calls_that_wait_together_fail_together(shared_cluster: SharedCluster) -> None:
    """Otherwise each of them would read the whole log again, or wait for its own time limit."""

    async def main() -> None:
        async with aio.Client(shared_cluster.endpoints) as client:
            await client.state_machine("copies/failing", Journal()).apply("one")
            machine = Mock(wraps=Journal(), version=0, rejections=())
            machine.apply.side_effect = MemoryError
            journal = client.state_machine("copies/failing", machine)
            calls = [journal.apply(number) for number in range(20)]
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert {type(error) for error in errors} == {MachineStopped}
            assert machine.apply.call_count == 1

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # fork() beside threads
def test_a_copy_works_in_a_process_that_was_forked_in_the_middle_of_a_command(
    shared_cluster: SharedCluster,
) -> None:
    is_inside, may_end = threading.Event(), threading.Event()

    class Pausing(Journal):
        def apply(self, command: Any) -> int:
            count = super().apply(command)
            if not is_inside.is_set():
                is_inside.set()
                may_end.wait()
            return count

    with shared_cluster.client() as client:
        journal = client.state_machine("copies/forked", Pausing())
        thread = threading.Thread(target=journal.apply, args=["parent"])
        thread.start()
        is_inside.wait()
        child = multiprocessing.get_context("fork").Process(
            target=lambda: journal.apply(journal.apply("child")), daemon=True
        )
        child.start()
        may_end.set()
        thread.join()
        child.join(20)
        child.kill()
        assert journal.read(lines_of) == ["parent", "child", 2]


def test_an_asyncio_copy_works_in_one_event_loop_after_another(
    shared_cluster: SharedCluster,
) -> None:
    client = aio.Client(shared_cluster.endpoints)
    journal = client.state_machine("copies/loops", Journal())

    async def burst() -> int:
        return max(await asyncio.gather(*(journal.apply(number) for number in range(3))))

    assert [asyncio.run(burst()), asyncio.run(burst())] == [3, 6]
    asyncio.run(client.close())
