"""A copy of a state machine stops if its state could differ from that of the others."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import ClientMisused, MachineStopped, OutcomeUnknown
from metastore.client.machines import follower


class Ledger:
    """Adds numbers. Raises `failure` once, in the middle of a command."""

    def __init__(self, version: int = 0) -> None:
        self.version = version
        self.state: Any = {"total": 0}
        self.failure: BaseException | None = None

    def apply(self, amount: Any) -> Any:
        self.state["total"] += amount
        failure, self.failure = self.failure, None
        if failure is not None:
            raise failure
        return self.state["total"]

    def snapshot(self) -> Any:
        return self.state

    def restore(self, state: Any) -> None:
        self.state = state


class Tolerant(Ledger):
    def apply(self, amount: Any) -> Any:
        return super().apply(int(amount))


def total_of(machine: Ledger) -> Any:
    return machine.state["total"]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedCluster]:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 5)
    with SimulatedCluster(1, seed=5) as simulated:
        yield simulated


def copy_of(cluster: SimulatedCluster, machine: Ledger) -> Any:
    copy = cluster.client().state_machine("ledger", machine)
    copy.read(total_of)
    return copy


@pytest.mark.parametrize("kind", [MemoryError, asyncio.CancelledError, KeyboardInterrupt])
def test_a_copy_starts_again_after_a_command_has_failed_only_here(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture, kind: type[BaseException]
) -> None:
    machine = Ledger()
    ann, bob = copy_of(cluster, Ledger()), copy_of(cluster, machine)
    ann.apply(500)
    machine.failure = kind()
    with pytest.raises(kind if kind is KeyboardInterrupt else MachineStopped):
        bob.read(total_of)
    assert kind is KeyboardInterrupt or f"failed with {kind.__name__}" in caplog.text
    assert bob.read(total_of, level="local") == 500


def test_a_command_that_fails_everywhere_stops_all_copies_until_it_is_skipped(
    cluster: SimulatedCluster,
) -> None:
    ann, tolerant = copy_of(cluster, Ledger()), copy_of(cluster, Tolerant())
    ann.apply(1)
    with pytest.raises(OutcomeUnknown, match="TypeError"):
        ann.apply("20")
    with pytest.raises(MachineStopped) as stopped:
        ann.apply(300)  # is not stored
    assert tolerant.apply(4000) == 4021
    revision = stopped.value.revision
    assert f"skip({revision})" in str(stopped.value)
    assert [ann.skip(revision - 1), ann.skip(revision), ann.skip(revision)] == [False, True, False]
    for one in (ann, tolerant, copy_of(cluster, Ledger())):
        assert one.read(total_of) == 4001


def test_a_state_that_contains_a_skipped_command_is_not_saved(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann, tolerant = copy_of(cluster, Ledger()), copy_of(cluster, Tolerant())
    save = tolerant._follower.log.save

    async def skip_and_save(*point: Any) -> None:
        with pytest.raises(MachineStopped) as stopped:
            ann.read(total_of)
        assert ann.skip(stopped.value.revision)
        await save(*point)

    monkeypatch.setattr(tolerant._follower.log, "save", skip_and_save)
    for amount in (1, "20", 1, 1, 1):
        tolerant.apply(amount)
    assert copy_of(cluster, Ledger()).read(total_of) == 4


def test_a_newer_version_gets_past_a_command_that_fails_everywhere(
    cluster: SimulatedCluster,
) -> None:
    with pytest.raises(OutcomeUnknown):
        copy_of(cluster, Ledger()).apply("20")
    assert copy_of(cluster, Tolerant(version=1)).apply(1) == 21


def test_old_processes_work_until_a_newer_version_writes(
    cluster: SimulatedCluster,
) -> None:
    writer, reader = copy_of(cluster, Ledger(9)), copy_of(cluster, Ledger(9))
    new = copy_of(cluster, Ledger(10))
    for _ in range(7):
        writer.apply(1)
    assert new.read(total_of) == 7
    assert writer.apply(1) == 8
    assert new.apply(10) == 18
    for call in (
        lambda: writer.apply(100),
        lambda: reader.read(total_of),
        lambda: copy_of(cluster, Ledger(9)),
    ):
        with pytest.raises(MachineStopped, match="upgrade this process"):
            call()
    for _ in range(4):  # afterwards, the saved state has replaced all commands
        last = new.apply(0)
        if not cluster.client().range("ledger/#log/commands/", prefix=True).items:
            break
    with pytest.raises(MachineStopped, match="upgrade this process"):
        copy_of(cluster, Ledger(9))
    assert copy_of(cluster, Ledger(11)).apply(1) == last + 1 == 19


def test_a_copy_whose_state_differs_from_a_saved_one_reports_it_and_starts_again(
    cluster: SimulatedCluster,
) -> None:
    ann, bob = copy_of(cluster, Ledger()), copy_of(cluster, Ledger())
    ann.apply(1)
    bob.read(lambda machine: machine.state.update(total=1000))
    for _ in range(12):
        ann.apply(1)
    with pytest.raises(MachineStopped, match="differs from the one that another process"):
        bob.read(total_of)
    assert bob.read(total_of) == 13


def test_a_newer_version_can_have_another_form_of_the_state(cluster: SimulatedCluster) -> None:
    class Extended(Ledger):
        def restore(self, state: Any) -> None:
            self.state = {"currency": "EUR"} | state

    old, new = copy_of(cluster, Ledger()), copy_of(cluster, Extended(version=1))
    for _ in range(7):
        old.apply(1)
    assert new.read(total_of) == copy_of(cluster, Extended(version=1)).read(total_of) == 7


class WithDefaultdict(Ledger):
    def apply(self, amount: Any) -> Any:
        self.state["by name"] = defaultdict(int)


class Forgetful(Ledger):
    def restore(self, state: Any) -> None:
        self.state = {"total": 0}


@pytest.mark.parametrize(
    ("kind", "reason"), [(WithDefaultdict, "defaultdict"), (Forgetful, "does not return the state")]
)
def test_a_state_that_would_not_come_back_is_refused_at_the_first_command(
    cluster: SimulatedCluster, kind: type[Ledger], reason: str
) -> None:
    with pytest.raises(OutcomeUnknown, match=reason):
        copy_of(cluster, kind()).apply(1)


def test_an_object_that_is_opened_again_applies_each_command_once(
    cluster: SimulatedCluster,
) -> None:
    machine = Ledger()
    for total in (1, 2, 3):
        with copy_of(cluster, machine) as ledger:
            assert ledger.apply(1) == total
            with pytest.raises(ClientMisused, match="in use by the state machine 'ledger'"):
                copy_of(cluster, machine)
