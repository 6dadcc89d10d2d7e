"""The limit that all workers of a queue share, and the cancellation of messages."""

from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import DoNotRetry, InvalidRequest, RetryAfter, ops
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.advancing import advance_messages
from metastore.client.tests.failing_requests import count_requests, keys_of
from metastore.client.tests.queues.test_queue import take
from metastore.node.services.queue_line import PATIENCE_S
from metastore.transport.protocol.operations import Claim, Ending, Operation, Settle
from metastore.transport.protocol.queue_keys import TAKEN

PREFIX = b"_queues/calls/#"
YEAR_S = 365 * 86_400


@pytest.mark.parametrize("ending", [*Ending, None])
def test_a_worker_waits_without_requests_and_a_freed_slot_goes_to_the_most_urgent_message(
    simulated: SimulatedCluster, ending: Ending | None
) -> None:
    client, other = simulated.client(), simulated.client()
    queue, lease_id = client.queue("calls", limit=1), other.lease(60).id
    queue.put("first")
    other.batch([Claim(PREFIX, 1, lease_id, 1)])
    (claim,) = other.range(PREFIX + TAKEN, prefix=True)
    queue.put("bulk")
    queue.put("delayed", delay_s=5)
    free: Operation = ops.lease_revoke(lease_id)
    if ending is not None:
        index_key = claim.key.removeprefix(PREFIX + TAKEN)
        free = Settle(PREFIX, index_key, lease_id, claim.mod_revision, ending, 10_000, b"")
    pipeline, freed_at = other.pipeline(), simulated.now + 20
    simulated.at(10, lambda: pipeline.batch([urgent]) and None)
    simulated.at(20, lambda: pipeline.batch([free]) and None)
    urgent, requests = ops.enqueue("calls", "urgent", priority=1), count_requests(client)
    with take(queue, 30) as message:
        assert (message.text, requests()) == ("urgent", 2)
        assert freed_at < simulated.now < freed_at + 0.1


def test_a_worker_at_its_limit_neither_polls_nor_claims_for_slots_that_others_refill(
    simulated: SimulatedCluster,
) -> None:
    client, busy = simulated.client(), simulated.client().pipeline()
    client.batch([*[ops.enqueue("calls", "")] * 200, Claim(PREFIX, 1, 0, 1)])
    refill = [ops.delete(PREFIX + TAKEN, prefix=True), Claim(PREFIX, 1, 0, 1)]
    for number in range(50):
        simulated.at(1 + number, lambda: busy.batch(refill) and None)
    requests = count_requests(client)
    assert client.queue("calls", limit=1).take(timeout_s=200) is None
    assert requests() == 1


@pytest.mark.parametrize("cause", ["no route", RetryAfter(60), DoNotRetry()], ids=repr)
@pytest.mark.parametrize(("limit", "timeout_s", "count"), [(1, 9, 2), (1, 0, 0), (None, 9, 0)])
def test_a_worker_that_keeps_failing_leaves_its_slot_free_until_another_can_claim(
    simulated: SimulatedCluster, cause: Any, limit: int | None, timeout_s: int, count: int
) -> None:
    client, pauses = simulated.client(), []
    client.batch([ops.enqueue("calls", "")] * 70)
    for number in range(70):
        asked_at = simulated.now
        with take(client.queue("calls", limit=limit), timeout_s) as message:
            if simulated.now - asked_at > 5 * PATIENCE_S:
                pauses.append(number)
            simulated.run_for(0.1)
            if number < 40 or number % 5:  # from then on, every fifth call succeeds
                message.fail(cause)
    assert len(pauses) == count, "expected 40 failing calls to span one pause interval, not two"
    assert pauses[:1] in ([], [5])


def test_a_take_without_waiting_uses_the_slot_of_a_message_that_it_buries(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue, lease_id = client.queue("calls", limit=1, max_attempts=1), client.lease(60).id
    queue.put("poison")
    queue.put("good")
    client.batch([Claim(PREFIX, 1, lease_id, 1), ops.lease_revoke(lease_id)])
    with take(queue, 0) as message:
        assert message.text == "good"


def test_each_queue_of_take_many_has_its_own_limit(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    one, two = client.queue("one", limit=1), client.queue("two", limit=2)
    client.batch([ops.enqueue(name, name) for name in ("one", "two") * 5])
    taken = [message for _ in range(3) for message in one.take_many(9, 1, others=[two])]
    assert sorted(message.text for message in taken) == ["one", "two", "two"]
    refilled = two.take_many(9, 0, done=taken)
    assert (len(refilled), two.done_many(refilled)) == (2, [])


def test_a_cancelled_message_is_not_delivered_and_leaves_no_key(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.namespace("app/").queue("calls", retry_delay_s=YEAR_S)
    ids = [queue.put("failing"), queue.put("ready"), queue.put("late", delay_s=YEAR_S)]
    with take(queue) as message:
        assert not queue.cancel(message.id)
        message.fail()
    run(advance_messages(queue._backend, 60))
    assert not client.queue("calls").cancel(ids[1]), "cancel must not cross namespaces"
    assert [queue.cancel(one) for one in ids * 2] == [True] * 3 + [False] * 3
    assert (queue.take(0), queue.count(), keys_of(client)) == (None, 0, [])


def test_a_purge_leaves_no_key_of_a_delayed_message(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.queue("calls").put("late", delay_s=YEAR_S)
    assert (client.queue("calls").purge(), keys_of(client)) == (1, [])


@pytest.mark.parametrize("wrong", [-1, True, 1.5, "two", 10**20])
def test_invalid_limits_and_ids_are_refused(simulated: SimulatedCluster, wrong: Any) -> None:
    client = simulated.client()
    for limit in (wrong, 0, 10_001):
        with pytest.raises(InvalidRequest, match="limit must be an integer"):
            client.queue("calls", limit=limit)
    with pytest.raises(InvalidRequest, match="is not a message ID"):
        client.queue("calls").cancel(wrong)
