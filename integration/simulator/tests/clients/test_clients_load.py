"""The clients of a simulated run detect each kind of error of a store."""

from pathlib import Path
from typing import Any

import pytest

from integration.simulator.clients.load import Load, LoadOptions
from integration.simulator.simulation import Violation
from integration.simulator.tests.single_nodes import SingleNodes
from integration.support.store_contents import items_of
from metastore.client.connections.request import PendingRequest
from metastore.client.connections.routing import Router
from metastore.client.errors import InvalidRequest, ReplicaCorrupt, RequestRefused
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import Code, Reason
from metastore.transport.protocol.operations import LeaseRevoke, Put

SECONDS = 4.0  # of load, in simulated time
FINISH_S = 60.0


def load_of(nodes: SingleNodes, **options: Any) -> Load:
    return Load(nodes.simulation, nodes.network, nodes.endpoints, LoadOptions(**options))


def play(nodes: SingleNodes, load: Load) -> None:
    load.start()
    nodes.simulation.run_for(SECONDS)
    load.stop()
    assert nodes.simulation.run_until(lambda: not load.unfinished(), FINISH_S)
    load.check()


def test_a_lost_reply_without_a_session_is_an_unknown_outcome(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    rng = nodes.simulation.rng("losses")
    nodes.act = lambda operations: "lose" if rng.random() < 0.05 else ""
    load = load_of(nodes)
    play(nodes, load)
    assert load.counts()["unknown"] > 0


# Errors that the clients detect


def test_an_acknowledged_put_that_was_not_applied_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    apply, rng = nodes.apply, nodes.simulation.rng("mutation")

    def forget(data: bytes) -> Any:
        requests = schema.decode_batch(data)
        if requests and requests[0] is not None and rng.random() < 0.05:
            operations = schema.decode_request(requests[0])
            if type(operations[-1]) is Put:
                nodes.store.skip(nodes.store.last_applied + 1, 7, b"")
                return schema.encode_results([[0, nodes.store.revision + 1, None]])
        return apply(data)

    nodes.apply = forget
    with pytest.raises(Violation):
        play(nodes, load_of(nodes))


def test_a_stale_read_is_detected_by_the_final_check(tmp_path: Path) -> None:
    """All returned values were written once, so only the order of all operations reveals the
    error."""
    nodes = SingleNodes(tmp_path, 1)
    read, remembered = nodes.store.read, dict[bytes, bytes]()

    def read_old(request: bytes) -> bytes:
        if b"key/" not in request or not 1.5 < nodes.simulation.now < 2.5:
            return bytes(read(request))
        return remembered.setdefault(request, bytes(read(request)))

    nodes.store.read = read_old
    with pytest.raises(Violation, match="what clients saw is wrong"):
        play(nodes, load_of(nodes, clients=6))


def test_a_put_that_is_applied_twice_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    apply, rng = nodes.apply, nodes.simulation.rng("mutation")

    def repeat(data: bytes) -> Any:
        requests = schema.decode_batch(data)
        if requests and requests[0] is not None and rng.random() < 0.2:
            operations = schema.decode_request(requests[0])
            if type(operations[-1]) is Put:
                apply(schema.encode_batch([schema.encode_request(operations[-1:])]))
        return apply(data)

    nodes.apply = repeat
    with pytest.raises(Violation, match="possible puts"):
        play(nodes, load_of(nodes, clients=8))


def test_a_missing_watch_event_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    node, hidden = nodes.nodes[1], list[Any]()
    publish = node.publish

    def hide(events: list[Any]) -> None:
        if nodes.simulation.now > 2.0 and not hidden and events[0][0][0].startswith(b"key/"):
            hidden.extend(events)
        else:
            publish(events)

    node.publish = hide
    with pytest.raises(Violation, match="were not shown"):
        play(nodes, load_of(nodes))


def test_a_duplicate_watch_event_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    node = nodes.nodes[1]
    publish = node.publish

    def repeat(events: list[Any]) -> None:
        # The events come in one frame, which the library does not check.
        publish([*events, *events])

    node.publish = repeat
    with pytest.raises(Violation, match="twice"):
        play(nodes, load_of(nodes))


@pytest.mark.parametrize("reason", [Reason.NO_SPACE, Reason.LEASE_NOT_FOUND, Reason.KEY_TOO_LONG])
def test_a_refusal_without_a_cause_is_detected(tmp_path: Path, reason: Reason) -> None:
    nodes = SingleNodes(tmp_path, 1)
    apply = nodes.apply

    def refuse_puts(data: bytes) -> Any:
        (request,) = schema.decode_batch(data)
        if request is not None and type(schema.decode_request(request)[-1]) is Put:
            nodes.store.skip(nodes.store.last_applied + 1, 7, b"")
            return schema.encode_results([reason.failure])
        return apply(data)

    nodes.apply = refuse_puts
    with pytest.raises(Violation, match=f"no fault explains .*{reason.name}"):
        play(nodes, load_of(nodes, lease_holders=0))


@pytest.mark.parametrize(
    "error", [InvalidRequest(""), ReplicaCorrupt(""), RequestRefused("", Code.RESOURCE_EXHAUSTED)]
)
def test_a_wrong_error_for_an_outage_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Any
) -> None:
    nodes = SingleNodes(tmp_path, 1)
    nodes.act = lambda operations: "ignore" if nodes.simulation.now < SECONDS else ""
    fail = PendingRequest.fail
    monkeypatch.setattr(PendingRequest, "fail", lambda request, _: fail(request, error))
    with pytest.raises(Violation, match=f"no fault explains {type(error).__name__}"):
        play(nodes, load_of(nodes, watchers=0))


def test_a_call_that_ends_after_its_deadline_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = SingleNodes(tmp_path, 1)
    nodes.act = lambda operations: "ignore" if 2.0 < nodes.simulation.now < 8.0 else ""
    sweep = Router.sweep

    def oversleep(router: Router, now: float) -> None:
        if nodes.simulation.now > 7.0:
            sweep(router, now)

    monkeypatch.setattr(Router, "sweep", oversleep)
    with pytest.raises(Violation, match="after its deadline"):
        play(nodes, load_of(nodes))


def test_a_call_that_never_ends_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = SingleNodes(tmp_path, 1)
    nodes.act = lambda operations: "ignore" if nodes.simulation.now > 2.0 else ""
    monkeypatch.setattr(Router, "sweep", lambda router, now: None)
    load = load_of(nodes, clients=3, lease_holders=0, watchers=0)
    load.start()
    nodes.simulation.run_for(SECONDS)
    load.stop()
    assert not nodes.simulation.run_until(lambda: not load.unfinished(), FINISH_S)
    assert load.unfinished() > 3  # at least one for each client, and the last reads
    with pytest.raises(Violation, match="never ended"):
        load.check()


def test_a_key_that_disappears_before_its_lease_ends_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    apply = nodes.apply

    def lose(data: bytes) -> Any:
        reply = apply(data)
        for key, _ in items_of(nodes.store):
            if key.startswith(b"lease/"):
                request = schema.encode_request([schema.delete_range(key)])
                apply(schema.encode_batch([request]))
        return reply

    nodes.apply = lose
    with pytest.raises(Violation, match="is gone while its lease is alive"):
        play(nodes, load_of(nodes, trusts_clocks=True))


def test_a_key_that_still_exists_after_the_end_of_its_lease_is_detected(tmp_path: Path) -> None:
    nodes = SingleNodes(tmp_path, 1)
    apply = nodes.apply

    def keep(data: bytes) -> Any:
        requests = schema.decode_batch(data)
        operations = schema.decode_request(requests[0]) if requests[0] is not None else ((0,),)
        if type(operations[-1]) is LeaseRevoke:
            nodes.store.skip(nodes.store.last_applied + 1, 7, b"")
            return schema.encode_results([[0, nodes.store.revision]])
        return apply(data)

    nodes.apply = keep
    with pytest.raises(Violation, match="outlived"):
        play(nodes, load_of(nodes, lease_holders=3))
