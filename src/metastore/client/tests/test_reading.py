"""Known nodes and their statuses, scans over many pages, and replies that are too large."""

from typing import Any
from unittest.mock import Mock

import pytest

from metastore import Client, Compacted, ResponseTooLarge, Unavailable
from metastore.client.connections import routing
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


def test_a_scan_raises_compacted_if_its_revision_is_compacted_meanwhile(cluster: Any) -> None:
    with client_of(cluster.leader) as client:
        client.batch([schema.put(b"%04d" % number, b"v") for number in range(40)])
        scan = client.scan(b"\0", b"\0")
        next(scan)
        client.put("0039", "new")  # the fake cluster compacts old revisions at once
        with pytest.raises(Compacted, match=r"revision 41 was compacted .* restart"):
            list(scan)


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
