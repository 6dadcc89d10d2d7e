"""The calls for one group, and the search for blocked groups. test_group_model.py compares them
with a model on both engines."""

import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from itertools import batched
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, DoNotRetry, InvalidRequest, QueueInfo, ops
from metastore.activity import blocked_groups
from metastore.activity.findings import judge_queue
from metastore.activity.messages import MESSAGE_STATES
from metastore.client.activity import queue_control
from metastore.client.activity.queue_lookup import PAGE_MESSAGES
from metastore.client.connections.request import results_of
from metastore.client.tests.failing_requests import keys_of
from metastore.client.tests.queues.test_queue import take
from metastore.transport.protocol.operations import Cancel


def fill(client: Client, sizes: dict[str, int]) -> None:
    puts = [ops.enqueue("calls", str(n), group=name) for name in sizes for n in range(sizes[name])]
    for batch in batched(puts, 2000, strict=False):
        client.batch(batch)


def info_of(client: Client) -> QueueInfo:
    (info,) = client.activity().queues
    return info


def after_each_request(client: Client, action: Callable[[Sequence[Any], Any], object]) -> None:
    """Calls `action` with the operations and their results."""
    perform = client._perform

    def observed(operations: Sequence[Any], *others: Any) -> Any:
        request = perform(operations, *others)
        action(operations, results_of(request))
        return request

    client._perform = observed


def test_a_queue_has_the_name_that_its_messages_report(simulated: SimulatedCluster) -> None:
    queue = simulated.client().namespace("shop/").queue(b"calls\xff")
    queue.put("")
    with take(queue) as message:
        assert queue.name == message.queue == "calls\udcff"


@pytest.mark.parametrize("group", [None, "", b"", 17, "g" * 257])
def test_a_purge_with_an_invalid_group_deletes_nothing(
    simulated: SimulatedCluster, group: object
) -> None:
    queue = simulated.client().queue("calls")
    queue.put("kept")
    with pytest.raises(InvalidRequest, match="group must") as refusal:
        queue.purge(group=group)
    assert (queue.count(), "pass None" in str(refusal.value)) == (1, False)


def test_a_purge_keeps_other_groups_dead_letters_and_a_taken_message(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    fill(client, {"ann": 4})
    take(queue).fail(DoNotRetry())
    with queue.take(1):
        fill(client, {"anna": 2})
        assert (queue.purge(group="ann"), queue.count(group="ann"), queue.count()) == (2, 1, 3)
    assert (queue.purge(group="anna"), queue.purge(group="nobody")) == (2, 0)
    (letter,) = queue.messages("dead", group="ann")
    assert queue.discard(letter)
    assert keys_of(client) == []


def test_a_worker_skips_no_message_during_a_purge(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(operations: Sequence[Any], _: object) -> None:
        if isinstance(operations[0], Cancel) and (message := worker.take(0.1)):
            handled.append(int(message.text))
            message.done()

    monkeypatch.setattr(queue_control, "MESSAGES_PER_REQUEST", 3)
    client, worker, handled = simulated.client(), simulated.client().queue("calls"), []
    fill(client, {"ann": 20})
    after_each_request(client, work)
    purged = client.queue("calls").purge(group="ann")
    assert 0 < purged < 20
    assert (handled, worker.count()) == (list(range(20 - purged)), 0)


def test_a_listing_of_several_pages_stays_in_its_group(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    fill(client, {str(n): PAGE_MESSAGES + 10 for n in range(3)})
    for name in "012":  # groups are stored in the order of their digests
        listed = client.queue("calls").messages("blocked", group=name)
        expected = [(name, str(n)) for n in range(1, PAGE_MESSAGES + 10)]
        assert [(one.group, one.text) for one in listed] == expected


def test_the_cost_for_one_group_does_not_depend_on_the_others(simulated: SimulatedCluster) -> None:
    def keys_read(others: int) -> list[int]:
        whole, counts = simulated.client(), []
        client = whole.namespace(f"{others}/")
        fill(client, {"ann": 5} | {str(n): 2 for n in range(others)})
        after_each_request(
            whole, lambda _, results: counts.extend(getattr(one, "count", 0) for one in results)
        )
        queue = client.queue("calls")
        listed = [one for state in MESSAGE_STATES for one in queue.messages(state, group="ann")]
        assert (len(listed), queue.count(group="ann"), queue.purge(group="ann")) == (5, 5, 5)
        return counts

    assert keys_read(1) == keys_read(300) != []


def test_groups_yields_each_group_once_although_they_advance(simulated: SimulatedCluster) -> None:
    def advance(*_: object) -> None:
        """Replaces every message, but leaves no group empty."""
        fill(other, dict.fromkeys(names, 1))
        firsts = [worker.take_many(200, 0) for _ in range(3)]
        assert sum(map(len, firsts)) == len(names)
        for messages in firsts:
            worker.done_many(messages)

    client, other, names = simulated.client(), simulated.client(), [str(n) for n in range(600)]
    worker = other.queue("calls")
    fill(client, dict.fromkeys(names, 1))
    after_each_request(client, advance)
    assert sorted(one.name for one in client.queue("calls").groups()) == sorted(names)


def test_a_failing_group_is_found_behind_scheduled_messages_and_equal_errors(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    client.batch([ops.enqueue("calls", "", delay_s=60)] * 25)
    fill(client, {str(n): 2 for n in range(6)} | {"ann": 201})
    messages = queue.take_many(7, 0)
    for message in messages:
        message.fail("HTTP 503")
    info = info_of(client)
    ann, *others = info.blocked_groups
    assert (ann.name, ann.blocked_count, ann.first_id) == ("ann", 200, messages[-1].id)
    assert (ann.first_attempts, ann.first_due) == (1, queue.message(ann.first_id).due)
    states = [(one.first_state, one.first_reason) for one in (ann, *others)]
    assert states == [("delayed", "HTTP 503")] * 7
    assert (info.unlisted_blocked_count, info.are_groups_sampled) == (0, False)


def test_failed_groups_come_before_larger_ones_that_flow(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    fill(client, {"ann": 3, "bob": 4})
    for message in queue.take_many(2, 0):
        message.fail("HTTP 503")
    fill(client, {str(n): 10 for n in range(14)})
    groups = info_of(client).blocked_groups
    assert [one.name for one in groups[:2]] == ["bob", "ann"]
    assert [one.blocked_count for one in groups[2:]] == [9] * 8


def test_the_list_has_the_largest_groups_and_the_oldest(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    fill(client, {"old": 2})
    simulated.run_for(5)
    fill(client, {str(n): n + 1 for n in range(2, 15)})
    info = info_of(client)
    assert [one.name for one in info.blocked_groups] == [*map(str, range(14, 4, -1)), "old"]
    assert (info.unlisted_blocked_count, info.are_groups_sampled) == (2 + 3 + 4, False)


def test_a_sample_says_so_and_a_few_blocked_groups_among_many_are_all_found(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocked_groups, "GROUPS_MAX", 5)
    monkeypatch.setattr(blocked_groups, "BLOCKED_PAGE_KEYS", 2)
    client = simulated.client()
    fill(client, {str(n): 1 for n in range(150)} | {f"flood {n}": 20 - n for n in range(9)})
    info = info_of(client)
    assert [one.name for one in info.blocked_groups] == [f"flood {n}" for n in range(9)]
    assert not info.are_groups_sampled

    fill(client, {str(n): 1 for n in range(150)})
    info = info_of(client)
    listed = sum(one.blocked_count for one in info.blocked_groups)
    assert info.are_groups_sampled
    assert listed + info.unlisted_blocked_count == info.blocked_count


@pytest.mark.parametrize("moment", range(1, 30))
def test_a_message_that_ends_during_the_search_is_no_crash_and_hides_no_group(
    simulated: SimulatedCluster, moment: int
) -> None:
    def finish(*_: object) -> None:
        requests.append(None)
        if len(requests) == moment:
            message.done()

    client, requests = simulated.client(), []
    fill(client, {"ann": 3})
    message = take(simulated.client().queue("calls"))
    after_each_request(client, finish)
    (group,) = info_of(client).blocked_groups
    assert (group.name, group.first_reason) == ("ann", "")
    assert len(requests) < 30
    if len(requests) < moment:
        message.done()


def test_the_finding_names_the_group_and_a_command_that_shows_it(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client().namespace("my shop/")
    fill(client, {"ann's $HOME": 201})
    message = take(client.queue("calls", retry_delay_s=1800))
    message.fail("HTTP 503\nsecond line")
    info = info_of(client)
    later = info.blocked_since + timedelta(minutes=16)

    def command(**changes: Any) -> list[str]:
        (finding,) = judge_queue(replace(info, **changes), later)
        return shlex.split(finding.advice.split("`")[1])[2:]

    (finding,) = judge_queue(info, later)
    assert "200 messages" in finding.text
    assert '"ann\'s $HOME"' in finding.text
    assert finding.text.endswith(f"{message.id} (HTTP 503)")
    assert command() == ["my shop/calls", "--group", "ann's $HOME"]
    assert command(is_paused=True) == ["my shop/calls", "--resume"]
    assert command(namespace="-") == ["--group", "ann's $HOME", "--", "-calls"]
    assert command(blocked_groups=()) == ["my shop/calls"]
