"""Registration over real sockets: which nodes are contacted, in which order, and for how long.

The handling of replies is in test_registration_answers.py.
"""

import errno
import socket as sockets
import threading
from queue import Empty, SimpleQueue
from typing import Any

import pytest
import zmq

from metastore.node.membership import registration
from metastore.node.membership.registration import Registered
from metastore.node.tests.membership.scripted_nodes import (
    INFO,
    OWN,
    REPORT_S,
    Recorder,
    accepted,
    failed,
    free_address,
)
from metastore.transport import request_client
from metastore.transport.addresses import address_for_client as shown
from metastore.transport.encryption.curve_keys import CurveClient, new_keys
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import ChangeKind


def test_the_leader_receives_id_and_addresses_of_the_node_and_returns_the_members(
    node: Any, asking: Any
) -> None:
    leader = node(1)
    assert asking([leader.address]).answer() == Registered((INFO,), 1, 3)
    ((join,),) = [request.changes for request in leader.joins]
    assert join == (ChangeKind.JOIN, 4, "learner", *OWN.addresses, 99, "", "", "", 1, None)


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
    assert log.reasons.get(timeout=REPORT_S) == f"nobody answers at {shown(later)}"
    assert log.reasons.empty()
    monkeypatch.setattr(registration, "TIMEOUT_S_MAX", 2.0)
    node(1, later)
    assert isinstance(asked.reports.get(timeout=REPORT_S), Registered)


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
    assert reason == "this node does not lead yet, and there is no other one"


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
    assert log.reasons.get(timeout=REPORT_S) == f"nobody leads at {shown(follower.address)}"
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
    assert reason == f"the key of this node is refused at {shown(refusing.address)}"
