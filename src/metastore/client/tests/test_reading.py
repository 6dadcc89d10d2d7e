"""Known nodes and their statuses, scans over many pages, and replies that are too large."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, Compacted, KeyValue, RangeResult, ResponseTooLarge, Unavailable
from metastore.cli.keys import scan_one_revision
from metastore.client.connections import routing
from metastore.client.process.coroutine_runner import run_each
from metastore.client.requests import paging
from metastore.client.requests.paging import scan_pages
from metastore.client.tests.scripted_watches import client_of
from metastore.transport import limits
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import AlarmChange, Flag, ListAlarms, Range


def test_known_nodes_and_their_statuses_are_available_without_a_leader(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(2, leader_id=0)
    with client_of(cluster[1]) as client:
        assert [member.node_id for member in client.admin.known_nodes()] == [1, 2]
        assert {node: answer.term for node, answer in client.admin.status().items()} == {1: 7, 2: 7}
        cluster[2].stop()
        silent = client.admin.status(timeout_s=0.3)[2]
        assert (silent.node_id, silent.state, silent.details) == (2, "unreachable", None)
        assert "no reply within 0." in silent.error


def test_known_nodes_raises_unavailable_if_no_node_answers(unused_address: str) -> None:
    with Client(unused_address) as client, pytest.raises(Unavailable, match="no node replied"):
        client.admin.known_nodes(timeout_s=0.2)


def test_a_scan_of_one_revision_raises_if_it_is_compacted_meanwhile(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.batch([schema.put(b"%04d" % number, b"v") for number in range(40)])
        scans = client.scan(b"\0", b"\0", revision=41), scan_one_revision(client, b"\0", b"\0")
        for scan in scans:
            next(scan)
        client.put("0039", "new")  # the fake cluster compacts old revisions at once
        for scan in scans:
            with pytest.raises(Compacted, match=r"41 was compacted.* auto_compact_revisions"):
                list(scan)


def test_a_scan_survives_compactions_and_skips_new_keys(simulated: SimulatedCluster) -> None:
    client, seen = simulated.client(), []
    keys = [b"%04d" % number for number in range(100)]
    client.batch([schema.put(key, b"old") for key in keys])
    for item in client.scan("", prefix=True):
        if not seen:  # several pages have nothing but new keys
            client.batch([schema.put(b"0020/%d" % number, b"") for number in range(300)])
        seen.append(item.key)
        client.admin.compact(client.put(keys[-1], "updated").revision)
    assert (seen, item.value) == (keys, b"updated")


def test_a_scan_does_not_continue_on_a_node_that_is_behind_its_start() -> None:
    first, second = (KeyValue(key, b"", 9, 9, 1, 0) for key in (b"a", b"b"))
    behind = RangeResult(8, (), False, 0)
    replies = RangeResult(9, (first,), True, 1), Compacted(""), behind
    read = AsyncMock(side_effect=[*replies, RangeResult(9, (second,), False, 1)])
    pages = run_each(scan_pages(read, b"a", b"z", level="local", survives_compaction=True))
    assert [item for page in pages for item in page] == [first, second]


def test_all_pages_of_a_scan_read_one_revision_and_request_no_count(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.batch([schema.put(b"%04d" % number, b"v") for number in range(40)])
        assert [int(item.key) for item in client.scan(b"\0", b"\0")] == list(range(40))
        pages = [ops[0] for _, ops in cluster.leader.requests if type(ops[0]) is Range]
    assert [page.revision for page in pages] == [0, *[41] * (len(pages) - 1)]
    assert all(page.flags & Flag.NO_COUNT for page in pages)


def test_a_range_with_a_too_large_reply_fails_but_a_scan_reads_smaller_pages(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (routing, limits):
        monkeypatch.setattr(module, "REPLY_FRAME_BYTES_MAX", 1536 * 1024)
    values = [bytes([number]) * 400_000 for number in range(20)]
    with client_of(cluster.leader) as client:
        client.batch([schema.put(b"a%04d" % number, b"small") for number in range(60)])
        for number, value in enumerate(values):
            client.put(b"b%04d" % number, value)
        with pytest.raises(ResponseTooLarge, match="a limit"):
            client.range(b"\0", b"\0")
        found = list(client.scan(b"\0", b"\0"))
    assert [kv.value for kv in found[60:]] == values
    assert len(found) == 80


def test_the_steps_of_status_and_disarm_share_one_time_limit(cluster: Any) -> None:
    cluster.answers[ListAlarms] = [0, 3, [1], []]
    cluster.answers[AlarmChange] = [0, 3]
    with client_of(cluster.leader) as client:
        client._environment.ask_statuses = ask = Mock(wraps=client._environment.ask_statuses)
        client._perform = perform = Mock(wraps=client._perform)
        client.admin.status(timeout_s=30)
        assert [alarm.name for alarm in client.admin.disarm(timeout_s=30).alarms] == ["NOSPACE"]
    assert 0 < ask.call_args.args[1] < 30
    assert 0 < perform.call_args.args[1] < 30


ITERATIONS: dict[str, Callable[[Client], Iterator[object]]] = {
    "scan": lambda client: client.scan("key/", prefix=True),
    "revisions": lambda client: client.watch("key/", prefix=True).revisions(),
    "changes": lambda client: client.mirror("key/").changes(5),
    "observe": lambda client: client.election("chief").observe(5),
}


@pytest.mark.parametrize("name", ITERATIONS)
def test_a_threaded_iteration_outlives_the_event_loop_in_which_it_began(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(paging, "PAGE_KEYS_FIRST", 1)
    client = simulated.client()
    items = ITERATIONS[name](client)

    async def read_one() -> object:
        return next(items, None)

    client.put("key/a", "")
    client.put("key/b", "")
    with client.election("chief") as chief:
        assert asyncio.run(read_one()) is not None
        chief.proclaim("news")
        assert asyncio.run(read_one()) is not None
