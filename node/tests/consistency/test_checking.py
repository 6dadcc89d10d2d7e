"""Comparisons of the replicas: when the leader starts one, and what the results cause."""

from collections.abc import Callable

import pytest

from metastore.engines.snapshots.digests import UNREADABLE
from metastore.node.codec import CheckRequest, DigestReport
from metastore.node.consistency.checker import REQUESTED_PAUSE_MS, TIMEOUT_MS
from metastore.node.raft.messages import AppendEntries, Heartbeat
from metastore.node.settings.schema import Settings
from metastore.node.tests.checked import OWN_DIRECTORY, Checked
from metastore.node.tests.driven_node import CLIENT, Runtime, ask, put
from metastore.node.tests.leader_messages import normal
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.schema import Alarm, Op


@pytest.fixture
def one(leader: Runtime, settings: Settings) -> Checked:
    """The leader of three nodes."""
    return Checked(leader, settings)


def divergent(report: DigestReport) -> DigestReport:
    return report._replace(value=b"o" * 16)


def timeout_ticks(settings: Settings) -> int:
    return TIMEOUT_MS // settings.tick_ms + 1


# When a check starts


def test_a_leader_starts_a_replica_check_after_each_interval(one: Checked) -> None:
    before = one.node.core.last_index
    one.tick(99)
    assert one.node.core.last_index == before
    one.tick(1)
    assert one.node.core.last_index == before + 1
    assert one.own().applied.index == before + 1


def test_no_replica_check_starts_while_another_one_is_running(one: Checked) -> None:
    one.begin()
    before = one.node.core.last_index
    one.tick(250)
    assert one.node.core.last_index == before


def test_the_next_replica_check_starts_one_interval_after_the_last_one(one: Checked) -> None:
    report = one.begin()
    for peer in (2, 3):
        one.hears(peer, report)
    before = one.node.core.last_index
    one.tick(99)
    assert one.node.core.last_index == before
    one.tick(2)
    assert one.node.core.last_index == before + 1


def test_with_interval_0_a_replica_check_starts_only_on_request(
    leader: Runtime, settings: Settings
) -> None:
    one = Checked(leader, settings, corruption_check_ms=0)
    before = one.node.core.last_index
    one.tick(500)
    assert one.node.core.last_index == before
    one.checking.request((CLIENT, 1))
    one.tick()
    assert one.node.core.last_index == before + 1


def test_a_cluster_of_one_node_starts_no_replica_check(alone: Runtime, settings: Settings) -> None:
    one = Checked(alone, settings)
    before = one.node.core.last_index
    one.tick(300)
    assert one.node.core.last_index == before


def test_a_replica_check_that_was_truncated_from_the_log_does_not_block_the_next_one(
    leader: Runtime, settings: Settings
) -> None:
    one = Checked(leader, settings)
    for number in range(5):  # the CHECK follows these writes, which no other node receives
        ask(leader, number, put(number))
        leader.settle()
    for _ in range(100):
        one.checking.on_tick()
    core = leader.core
    truncated = core.last_index
    index, term = core.commit_index, core.term + 1
    entry = normal(index + 1, term=term)
    leader.step(
        AppendEntries(
            sender=2,
            to=1,
            term=term,
            prev_log_index=index,
            prev_log_term=core.raft.log.term(index),
            entries=(entry,),
            commit_index=index + 1,
        )
    )
    leader.settle()
    one.checking.on_tick()
    leader.lead()
    leader.acknowledge()
    assert core.last_index < truncated
    before = core.last_index
    for _ in range(100):
        one.checking.on_tick()
    assert core.last_index == before + 1


def test_a_stopping_leader_starts_no_replica_check(one: Checked) -> None:
    one.stopping = True
    before = one.node.core.last_index
    one.tick(300)
    assert one.node.core.last_index == before


def test_a_follower_starts_no_replica_check(
    make_runtime: Callable[..., Runtime], settings: Settings
) -> None:
    follower = Checked(make_runtime((1, 2, 3)), settings)
    follower.node.step(Heartbeat(sender=2, to=1, term=5, commit_index=1, read_sequence=0))
    before = follower.node.core.last_index
    follower.tick(300)
    assert follower.node.core.last_index == before


def test_the_requests_of_several_started_nodes_cause_only_one_replica_check(
    leader: Runtime, settings: Settings
) -> None:
    one = Checked(leader, settings, corruption_check_ms=0)
    before = one.node.core.last_index
    one.tick(REQUESTED_PAUSE_MS // settings.tick_ms - 1)
    one.hears(3, CheckRequest())
    one.hears(2, CheckRequest())
    assert one.node.core.last_index == before, "many starts are no more work than one"
    one.tick(2)
    assert one.node.core.last_index == before + 1
    report = one.agreeing(one.own())
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick(3 * REQUESTED_PAUSE_MS // settings.tick_ms)
    assert one.node.core.last_index == before + 1


# Results of a check


def test_identical_replicas_cause_no_fence_and_no_alarm(one: Checked) -> None:
    report = one.begin()
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick(5)
    assert (one.fenced, one.node.store.alarms) == ((), ())
    assert one.checking.counters()["divergent"] == 0


def test_a_replica_that_differs_from_the_majority_is_fenced(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    assert one.fenced == ((3, 103),)
    assert ("error", "replica differs") in one.log.events
    assert not one.fence.is_fenced


def test_a_differing_replica_is_fenced_as_soon_as_a_majority_agrees(one: Checked) -> None:
    report = one.begin()
    one.hears(3, divergent(report))
    one.tick(3)
    assert one.fenced == ()
    one.hears(2, report)
    one.tick(2)
    assert one.fenced == ((3, 103),)


def test_a_differing_replica_is_fenced_even_if_it_reports_after_the_timeout(
    leader: Runtime, settings: Settings
) -> None:
    one = Checked(leader, settings, corruption_check_ms=0)
    one.checking.request((CLIENT, 7))
    one.tick()
    report = one.agreeing(one.own())
    one.hears(2, report)
    one.tick(timeout_ticks(settings))
    one.hears(3, divergent(report))
    one.tick(2)
    assert one.fenced == ((3, 103),)


def test_a_leader_that_differs_from_the_majority_fences_itself(one: Checked) -> None:
    report = one.begin()
    for peer in (2, 3):
        one.hears(peer, divergent(report))
    one.tick(2)
    assert one.fenced == ((1, OWN_DIRECTORY),)
    assert one.fence.is_fenced


def test_a_replica_that_cannot_read_its_state_is_fenced_without_a_majority(one: Checked) -> None:
    report = one.begin()
    one.hears(3, report._replace(value=UNREADABLE))
    one.tick(2)
    assert one.fenced == ((3, 103),)


def test_the_cluster_refuses_writes_if_no_majority_of_the_replicas_agrees(one: Checked) -> None:
    report = one.begin()
    one.hears(2, divergent(report))
    one.hears(3, report._replace(value=b"p" * 16))
    one.tick(2)
    assert one.node.store.alarms == (Alarm.CORRUPT,)
    assert one.fenced == ()
    ask(one.node, 7, put(1))
    one.settle()
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Results)
    assert schema.decode_results(answer.results) == ((15, schema.CORRUPT_CLUSTER),)


def test_the_corrupt_alarm_waits_for_the_report_of_the_third_replica_until_a_timeout(
    one: Checked, settings: Settings
) -> None:
    report = one.begin()
    one.hears(2, divergent(report))
    one.tick(timeout_ticks(settings) - 3)
    assert one.node.store.alarms == ()
    one.tick(5)
    assert one.node.store.alarms == (Alarm.CORRUPT,)


def test_a_missing_report_causes_no_fence_and_no_alarm(one: Checked, settings: Settings) -> None:
    report = one.begin()
    one.hears(2, report)
    one.tick(timeout_ticks(settings) + 5)
    assert (one.node.store.alarms, one.fenced) == ((), ())


def test_reports_about_other_checks_or_from_unknown_nodes_are_ignored(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report)._replace(check_index=report.check_index - 1))
    one.hears(3, divergent(report)._replace(term=report.term + 1))
    one.hears(9, divergent(report))
    one.tick(2)
    assert one.fenced == ()
    assert one.checking.counters()["reports_refused"] == 3


def test_a_lifted_fence_is_not_set_again_before_the_next_replica_check(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    ask(one.node, 7, schema.encode_request([(int(Op.UNFENCE), 3)]))
    one.settle()
    one.tick(20)
    assert one.fenced == ()
    again = one.begin()
    one.hears(2, again)
    one.hears(3, divergent(again))
    one.tick(2)
    assert one.fenced == ((3, 103),)


def test_a_replica_that_was_replaced_during_the_check_is_not_fenced(one: Checked) -> None:
    report = one.begin()
    one.register(n3=777)
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(3)
    assert one.fenced == ()


def test_the_fence_of_a_replica_is_removed_after_its_data_directory_was_replaced(
    one: Checked,
) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    one.register(n3=0)
    one.tick(2)
    assert one.fenced == ((3, 103),), "it may come back as it is"
    one.register(n3=777)
    one.tick(2)
    assert one.fenced == ()
