"""Properties of the state machines that the seeded schedules do not check."""

from metastore.embedded import client_machine, node_machine
from metastore.embedded.messages import (
    Attach,
    Handover,
    Ready,
    Replace,
    Start,
    decode_or_none,
    encode,
)
from metastore.health.releases import judge_release, own_release

READY = Ready("", "", {}, own_release())


def test_a_node_recognizes_its_own_release_after_a_round_trip() -> None:
    """A tuple in the release would return as a list, and the node could never be replaced."""
    machine = node_machine.NodeStateMachine(Start({}, "1", {}), "1", replaces=False)
    for event in (node_machine.Event.DONE, node_machine.Event.OPENED, node_machine.Event.LOADED):
        machine.handle(event)
    newer = Start({}, "2", {})
    outdated = decode_or_none(encode(machine.reply_or_none(Attach(newer), READY, differs=False)))
    request = decode_or_none(encode(Replace(newer, outdated.release)))
    assert machine.reply_or_none(request, READY, differs=False) == Handover()


def test_an_unused_node_finishes_its_snapshot_before_it_stops() -> None:
    machine = node_machine.NodeStateMachine(Start({}, "1", {}), "1", replaces=False)
    machine.on_tick(0.0, is_needed=True)
    assert not machine.on_tick(60.0, is_needed=False, is_saving=True)
    assert machine.on_tick(61.0, is_needed=False, is_saving=False)


def test_a_process_that_finds_earlier_kills_warns_before_the_next_one() -> None:
    starts_count = client_machine.KILLS_MAX + 1
    machine = client_machine.ClientStateMachine(
        "the node", "1", False, judge_release, bool, lambda: starts_count, Start({}, "", {})
    )
    machine.handle(client_machine.Event.DONE, 0.0)
    machine.handle(client_machine.Event.PROGRESS, 0.0)
    assert "out of memory" in machine.warning
