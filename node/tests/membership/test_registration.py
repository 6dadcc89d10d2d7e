"""Registration over real sockets: which nodes are contacted, and what their replies cause."""

import errno
import socket as sockets
import threading
from queue import Empty, SimpleQueue
from typing import Any

import pytest
import zmq

from metastore.node.membership import registration
from metastore.node.membership.registration_request import PermanentRefusal, Registered
from metastore.node.storage.identity import (
    JoinRefused,
    LostData,
    OtherBootstrap,
    RemovedFromCluster,
)
from metastore.node.tests.membership.scripted_nodes import (
    INFO,
    OWN,
    REPORT_S,
    Answer,
    Recorder,
    accepted,
    failed,
    free_address,
    refused,
)
from metastore.transport import request_client
from metastore.transport.addresses import address_for_client as shown
from metastore.transport.encryption.curve_keys import CurveClient, new_keys
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.failures import Failure, Reason
from metastore.transport.protocol.member_ops import JoinRequest


def test_the_leader_receives_id_and_addresses_of_the_node_and_returns_the_members(
    node: Any, asking: Any
) -> None:
    leader = node(1)
    assert asking([leader.address]).answer() == Registered((INFO,), 1, 3)
    ((join,),) = [request.changes for request in leader.joins]
    assert join == JoinRequest(4, "learner", *OWN.addresses, 99, "", "", "", 1, None, 0)


def test_the_leader_is_found_through_the_member_list_of_a_follower(node: Any, asking: Any) -> None:
    leader, follower = node(1), node(2)
    follower.leader_id, follower.shown = 1, [(1, leader.address, ""), (2, follower.address, "")]
    assert isinstance(asking([follower.address]).answer(), Registered)
    assert (len(leader.joins), len(follower.joins)) == (1, 0)


def test_the_leader_is_found_through_a_refusal_that_names_it(node: Any, asking: Any) -> None:
    leader, deposed = node(1), node(2)
    deposed.shown = [(1, leader.address, "")]
    deposed.answers = [failed(ErrorCode.NOT_LEADER, leader_id=1)]
    assert isinstance(asking([deposed.address]).answer(), Registered)
    assert (len(leader.joins), len(deposed.joins)) == (1, 1)


def test_registration_waits_for_a_node_to_answer_and_logs_the_reason_once(
    node: Any, asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("TIMEOUT_S", "TIMEOUT_S_MAX"):
        monkeypatch.setattr(registration, name, 0.02)
    later, rounds = free_address(), SimpleQueue[None]()
    asked = asking([])

    def addresses() -> list[str]:
        rounds.put(None)
        return [later]

    asked.registrar._addresses = addresses
    asked.registrar.ask()
    for _ in range(8):
        rounds.get(timeout=REPORT_S)
    assert log.reasons.get(timeout=REPORT_S) == f"no node is reachable at {shown(later)}"
    assert log.reasons.empty()
    monkeypatch.setattr(registration, "TIMEOUT_S_MAX", 2.0)
    node(1, later)
    assert isinstance(asked.reports.get(timeout=REPORT_S), Registered)


def test_a_handshake_that_fails_late_is_no_sign_of_another_secret(
    asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "HANDSHAKE_SLOW_S", 0.0)
    # After a timeout, libzmq reports whichever error its thread has had last.
    event = request_client.HandshakeEvent(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, errno.ECONNREFUSED)
    monkeypatch.setattr(request_client.RequestClient, "handshake_event", lambda _: event)
    address = free_address()
    asking([address]).registrar.ask()
    assert log.reasons.get(timeout=REPORT_S) == f"no node is reachable at {shown(address)}"


def test_registration_is_retried_after_the_process_had_no_free_file_descriptors(
    node: Any, asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    open_monitor = request_client.open_monitor

    def fail_once(*_: Any) -> None:
        monkeypatch.setattr(request_client, "open_monitor", open_monitor)
        raise zmq.ZMQError(errno.EMFILE)

    monkeypatch.setattr(request_client, "open_monitor", fail_once)
    leader = node(1)
    assert isinstance(asking([leader.address]).answer(), Registered)
    reason = log.reasons.get(timeout=REPORT_S)
    assert reason == (
        f"this node cannot open a connection (Too many open files) at {shown(leader.address)}"
    )


def test_a_node_without_other_addresses_logs_that_it_does_not_lead_yet(
    asking: Any, log: Recorder
) -> None:
    asked = asking([])
    asked.registrar.ask()
    reason = log.reasons.get(timeout=REPORT_S)
    assert reason == "this node is not the leader yet, and there are no other members"


def test_the_same_failure_reason_is_logged_again_for_the_next_registration(
    node: Any, asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = node(1)
    asked = asking([leader.address])
    for _ in range(2):
        leader.answers = [failed(ErrorCode.UNAVAILABLE, "busy"), accepted()]
        assert isinstance(asked.answer(), Registered)
        assert log.reasons.get(timeout=REPORT_S) == f"busy at {shown(leader.address)}"


def test_each_round_tries_a_limited_number_of_addresses(
    node: Any, asking: Any, log: Recorder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "ADDRESSES_MAX", 1)
    follower, beyond = node(1), node(2)
    follower.answers = [failed(ErrorCode.NOT_LEADER)]
    asking([follower.address, beyond.address]).registrar.ask()
    assert log.reasons.get(timeout=REPORT_S) == f"there is no leader at {shown(follower.address)}"
    assert not beyond.joins


def test_two_nodes_that_name_each_other_as_leader_are_contacted_once_a_round(
    node: Any, asking: Any, log: Recorder
) -> None:
    one, two = node(1), node(2)
    one.leader_id, one.shown = 2, [(2, two.address, "")]
    two.leader_id, two.shown = 1, [(1, one.address, "")]
    seen: SimpleQueue[tuple[int, int]] = SimpleQueue()
    log.on_reason = lambda: seen.put((one.hellos, two.hellos))
    asking([one.address]).registrar.ask()
    assert seen.get(timeout=REPORT_S) == (1, 1)


def test_addresses_learned_in_one_registration_are_used_for_the_next_one(
    node: Any, asking: Any
) -> None:
    first, second = node(1), node(2)
    first.shown = [(1, first.address, ""), (2, second.address, "")]
    asked = asking([first.address])
    assert isinstance(asked.answer(), Registered)
    asked.addresses = []
    first.leader_id, first.answers = 0, [failed(ErrorCode.NOT_LEADER)]
    assert isinstance(asked.answer(), Registered)
    assert len(second.joins) == 1


def test_only_a_request_after_the_end_of_a_registration_starts_another_one(
    node: Any, asking: Any
) -> None:
    leader = node(1)
    reached, release = threading.Event(), threading.Event()
    leader.before_answer = lambda: (reached.set(), release.wait(REPORT_S))[0]
    leader.answers = [failed(ErrorCode.UNAVAILABLE), accepted()]
    asked = asking([leader.address])
    asked.registrar.ask()
    assert reached.wait(REPORT_S)
    asked.registrar.ask()
    release.set()
    assert isinstance(asked.reports.get(timeout=REPORT_S), Registered)
    assert isinstance(asked.answer(), Registered)
    with pytest.raises(Empty):
        asked.reports.get_nowait()
    assert len(leader.joins) == 3


def test_closing_the_registrar_ends_its_thread_even_during_a_connection_attempt(
    asking: Any,
) -> None:
    idle, silent = asking([]), asking([free_address()])
    with sockets.create_server(("127.0.0.1", 0)) as deaf:
        mute = asking([f"tcp://127.0.0.1:{deaf.getsockname()[1]}"])
        for asked in (silent, mute):
            asked.registrar.ask()
        for asked in (idle, silent, mute):
            asked.registrar.close()
            asked.registrar.close()
            assert not asked.registrar._thread.is_alive()
            assert asked.reports.empty()
            assert asked.deaths.empty()


def test_an_error_in_the_registration_thread_is_reported(asking: Any) -> None:
    asked = asking([])
    broken = OSError("broken")

    def addresses() -> list[str]:
        raise broken

    asked.registrar._addresses = addresses
    asked.registrar.ask()
    assert asked.deaths.get(timeout=REPORT_S) is broken


def test_all_server_keys_are_tried_and_the_matching_one_first_next_time(
    node: Any, asking: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, right, wrong = new_keys(), new_keys(), new_keys()
    leader = node(1, keys=right)
    tried: list[str] = []
    real = registration.connect_to_node

    def recorded(context: Any, address: str, curve: CurveClient, wait: Any) -> Any:
        tried.append(curve.server_key)
        return real(context, address, curve, wait)

    monkeypatch.setattr(registration, "connect_to_node", recorded)
    curves = [CurveClient(own, wrong.public), CurveClient(own, right.public)]
    asked = asking([leader.address], curves=lambda: curves)
    assert isinstance(asked.answer(), Registered)
    assert tried[:2] == [wrong.public, right.public]
    before = len(tried)
    assert isinstance(asked.answer(), Registered)
    assert tried[before] == right.public


def test_a_refused_key_is_logged_as_the_reason(node: Any, asking: Any, log: Recorder) -> None:
    server = new_keys()
    refusing = node(1, keys=server, refusal="unknown")
    curves = [CurveClient(new_keys(), server.public)]
    asked = asking([refusing.address], curves=lambda: curves)
    asked.registrar.ask()
    reason = log.reasons.get(timeout=REPORT_S)
    assert reason == f"this node's key was refused at {shown(refusing.address)}"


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
        refused(Reason.TOO_MANY_MEMBERS.failure),
        lambda id: envelope.Results(id, 0, 0, b"\xc1").encode(),
        refused(Failure(0, "WITHOUT_A_CODE")),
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
        (
            refused(Reason.REMOVED.detailed("reworded")),
            RemovedFromCluster,
            "node 4 was removed from the cluster",
        ),
        (
            refused(Reason.LOST_DATA.detailed("this node has lost its data: empty its data_dir")),
            LostData,
            "this node has lost its data: empty its data_dir",
        ),
        (
            refused(Reason.INVALID_REQUEST.detailed("metastore: no such role")),
            JoinRefused,
            "no such role",
        ),
        (
            refused(Reason.PEER_IN_USE.detailed("metastore: node 2 has that address")),
            JoinRefused,
            "node 2 has that address",
        ),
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
    assert f"the node belongs to cluster 9 at {shown(other.address)}" in str(error)
    assert not refusing.joins + other.joins, "no join request may be sent to another cluster"


def test_a_node_with_a_log_keeps_trying_if_all_other_nodes_belong_to_another_cluster(
    node: Any, asking: Any, log: Recorder
) -> None:
    stranger, itself = node(1), node(4)
    stranger.greeting = failed(ErrorCode.WRONG_CLUSTER, "this is cluster 8")
    itself.leader_id = 0
    asked = asking([stranger.address, itself.address])
    asked.registrar.ask(BootstrapId(5, 6))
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
    assert str(error) == f"{registration.ONLY_FOREIGN} (replies: {output})"
    assert not itself.joins


def test_a_node_that_leads_registers_with_itself(node: Any, asking: Any) -> None:
    itself = node(4)
    assert isinstance(asking([itself.address]).answer(), Registered)


APART = refused(Reason.OTHER_BOOTSTRAP.detailed("another bootstrap: empty its data_dir"))


def test_another_bootstrap_at_all_addresses_ends_the_registration(node: Any, asking: Any) -> None:
    leader, follower = node(1), node(2)
    leader.answers = [APART]
    follower.shown, follower.leader_id = [(1, leader.address, "")], 1
    error = error_of(asking([follower.address, leader.address]).answer())
    assert isinstance(error, OtherBootstrap)
    assert "empty its data_dir" in str(error)


def test_another_bootstrap_at_one_address_is_skipped(node: Any, asking: Any) -> None:
    mistaken, leader = node(1), node(2)
    mistaken.answers = [APART]
    asked = asking([mistaken.address, leader.address])
    assert isinstance(asked.answer(), Registered)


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
        == f"this is cluster 8 at {shown(stranger.address)}; no node is reachable at {shown(later)}"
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
