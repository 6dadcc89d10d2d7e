"""Operations of many calls in one request: their order, their limits, and whose error is whose."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from metastore.etcd import batcher
from metastore.etcd.batcher import Batcher
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.transport.protocol.operations import LeaseKeepAlive, Operation
from metastore.transport.protocol.results import Failure, Ok, Result, StoreOk

CALLER = Caller()
REFUSED = ApiError(Status.INVALID_ARGUMENT, "no")
LOST = ApiError(Status.UNAVAILABLE, "etcdserver: request timed out")


class Node:
    """Carries out keep-alives of numbers. A request with the number `bad` is refused as a whole.
    A request with the number `wrong` gets an error only for that operation."""

    def __init__(self) -> None:
        self.requests: list[Sequence[int]] = []
        self.alone: list[int] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.bad = self.wrong = 0
        self.failure: Exception | None = None
        self.dropped: set[int] = set()
        self.outcomes: dict[int, Ok | Exception] = {}
        self.batcher = Batcher(self._execute, self._execute_alone)

    async def _execute(self, operations: Sequence[Operation]) -> Sequence[Result]:
        numbers = [operation.lease for operation in operations]
        self.requests.append(numbers)
        await self.gate.wait()
        if self.failure is not None:
            raise self.failure
        if self.bad in numbers:
            raise REFUSED
        return [
            Failure(3, "wrong") if number == self.wrong else StoreOk(number) for number in numbers
        ]

    async def _execute_alone(self, _: Caller, operation: Operation) -> Result:
        self.alone.append(operation.lease)
        if operation.lease in (self.bad, self.wrong):
            raise REFUSED
        return StoreOk(operation.lease)

    def add(self, *numbers: int) -> None:
        for number in numbers:
            self.batcher.add(
                LeaseKeepAlive(number),
                CALLER,
                lambda found, n=number: self.outcomes.update({n: found}),
                lambda n=number: n in self.dropped,
            )

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await asyncio.sleep(0)


@pytest.fixture
def node() -> Node:
    return Node()


async def test_operations_of_one_turn_share_a_request_and_each_gets_its_own_result(
    node: Node,
) -> None:
    node.add(1, 2, 3)
    assert not node.batcher.is_idle
    await node.until(lambda: len(node.outcomes) == 3)
    assert node.requests == [[1, 2, 3]]
    assert node.outcomes == {1: StoreOk(1), 2: StoreOk(2), 3: StoreOk(3)}
    await node.until(lambda: node.batcher.is_idle)


async def test_operations_wait_while_the_maximum_number_of_requests_is_running(node: Node) -> None:
    node.batcher = Batcher(node._execute, node._execute_alone, batch_size_max=4)
    node.gate.clear()
    node.add(*range(1, 12))
    await node.until(lambda: len(node.requests) == batcher.REQUESTS_MAX)
    node.add(*range(12, 15))
    for _ in range(10):
        await asyncio.sleep(0)
    assert len(node.requests) == batcher.REQUESTS_MAX
    node.gate.set()
    await node.until(lambda: len(node.outcomes) == 14)
    assert node.requests == [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12], [13, 14]]


async def test_one_refused_operation_does_not_fail_the_others_of_its_request(node: Node) -> None:
    node.bad = 2
    node.add(1, 2, 3)
    await node.until(lambda: len(node.outcomes) == 3)
    assert node.outcomes == {1: StoreOk(1), 2: REFUSED, 3: StoreOk(3)}
    assert node.alone == [1, 2, 3]
    node.wrong, node.bad = 5, 0
    node.add(4, 5, 6)
    await node.until(lambda: len(node.outcomes) == 6)
    assert (node.outcomes[5], node.alone[3:]) == (REFUSED, [5])


async def test_operations_are_not_repeated_if_the_node_may_have_carried_them_out(
    node: Node,
) -> None:
    for node.failure in (LOST, ZeroDivisionError()):
        node.outcomes.clear()
        node.add(1, 2)
        await node.until(lambda: len(node.outcomes) == 2)
        assert node.outcomes == {1: node.failure, 2: node.failure}
    assert node.alone == []


async def test_a_call_that_cannot_take_its_outcome_gets_the_error_and_does_not_stop_the_others(
    node: Node,
) -> None:
    taken: list[Any] = []

    def on_result(outcome: Any) -> None:
        taken.append(outcome)
        [].pop()

    node.batcher.add(LeaseKeepAlive(1), CALLER, on_result, bool)
    node.add(2)
    await node.until(lambda: len(node.outcomes) == 1)
    assert taken[0] == StoreOk(1)
    assert isinstance(taken[1], IndexError)


async def test_operations_of_ended_calls_are_not_sent(node: Node) -> None:
    node.dropped = {1, 3, 5}
    node.add(1, 2)
    await node.until(lambda: len(node.outcomes) == 1)
    node.add(3)
    await node.until(lambda: node.batcher.is_idle)
    node.wrong = 5
    node.dropped = set()
    node.gate.clear()
    node.add(5)
    await node.until(lambda: len(node.requests) == 2)
    node.dropped = {5}
    node.gate.set()
    await node.until(lambda: node.batcher.is_idle)
    assert (node.requests, node.alone) == ([[2], [5]], [])


async def test_an_operation_that_waited_too_long_is_not_sent(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.gate.clear()
    node.add(1)
    await node.until(lambda: len(node.requests) == 1)
    node.add(2)
    await node.until(lambda: len(node.requests) == 2)
    monkeypatch.setattr(batcher, "WAIT_S", 0.0)
    node.add(3)  # waits for one of the others
    node.gate.set()
    await node.until(lambda: len(node.outcomes) == 3)
    assert node.requests == [[1], [2]]
    assert getattr(node.outcomes[3], "code", None) == Status.UNAVAILABLE
