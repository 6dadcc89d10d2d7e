"""How the listings, the findings and `purge` treat properties, group limits and cancelled runs."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, DoNotRetry, QueueInfo, ResponseTooLarge, ops
from metastore.activity.findings import judge_queue
from metastore.activity.messages import MESSAGE_STATES
from metastore.activity.queue_listing import read_queues, with_messages
from metastore.activity.queues import ConsumerRecord, extended_queue
from metastore.client.activity import queue_lookup
from metastore.client.activity.queue_lookup import PAGE_MESSAGES
from metastore.client.activity.reading import RequestReader
from metastore.client.process.coroutine_runner import run
from metastore.client.tests.failing_requests import keys_of
from metastore.client.tests.queues.test_one_group import after_each_request, fill, info_of
from metastore.client.tests.queues.test_queue import take
from metastore.metrics.queue_gauges import QueueGauges, read_gauges
from metastore.transport.protocol.operations import Claim

PREFIX = b"_queues/calls/#"
SECRET = "Bearer s3cret"


def send(client: Client, count: int, group: str = "ann", **options: Any) -> list[str]:
    queue = client.queue("calls")
    return [queue.put(str(n), group=group, **{"group_limit": 3} | options) for n in range(count)]


def states_of(client: Client, group: str | None = None) -> dict[str, list[str]]:
    queue = client.queue("calls")
    found = {one: [m.id for m in queue.messages(one, group=group)] for one in MESSAGE_STATES}
    return {state: sorted(ids, key=int) for state, ids in found.items() if ids}


def info_at(client: Client, now: datetime) -> QueueInfo:
    return run(read_queues(RequestReader(client._make_backend()), b"", [b"calls"], now))[0]


def consume(client: Client, count: int, late_after_s: int = 300) -> None:
    """Takes messages as a consumer whose calls are probably hung after this time."""
    lease = client.lease(3600).id
    record = ConsumerRecord(function="send", late_after_s=late_after_s).encode()
    client.put(PREFIX + b"consumers/%x-1@consumer,web,9,1" % lease, record, lease=lease)
    client.batch([Claim(PREFIX, count, lease, None)])


def test_a_message_has_its_properties_but_its_repr_has_no_header(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("calls")
    options = {"headers": {"auth": SECRET}, "expires_s": 60, "max_attempts": 4}
    info = queue.message(queue.put("", group="ann", group_limit=3, **options))
    assert (info.headers, info.max_attempts, info.group_limit) == ({"auth": SECRET}, 4, 3)
    assert info.expires == info.due + timedelta(seconds=60)
    assert SECRET not in repr(info)
    assert hash(info) == hash(replace(info, headers={}))
    plain = queue.message(queue.put("", group="bob"))
    assert (plain.headers, plain.expires, plain.group_limit, plain.max_attempts) == (
        {},
        *[None] * 3,
    )


@pytest.mark.parametrize("priority", [0, 7])
def test_each_message_of_a_limited_group_is_counted_listed_and_found(
    simulated: SimulatedCluster, priority: int
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    ids = send(client, 7, priority=priority)
    (scheduled,) = send(client, 1, delay_s=600)
    failed, running = queue.take_many(2, 0)
    failed.fail("HTTP 503")
    expected = {
        "taken": [running.id],
        "ready": ids[2:4],
        "blocked": ids[4:],
        "delayed": [failed.id, scheduled],
    }
    assert states_of(client) == expected
    send(client, 5, "bob", delay_s=600)
    assert (states_of(client, "ann"), queue.count(group="ann")) == (expected, 8)
    for state, listed in expected.items():
        for info in map(queue.message, listed):
            behind = 3 if state in ("taken", "ready") else 0
            assert (info.state, info.slot_count, info.blocked_count) == (state, 3, behind)
    assert (queue.purge(group="ann"), queue.count(group="ann"), queue.count()) == (7, 1, 6)
    running.done()
    assert (queue.purge(), keys_of(client)) == (5, [])


@pytest.mark.parametrize("scope", [{}, {"group": "ann"}])
def test_a_blocked_retry_keeps_its_attempts_and_is_purged(
    simulated: SimulatedCluster, scope: dict[str, str]
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    retry, *_ = send(client, 3, group_limit=1)
    take(queue).fail("HTTP 503")
    with take(queue):
        assert queue.retry_now(retry)
        assert states_of(client, "ann")["ready"] == [retry]
        assert queue.take(0) is None  # the claim returns it to the end of its group
        *_, last = queue.messages("blocked", group="ann")
        assert (last.id, last.attempts, last.reason) == (retry, 1, "HTTP 503")
        assert queue.message(retry) == last
        assert queue.purge(**scope) == 2
    assert keys_of(client) == []


def test_a_retry_is_not_mistaken_for_the_message_at_its_former_position(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    _, retry = send(client, 2, group_limit=1, priority=5)
    take(queue).done()
    take(queue).fail("HTTP 503")
    send(client, 2, group_limit=1)
    assert queue.retry_now(retry)
    assert (queue.message(retry).id, queue.message(retry).state) == (retry, "ready")


def test_a_listing_of_many_waiting_messages_of_a_group_omits_those_sent_later(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    ids = send(client, 2 * PAGE_MESSAGES + 1, delay_s=600)
    listed = []
    for message in client.queue("calls").messages("delayed", group="ann"):
        listed.append(message.id)
        send(client, 1, delay_s=600)
        assert len(listed) <= len(ids)
    assert listed == ids


@pytest.mark.parametrize(("state", "listed_count"), [("delayed", 1500), ("ready", 0)])
def test_the_pages_of_a_limited_group_grow(
    simulated: SimulatedCluster, state: Any, listed_count: int
) -> None:
    client = simulated.client()
    client.batch([ops.enqueue("calls", "", group="ann", group_limit=3, delay_s=600)] * 1500)
    requests: list[object] = []
    after_each_request(client, lambda operations, _: requests.append(operations))
    assert len(list(client.queue("calls").messages(state, group="ann"))) == listed_count
    assert len(requests) < 150


@pytest.mark.parametrize("page_keys", [1, 2, 5, 500])
def test_groups_yields_each_group_once_also_if_it_has_no_slot_in_use(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, page_keys: int
) -> None:
    monkeypatch.setattr(queue_lookup, "BATCH_OPERATIONS", page_keys)
    client, expected = simulated.client(), []
    for number in range(1, 16):
        name, ready_count = str(number), number % 5
        waiting = send(client, number % 4, name, delay_s=600)
        first_id, *_ = send(client, ready_count, name) + waiting
        expected.append((name, first_id, 3, min(3, ready_count), max(0, ready_count - 3)))
    expected.append(("ordered", send(client, 2, "ordered", group_limit=None)[0], None, 1, 1))
    found = [
        (one.name, one.first_id, one.group_limit, one.slot_count, one.blocked_count)
        for one in client.queue("calls").groups()
    ]
    assert sorted(found) == sorted(expected)


def test_groups_reads_smaller_pages_if_the_headers_exceed_a_reply(
    simulated: SimulatedCluster,
) -> None:
    def refuse(operations: Sequence[Any], _: object) -> None:
        if len(operations) > 70 and b"#attached/" in operations[0].key:
            raise ResponseTooLarge("too large")

    client = simulated.client()
    client.batch([ops.enqueue("calls", "", group=str(n), group_limit=2) for n in range(100)])
    after_each_request(client, refuse)
    assert [one.group_limit for one in client.queue("calls").groups()] == [2] * 100


def test_a_queue_without_properties_costs_no_request_for_them(simulated: SimulatedCluster) -> None:
    client, requests = simulated.client(), []
    fill(client, {"ann": 9, "bob": 9})
    after_each_request(client, lambda operations, _: requests.append(operations))
    assert len(list(client.queue("calls").groups())) == len(info_of(client).blocked_groups) == 2
    assert states_of(client)
    reads = [
        one.key for ops_ in requests for one in ops_ if one.key.startswith(PREFIX + b"attached/")
    ]
    assert set(reads) == {PREFIX + b"attached/"}
    assert not any(len(one) == 1 and one[0].key in reads for one in requests)


@pytest.mark.parametrize(
    "options",
    [{}, {"priority": 9}, {"group": "ann", "group_limit": 2}, {"unique": "n", "priority": 9}],
)
def test_a_cancelled_message_is_shown_until_its_run_ends(
    simulated: SimulatedCluster, options: dict[str, Any]
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    message_id = queue.put("body", **options)
    with take(queue):
        assert not queue.message(message_id).is_cancelled
        if "unique" in options:
            queue.put("new", replace=True, **options)
        else:
            assert queue.cancel(message_id, running=True)
        info = queue.message(message_id)
        assert (info.state, info.body, info.is_cancelled) == ("taken", b"", True)
        assert list(queue.messages("taken", group=options.get("group"))) == [info]
        overview = run(with_messages(RequestReader(client._make_backend()), info_of(client), 20))
        assert overview.taken_messages == (info,)
    assert queue.message(message_id) is None


@pytest.mark.parametrize("group", [None, "ann"])
def test_a_message_that_finishes_during_the_overview_is_not_called_cancelled(
    simulated: SimulatedCluster, group: str | None
) -> None:
    def finish(operations: Sequence[Any], _: object) -> None:
        if operations[0].key.startswith(PREFIX + b"ready/") and not operations[0].range_end:
            message.done()

    client = simulated.client()
    client.queue("calls").put("", group=group)
    message, info = take(simulated.client().queue("calls")), info_of(client)
    after_each_request(client, finish)
    assert run(with_messages(RequestReader(client._make_backend()), info, 20)).taken_messages == ()


def test_a_purge_deletes_only_the_properties_that_have_no_message(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    discarded, dead, running = (queue.put("", headers={"n": str(n)}) for n in range(3))
    for _ in range(2):
        take(queue).fail(DoNotRetry())
    with take(queue):
        queue.cancel(running, running=True)
        for kind in (b"attributes/", b"bodies/", b"dead/"):  # as the discard of release 0.3 does
            client.delete(PREFIX + kind + discarded.zfill(20).encode(), prefix=True)
        assert queue.purge() == 0
        assert [queue.message(one).headers for one in (dead, running)] == [{"n": "1"}, {"n": "2"}]
    assert queue.discard(dead)
    assert keys_of(client) == []


def test_orphaned_properties_are_no_queue(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.put(PREFIX + b"attached/" + b"0" * 20, b"0 0 0 ")
    assert client.activity().queues == ()


@pytest.mark.parametrize("delayed", [0, 1])
def test_a_group_that_waits_for_a_senders_delay_is_no_backlog(
    simulated: SimulatedCluster, delayed: int
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    first, *_ = (queue.put("", group="ann", delay_s=3600 * (n == delayed)) for n in range(3))
    later = queue.message(first).due + timedelta(minutes=20 if delayed else -20)
    if delayed:
        consume(client, 1, late_after_s=7200)
    info = info_at(client, later)
    assert (info.blocked_count, judge_queue(info, later)) == (2, [])
    reader = RequestReader(client._make_backend())
    (gauge,) = run(read_gauges(reader, [info], QueueGauges(), later)).shown
    assert gauge.blocked_age_s == 0
    later += timedelta(hours=1)
    assert [one.rule for one in judge_queue(info_at(client, later), later)] == ["queue_backlog"]


def test_a_senders_delay_does_not_rank_a_group_as_stuck(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    send(client, 2, "scheduled", group_limit=None, delay_s=600)
    fill(client, {str(n): 3 for n in range(10)})
    assert "scheduled" not in [one.name for one in info_of(client).blocked_groups]


def test_a_failure_does_not_mark_a_limited_group_as_stuck(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    send(client, 5)
    take(client.queue("calls", retry_delay_s=0)).fail("HTTP 503")
    (group,) = info_of(client).blocked_groups
    assert (group.group_limit, group.slot_count, group.first_reason) == (3, 3, "")


def test_a_higher_limit_is_advised_only_if_it_helps(simulated: SimulatedCluster) -> None:
    def advice(**changes: Any) -> str:
        findings = judge_queue(replace(info, **changes), later)
        (backlog,) = (one for one in findings if one.rule == "queue_backlog")
        assert backlog.text.endswith("(3 of 3 slots in use)")
        return backlog.advice

    client = simulated.client()
    send(client, 5)
    consume(client, 3)
    info = info_at(client, info_of(client).blocked_since)
    later, (group,) = info.blocked_since + timedelta(minutes=16), info.blocked_groups
    assert "higher group_limit" in advice()
    assert advice(ready_count=1).endswith("add consumers")
    assert "--running" in advice(blocked_groups=(replace(group, is_hung=True),))


def test_a_group_is_marked_and_listed_first_once_all_its_slots_hang(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    first, *_ = send(client, 4)
    consume(client, 2)
    client.queue("calls").cancel(first, running=True)
    later = info_of(client).oldest_claim.since + timedelta(minutes=6)
    assert [one.is_hung for one in info_at(client, later).blocked_groups] == [False]
    consume(client, 1)
    fill(client, {str(n): 5 for n in range(12)})
    info = info_at(client, later)
    assert [one.name for one in info.blocked_groups[:1] if one.is_hung] == ["ann"]
    (finding,) = judge_queue(info, later)
    assert f"message {first} running" in finding.text
    assert finding.text.endswith("all slots of the group 'ann' hang (3 of 3 slots in use)")


def test_only_keys_of_cluster_version_3_need_an_announcement(simulated: SimulatedCluster) -> None:
    def new_kinds() -> set[bytes]:
        items = client.range(PREFIX, prefix=True)
        new = (one.key for one in items if extended_queue(one.key, one.value) == PREFIX)
        return {key.removeprefix(PREFIX).partition(b"/")[0] for key in new}

    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=1800)
    for number in range(3):
        queue.put("", group="bob", unique=str(number))
    take(queue).fail("HTTP 503")
    queue.put("", delay_s=600)
    client.put(PREFIX + b"attached/python", b"0 0 0 ")
    assert new_kinds() == set()
    queue.put("", unique="name")
    with take(queue) as running:
        queue.cancel(running.id, running=True)
        queue.put("", unique="name", delay_s=600)
        assert new_kinds() == {b"bypassed", b"cancelled"}
    send(client, 2)
    send(client, 1, delay_s=600)
    send(client, 1, "bob", group_limit=None, delay_s=600)
    assert new_kinds() == {b"active-groups", b"attached", b"backoff", b"blocked"}
