"""A recipe ignores the recipes and the plain keys below its name."""

from contextlib import ExitStack

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client
from metastore.client.machines import follower

PARTS = "a parts log log/commands log/marks workers state state/state messages taken attempts dead"


class Total:
    total = 0

    def apply(self, amount: int) -> int:
        self.total += amount
        return self.total

    def snapshot(self) -> int:
        return self.total

    def restore(self, state: int) -> None:
        self.total = state


def use_every_recipe(client: Client, name: str, stack: ExitStack) -> None:
    assert client.counter(name).add() == 1
    stack.enter_context(client.semaphore(name, 1, blocking=False))
    stack.enter_context(client.lock(name, blocking=False))
    assert client.election(name).leader() is None
    stack.enter_context(client.election(name, timeout_s=0))
    assert not client.barrier(name, 2).wait(0)
    assert client.barrier(name, 1).wait(0)
    assert client.queue(name).take(0) is None
    client.queue(name).put("a message")
    stack.enter_context(client.registry(name).register("plain"))
    with client.registry(name).mirror() as mirror:
        assert list(mirror) == list(client.registry(name).workers()) == ["plain"]
    with client.state_machine(name, Total()) as machine:
        assert [machine.apply(1) for _ in range(3)] == [1, 2, 3]
    assert client.once(name, lambda: None)


def test_no_recipe_changes_or_uses_what_is_below_its_name(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "SAVE_COMMANDS", 2)
    client = simulated.client()
    with ExitStack() as neighbours:
        for name in ["stocks", *(f"stock/{part}" for part in PARTS.split())]:
            client.put(f"{name}/plain", "7")
            client.put(f"{name}/#17", "7")
            use_every_recipe(client, name, neighbours)
        before = client.range("", prefix=True).items
        with ExitStack() as stack:
            use_every_recipe(client, "stock", stack)
        after = client.range("", prefix=True).items
        assert [item for item in before if item not in after] == []


def test_locks_elections_semaphores_and_barriers_stay_out_of_the_keys_of_the_program(
    simulated: SimulatedCluster,
) -> None:
    client, name = simulated.client(), "invoice/17"
    client.put(name, "5")
    with client.lock(name), client.election(name), client.semaphore(name, 2):
        assert client.barrier(name, 1).wait(0)
        assert [item.key for item in client.scan("invoice/", prefix=True)] == [name.encode()]
        client.delete("invoice/", prefix=True)
        assert client.lock(name).acquire(blocking=False) is None
