"""Registration over real sockets: which replies end it, are retried, or are ignored."""

from typing import Any

import pytest

from metastore.node.membership import registration
from metastore.node.membership.registration import PermanentRefusal, Registered
from metastore.node.storage.identity import (
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedFromCluster,
)
from metastore.node.tests.membership.scripted_nodes import (
    REPORT_S,
    Answer,
    Recorder,
    accepted,
    failed,
    free_address,
    refused,
)
from metastore.transport.addresses import address_for_client as shown
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import LOST_DATA, OTHER_BOOTSTRAP, REMOVED


def error_of(report: object) -> Exception:
    assert isinstance(report, PermanentRefusal)
    return report.error


@pytest.mark.parametrize(
    "for_now",
    [
        failed(ErrorCode.UNAVAILABLE, "another change is under way"),
        failed(ErrorCode.OUTCOME_UNKNOWN),
        failed(ErrorCode.NOT_LEADER),
        failed("permission_denied", "its key is not known"),
        refused(schema.Code.RESOURCE_EXHAUSTED, "metastore: too many members"),
        lambda id: envelope.encode_results_frame(id, b"\xc1"),
        refused(0, "a refusal without a code"),
    ],
)
def test_registration_is_retried_after_a_temporary_refusal(
    node: Any, asking: Any, for_now: Answer
) -> None:
    leader = node(1)
    leader.answers = [for_now, for_now, accepted()]
    assert isinstance(asking([leader.address]).answer(), Registered)
    assert len(leader.joins) == 3


@pytest.mark.parametrize(
    ("final", "kind", "text"),
    [
        (refused(9, REMOVED + "; ..."), RemovedFromCluster, "node 4 was removed from the cluster"),
        (
            refused(9, LOST_DATA + ": empty its data_dir"),
            LostData,
            "this node has lost its data: empty its data_dir",
        ),
        (refused(3, "metastore: no such role"), JoinRefused, "no such role"),
        (refused(9, "metastore: node 2 has that address"), JoinRefused, "node 2 has that address"),
        (failed(ErrorCode.INVALID, "no request"), JoinRefused, "no request"),
    ],
)
def test_a_permanent_refusal_ends_the_registration(
    node: Any, asking: Any, final: Answer, kind: type[Exception], text: str
) -> None:
    leader = node(1)
    leader.answers = [final]
    error = error_of(asking([leader.address]).answer())
    assert type(error) is kind
    assert str(error).startswith(text)
    assert len(leader.joins) == 1


def test_registration_fails_if_all_addresses_belong_to_other_clusters(
    node: Any, asking: Any
) -> None:
    refusing, other = node(1), node(2)
    refusing.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    other.cluster_id = 9
    error = error_of(asking([refusing.address, other.address]).answer())
    assert isinstance(error, JoinRefused)
    assert f"this is cluster 8 at {shown(refusing.address)}" in str(error)
    assert f"a node of cluster 9 answers at {shown(other.address)}" in str(error)
    assert not refusing.joins + other.joins, "a stranger is not told who we are"


def test_a_node_with_a_log_keeps_trying_if_all_other_nodes_belong_to_another_cluster(
    node: Any, asking: Any, log: Recorder
) -> None:
    stranger, itself = node(1), node(4)
    stranger.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    itself.leader_id = 0
    asked = asking([stranger.address, itself.address])
    asked.registrar.ask(BootstrapId(5, 6))
    assert asked.rounds.get(timeout=REPORT_S).apart is None  # the node may now lead alone
    assert log.reasons.get(timeout=REPORT_S) == f"this is cluster 8 at {shown(stranger.address)}"
    itself.leader_id = 4
    assert isinstance(asked.reports.get(timeout=REPORT_S), Registered)


def test_registration_fails_if_only_the_node_itself_belongs_to_the_cluster(
    node: Any, asking: Any
) -> None:
    stranger, itself = node(1), node(4)
    stranger.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    itself.leader_id = 0
    error = error_of(asking([stranger.address, itself.address]).answer())
    output = f"this is cluster 8 at {shown(stranger.address)}"
    assert str(error) == f"{registration.ONLY_FOREIGN} (they say: {output})"
    assert not itself.joins


def test_a_node_that_leads_registers_with_itself(node: Any, asking: Any) -> None:
    itself = node(4)
    assert isinstance(asking([itself.address]).answer(), Registered)


APART = refused(9, OTHER_BOOTSTRAP + ": empty its data_dir")


def test_another_bootstrap_at_all_addresses_ends_the_registration(node: Any, asking: Any) -> None:
    leader, follower = node(1), node(2)
    leader.answers = [APART]
    follower.shown, follower.leader_id = [(1, leader.address, "")], 1
    error = error_of(asking([follower.address, leader.address]).answer())
    assert isinstance(error, OtherBootstrap)
    assert "empty its data_dir" in str(error)


def test_another_bootstrap_at_one_address_is_reported_and_skipped(node: Any, asking: Any) -> None:
    mistaken, leader = node(1), node(2)
    mistaken.answers = [APART]
    asked = asking([mistaken.address, leader.address])
    assert isinstance(asked.answer(), Registered)
    assert isinstance(asked.rounds.get_nowait().apart, OtherBootstrap)


def test_an_address_of_another_cluster_is_skipped(node: Any, asking: Any) -> None:
    stranger, leader = node(1), node(2)
    stranger.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    asked = asking([stranger.address, leader.address])
    assert isinstance(asked.answer(), Registered)


def test_registration_continues_if_one_address_is_foreign_and_another_does_not_answer(
    node: Any, asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "TIMEOUT_S", 1.0)  # the stranger must answer in time
    stranger, later = node(1), free_address()
    stranger.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    asked = asking([stranger.address, later])
    asked.registrar.ask()
    reason = log.reasons.get(timeout=REPORT_S)
    assert (
        reason
        == f"this is cluster 8 at {shown(stranger.address)}; nobody answers at {shown(later)}"
    )
    node(2, later)
    assert isinstance(asked.reports.get(timeout=REPORT_S), Registered)


def test_a_node_that_sends_garbage_is_skipped(
    node: Any, asking: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "TIMEOUT_S", 0.1)
    foolish, leader = node(1), node(2)
    foolish.greeting = lambda id: b"\xff" * 40
    assert isinstance(asking([foolish.address, leader.address]).answer(), Registered)


def test_a_reply_with_another_request_id_is_ignored(
    node: Any, asking: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "TIMEOUT_S", 0.1)
    confused, leader = node(1), node(2)
    confused.greeting = lambda id: confused.welcome(id + 1000)
    asked = asking([confused.address, leader.address])
    assert isinstance(asked.answer(), Registered)
    assert not confused.joins


@pytest.mark.parametrize("address", ["", "tcp://*:1", "nonsense"])
def test_an_invalid_address_is_skipped(node: Any, asking: Any, address: str) -> None:
    leader = node(1)
    assert isinstance(asking([address, leader.address]).answer(), Registered)
