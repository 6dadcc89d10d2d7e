"""The readers of a status accept what another release sends, and survive a malformed reply."""

import math
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest

from metastore.client.cluster.node_status import decode_status
from metastore.health.releases import judge_release
from metastore.health.verdict import Health, evaluate
from metastore.metrics.node_metrics import of_status
from metastore.node.tests.driven_node import Runtime
from metastore.transport.protocol.detailed_status import (
    DetailedStatus,
    parse_status,
    parse_statuses,
)
from metastore.transport.tests.protocol.statuses import RAFT_FIELDS, status_with

WRONG_VALUES = (None, -1, 1 << 63, math.nan, "text", b"bytes", [], [1, 2, 3], {})


@pytest.fixture
def reply(leader: Runtime) -> Any:
    leader.pass_ticks(1)
    return msgpack.unpackb(msgpack.packb(leader.status_board.fresh_reply("status")))


def damaged(value: Any) -> Iterator[Any]:
    """Yields copies of the value in which one part is wrong or missing."""
    yield from WRONG_VALUES
    if isinstance(value, dict):
        for name in value:
            yield {other: value[other] for other in value if other != name}
            yield from (value | {name: wrong} for wrong in damaged(value[name]))
    elif isinstance(value, list) and value:
        yield value[1:]
        yield from ([wrong, *value[1:]] for wrong in damaged(value[0]))


def test_parsing_loses_nothing_that_a_node_sends(reply: Any) -> None:
    status = DetailedStatus.from_dict(reply)
    assert msgpack.unpackb(msgpack.packb(status.as_dict())) == reply
    assert (reply["symptoms"], reply["activity"]) == ({}, {})


def test_unknown_fields_and_values_are_accepted_and_stay_in_the_details(reply: Any) -> None:
    reply |= {"state": "witness", "alarms": ["NEW"], "zone": "a"}
    reply["store"] |= {"quota_source": "new", "shards": 2}
    reply["members"][0] |= {"role": "witness", "zone": "a"}
    node = decode_status(1, reply)
    assert (node.error, node.state, node.alarms) == ("", "witness", ("NEW",))
    assert node.details == reply


def test_a_missing_field_is_not_mistaken_for_zero() -> None:
    names = {metric.name for metric in of_status(status_with())}
    assert not names & {"metastore_missing_members", "metastore_info", "metastore_activity_partial"}
    # Links to a node that has just started are not reported, but its uptime is unknown here.
    source = status_with(symptoms={"unreached_peers": [[2, 9.0]]})
    (finding,) = evaluate({1: source, 2: status_with(node_id=2, state="follower")}).findings
    assert finding.rule == "link_broken"


@pytest.mark.parametrize("malformed", [{}, {"error": "text"}, RAFT_FIELDS | {"store": []}])
def test_a_malformed_status_is_the_error_of_its_node_only(malformed: dict[str, Any]) -> None:
    verdict = evaluate(parse_statuses({1: RAFT_FIELDS, 2: malformed}))
    (finding,) = verdict.findings
    assert (verdict.health, finding.nodes) == (Health.DEGRADED, (2,))
    assert "contains no status" in finding.advice


def test_no_wrong_or_missing_value_crashes_a_reader(reply: Any) -> None:
    reply["silent"] = [{"node_id": 3, "silent_s": 9.0}]
    reply["symptoms"] = {"stalled_s": 9.0, "crowded_counters": [9, 10], "refused_by": [[2, "why"]]}
    reply["process"]["certificates"] = {"etcd_cert_file": 1e9}
    reply["counters"] = {"peers.dropped.of a later release": 1, "disk.free_bytes": 1}
    assert isinstance(parse_status(reply), DetailedStatus)
    for wrong in damaged(reply):
        if isinstance(wrong, dict) and isinstance(status := parse_status(wrong), DetailedStatus):
            assert list(of_status(status))  # which applies the health rules too
            judge_release("node 1", status.as_dict())


def test_a_node_without_an_id_and_a_leader_is_not_the_leader() -> None:
    metrics = of_status(status_with(node_id=0, leader_id=0, state="follower"))
    (found,) = (one for one in metrics if one.name == "etcd_server_is_leader")
    assert found.samples[0].value == 0
