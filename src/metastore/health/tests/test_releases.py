"""A release claims that it can restart a newer node only if that node can write nothing new."""

from itertools import pairwise
from typing import Any

import pytest

from metastore.embedded import files
from metastore.engines.memory import segments
from metastore.engines.snapshots import snapshot_format
from metastore.health.findings import NOTE, WARNING
from metastore.health.releases import FORMATS, judge_release, own_release, version_key
from metastore.node import member_record
from metastore.node.storage import identity
from metastore.transport.peers.peer_header import PEER_PROTOCOL_VERSION

NEWER = own_release() | {"version": "99.0"}


def test_a_node_reports_the_formats_that_it_writes() -> None:
    written = {
        "identity": identity.FORMAT_VERSION,
        "log": segments.FORMAT_VERSION,
        "snapshot": snapshot_format.FORMAT_VERSION,
        "member list": member_record.FORMAT_VERSION,
        "peer protocol": PEER_PROTOCOL_VERSION,
        "folder": files.FOLDER_FORMAT_VERSION,
    }
    assert written == FORMATS


@pytest.mark.parametrize("release", [own_release(), {"version": "0.0.1"}, {"error": {}}])
def test_a_node_that_is_not_newer_is_not_reported(release: dict[str, Any]) -> None:
    assert judge_release("node 1", release) is None


def test_a_newer_node_with_the_same_formats_and_operations_can_be_restarted() -> None:
    finding = judge_release("node 1", NEWER)
    assert finding is not None
    assert (finding.severity, "can still restart" in finding.text) == (NOTE, True)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        # The cluster version may have been higher before.
        ({"cluster_version_max": 99, "cluster_version": 1}, "new operations"),
        ({"formats": FORMATS | {"snapshot": 99}}, "other formats (snapshot)"),
        ({"formats": FORMATS | {"index": 1}}, "other formats (index)"),
        ({"formats": None}, "does not report"),
    ],
)
def test_any_other_newer_node_may_not_be_restartable(change: dict[str, Any], reason: str) -> None:
    finding = judge_release("node 1", NEWER | change)
    assert finding is not None
    assert finding.severity is WARNING
    assert "may not be able to restart" in finding.text
    assert reason in finding.text


def test_versions_are_sorted_by_their_numbers() -> None:
    versions = [
        "",
        "0.2.0.dev3",
        "0.2.0a2",
        "0.2.0rc1",
        "0.2.0rc2",
        "0.2.0",
        "0.2.0.post1",
        "0.2.1",
        "0.10.0",
    ]
    for older, newer in pairwise(versions):
        assert version_key(older) < version_key(newer)
