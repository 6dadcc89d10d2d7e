"""Comparisons of the replicas: when the leader starts one, and what the results cause."""

from collections.abc import Callable, Iterator
from threading import Event

import pytest
from msgspec.structs import replace

from metastore.base.decoding import unpack
from metastore.engines.snapshots import digests
from metastore.engines.snapshots.background import BackgroundWork
from metastore.engines.snapshots.digests import UNREADABLE
from metastore.node.codec import CaughtUp, DigestReport
from metastore.node.consistency.checker import REQUESTED_INTERVAL_MS, TIMEOUT_MS, WAITING_MAX
from metastore.node.consistency.comparison import with_members
from metastore.node.member_record import Membership
from metastore.node.raft.messages import AppendEntries, Heartbeat, HeartbeatReply
from metastore.node.raft.model import Entry, EntryType, RaftRole
from metastore.node.settings.schema import Settings
from metastore.node.tests.checked import OWN_DIRECTORY, Checked, digest
from metastore.node.tests.driven_node import CLIENT, Runtime, ask, errors, get, put
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import CheckReplicas, ListMembers
from metastore.transport.protocol.operations import (
    Alarm,
    ComputeDigest,
    ListAlarms,
    Operation,
    QuarantineChange,
    Unquarantine,
)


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


def test_a_stopping_leader_starts_no_replica_check(one: Checked) -> None:
    one.stopping = True
    before = one.node.core.last_index
    one.tick(300)
    assert one.node.core.last_index == before


def test_the_requests_of_several_started_nodes_cause_only_one_replica_check(
    leader: Runtime, settings: Settings
) -> None:
    one = Checked(leader, settings, corruption_check_ms=0)
    before = one.node.core.last_index
    one.hears(3, CaughtUp(wants_check=True))
    one.hears(2, CaughtUp(wants_check=True))
    one.tick(REQUESTED_INTERVAL_MS // settings.tick_ms - 1)
    assert one.node.core.last_index == before, (
        "the requests must not start a check before the interval ends"
    )
    one.tick(2)
    assert one.node.core.last_index == before + 1
    report = one.agreeing(one.own())
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick(3 * REQUESTED_INTERVAL_MS // settings.tick_ms)
    assert one.node.core.last_index == before + 1


# Results of a check


def test_a_replica_that_differs_from_the_majority_is_quarantined(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    assert one.quarantined == ((3, 103),)
    assert ("error", "replica differs") in one.log.events
    assert not one.quarantine.is_quarantined


def test_a_differing_replica_is_quarantined_even_if_it_reports_after_the_timeout(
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
    assert one.quarantined == ((3, 103),)


def test_a_leader_that_differs_from_the_majority_quarantines_itself(one: Checked) -> None:
    report = one.begin()
    for peer in (2, 3):
        one.hears(peer, divergent(report))
    one.tick(2)
    assert one.quarantined == ((1, OWN_DIRECTORY),)
    assert one.quarantine.is_quarantined


def test_the_cluster_refuses_writes_if_no_majority_of_the_replicas_agrees(one: Checked) -> None:
    report = one.begin()
    one.hears(2, divergent(report))
    one.hears(3, report._replace(value=b"p" * 16))
    one.tick(2)
    assert one.node.store.alarms == (Alarm.CORRUPT,)
    assert one.quarantined == ()
    ask(one.node, 7, put(1))
    one.settle()
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Results)
    assert unpack(answer.results) == ((15, "CORRUPT_CLUSTER"),)


def test_the_corrupt_alarm_waits_for_the_report_of_the_third_replica_until_a_timeout(
    one: Checked, settings: Settings
) -> None:
    report = one.begin()
    one.hears(2, divergent(report))
    one.tick(timeout_ticks(settings) - 3)
    assert one.node.store.alarms == ()
    one.tick(5)
    assert one.node.store.alarms == (Alarm.CORRUPT,)


def test_a_missing_report_causes_no_quarantine_and_no_alarm(
    one: Checked, settings: Settings
) -> None:
    report = one.begin()
    one.hears(2, report)
    one.tick(timeout_ticks(settings) + 5)
    assert (one.node.store.alarms, one.quarantined) == ((), ())


def test_reports_about_other_checks_or_from_unknown_nodes_are_ignored(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report)._replace(check_index=report.check_index - 1))
    one.hears(3, divergent(report)._replace(term=report.term + 1))
    one.hears(9, divergent(report))
    one.tick(2)
    assert one.quarantined == ()
    assert one.checking.counters()["reports_refused"] == 3


def test_a_lifted_quarantine_is_not_set_again_before_the_next_replica_check(one: Checked) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    ask(one.node, 7, schema.encode_request([Unquarantine(3)]))
    one.settle()
    one.tick(20)
    assert one.quarantined == ()
    again = one.begin()
    one.hears(2, again)
    one.hears(3, divergent(again))
    one.tick(2)
    assert one.quarantined == ((3, 103),)


def test_a_replica_that_was_replaced_during_the_check_is_not_quarantined(one: Checked) -> None:
    report = one.begin()
    one.register(n3=777)
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(3)
    assert one.quarantined == ()


def test_the_quarantine_of_a_replica_is_removed_after_its_data_directory_was_replaced(
    one: Checked,
) -> None:
    report = one.begin()
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick(2)
    one.register(n3=0)
    one.tick(2)
    assert one.quarantined == ((3, 103),), (
        "the quarantine must last until the directory is replaced"
    )
    one.register(n3=777)
    one.tick(2)
    assert one.quarantined == ()


# Clients that request a check


def test_a_client_that_requests_a_check_receives_the_result_of_every_replica(one: Checked) -> None:
    one.hear(2, 3)
    one.checking.request((CLIENT, 7))
    one.tick()
    report = one.agreeing(one.own())
    one.hears(2, report)
    one.hears(3, divergent(report))
    one.tick()
    assert one.rows() == [(1, "agrees"), (2, "agrees"), (3, "differs")]


def test_a_requested_check_does_not_wait_for_replicas_that_are_down(one: Checked) -> None:
    one.hear(2)
    one.checking.request((CLIENT, 7))
    one.tick()
    one.hears(2, one.agreeing(one.own()))
    one.tick()
    assert one.rows() == [(1, "agrees"), (2, "agrees"), (3, "silent")]
    one.checking.request((CLIENT, 8))
    before = one.node.core.last_index
    one.tick()
    assert one.node.core.last_index == before + 1, "the next check must start without waiting"


def test_a_request_during_a_replica_check_starts_another_check_afterwards(one: Checked) -> None:
    one.hear(2, 3)
    report = one.begin()
    one.checking.request((CLIENT, 7))
    one.tick(2)
    assert one.node.answers() == []
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick(2)
    assert one.own().applied.index > report.check_index


def test_clients_that_wait_for_a_check_are_redirected_when_the_leader_steps_down(
    one: Checked,
) -> None:
    one.checking.request((CLIENT, 7))
    one.tick()
    one.node.step(Heartbeat(sender=2, to=1, term=99, commit_index=1, read_sequence=0))
    one.tick()
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Error)
    assert answer.code == ErrorCode.NOT_LEADER


def test_a_check_request_is_refused_if_too_many_clients_wait(one: Checked) -> None:
    for number in range(WAITING_MAX + 1):
        one.checking.request((CLIENT, number))
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Error)
    assert (answer.code, answer.request_id) == (ErrorCode.UNAVAILABLE, WAITING_MAX)


# The quarantine


def quarantine(one: Checked, is_on: bool = True) -> None:
    operation = QuarantineChange(1, OWN_DIRECTORY, is_on)
    one.node.core.propose(schema.encode_internal(one.node.core.term, [operation]))
    one.settle()


@pytest.mark.parametrize(
    "request_",
    [put(1), schema.encode_request([schema.range_(b"k")]), b"", b"\xc1", b"\x91"],
)
def test_a_quarantined_replica_refuses_reads_and_writes(one: Checked, request_: bytes) -> None:
    quarantine(one)
    assert one.quarantine.is_quarantined
    frame = envelope.Request(7, envelope.ReadLevel.LOCAL, request_)
    assert one.quarantine.refuses(CLIENT, frame)
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Error)
    assert answer.code == ErrorCode.CORRUPT
    assert "a new data_dir" in answer.message


def test_a_read_that_has_waited_until_the_quarantine_is_refused(one: Checked) -> None:
    node = one.node
    ask(node, 7, get())
    quarantine(one)
    sequence = node.core.raft.reads.sequence
    node.step(HeartbeatReply(sender=2, to=1, term=node.core.term, read_sequence=sequence))
    assert [error.code for error in errors(node)] == [ErrorCode.CORRUPT]


def test_a_quarantined_replica_makes_no_backup(one: Checked) -> None:
    quarantine(one)
    assert one.quarantine.refuses(CLIENT, envelope.BackupRequest(7))


@pytest.mark.parametrize("operation", [ListAlarms(), ListMembers(), CheckReplicas()])
def test_a_quarantined_replica_still_accepts_requests_about_members_and_alarms(
    one: Checked, operation: Operation
) -> None:
    quarantine(one)
    request = schema.encode_request([operation])
    assert not one.quarantine.refuses(CLIENT, envelope.Request(7, 0, request))
    assert not one.quarantine.refuses(CLIENT, envelope.Hello(7, 0))


def test_a_replica_starts_no_elections_while_it_is_quarantined(
    one: Checked,
) -> None:
    quarantine(one)
    assert not one.node.core.raft.is_promotable
    assert one.node.core.role is RaftRole.LEADER, "the node must lead until it has a successor"
    quarantine(one, is_on=False)
    assert one.node.core.raft.is_promotable
    assert [event for event in one.log.events if "quarantine" in event[1]] == [
        ("error", "this replica is quarantined"),
        ("warning", "quarantine lifted"),
    ]


def test_a_quarantine_for_another_data_directory_does_not_affect_this_replica(one: Checked) -> None:
    operation = QuarantineChange(1, OWN_DIRECTORY + 1, True)
    one.node.core.propose(schema.encode_internal(one.node.core.term, [operation]))
    one.settle()
    assert not one.quarantine.is_quarantined


# Actions of a follower


@pytest.fixture
def follower(make_runtime: Callable[..., Runtime], settings: Settings) -> Checked:
    """A follower of node 2 in term 5."""
    one = Checked(make_runtime((1, 2, 3)), settings, corruption_check_at_start=True)
    one.node.step(Heartbeat(sender=2, to=1, term=5, commit_index=1, read_sequence=0))
    return one


def follow(one: Checked, data: bytes, commits: int = 0) -> int:
    """Receives an entry from the leader, which is committed unless `commits` is lower. Returns its
    index.
    """
    core = one.node.core
    index = core.last_index + 1
    before = core.raft.log.term_or_zero(index - 1)
    entry = Entry(5, index, EntryType.NORMAL, data)
    one.node.step(
        AppendEntries(
            sender=2,
            to=1,
            term=5,
            prev_log_index=index - 1,
            prev_log_term=before,
            commit_index=commits or index,
            entries=(entry,),
        )
    )
    one.node.settle()
    one.quarantine.update()
    return index


CHECK = schema.encode_internal(5, [ComputeDigest()])


def test_a_follower_sends_its_digest_to_the_leader(follower: Checked) -> None:
    follower.tick()
    follower.reported.clear()
    index = follow(follower, CHECK)
    follower.own()
    ((to, report),) = follower.reported
    assert isinstance(report, DigestReport)
    assert (to, report.check_index, report.term) == (2, index, 5)
    assert report.value != UNREADABLE


def test_a_follower_requests_one_check_after_it_has_caught_up(follower: Checked) -> None:
    follower.tick(5)
    assert follower.reported == [(2, CaughtUp(wants_check=True))]


def test_a_follower_requests_no_check_by_default(
    make_runtime: Callable[..., Runtime], settings: Settings
) -> None:
    one = Checked(make_runtime((1, 2, 3)), settings)
    one.node.step(Heartbeat(sender=2, to=1, term=5, commit_index=1, read_sequence=0))
    one.tick(5)
    assert one.reported == [(2, CaughtUp(wants_check=False))]


def test_a_follower_computes_no_digest_for_checks_from_before_it_caught_up(
    follower: Checked,
) -> None:
    """Otherwise a start would compute a digest for every check in the log."""
    follow(follower, CHECK)
    follower.tick()
    index = follow(follower, CHECK)
    assert follower.own().applied.index == index
    assert follower.digests.empty()


def test_a_node_without_a_leader_has_not_caught_up(
    make_runtime: Callable[..., Runtime], settings: Settings
) -> None:
    one = Checked(make_runtime((1, 2, 3)), settings)
    one.tick()
    one.node.step(Heartbeat(sender=2, to=1, term=5, commit_index=1, read_sequence=0))
    follow(one, CHECK)
    one.tick()
    index = follow(one, CHECK)
    assert one.own().applied.index == index


def test_a_digest_for_a_check_of_an_earlier_term_is_not_sent(follower: Checked) -> None:
    follower.tick()
    follower.reported.clear()
    follower.checking.on_digest(digest(7, 4))
    assert follower.reported == []


def test_a_digest_covers_the_member_list_without_names_and_addresses(one: Checked) -> None:
    membership = one.node.membership

    def value(record: Membership) -> bytes:
        applied = replace(digest(9, 3).applied, configuration=record.encode())
        return with_members(replace(digest(9, 3), applied=applied))

    first = membership.members[0]
    elsewhere = replace(first, peer="tcp://elsewhere:1", name="other")
    demoted = replace(first, role="learner")
    others = membership.members[1:]
    assert value(replace(membership, members=(elsewhere, *others))) == value(membership)
    changed = [
        replace(membership, members=(demoted, *others)),
        replace(membership, members=(replace(first, directory_id=9), *others)),
        replace(membership, removed=(9,)),
        replace(membership, index=9),
        replace(membership, configuration=replace(membership.configuration, voters=(1, 2))),
    ]
    assert len({value(record) for record in [membership, *changed]}) == 6
    assert with_members(digest(9, 3, UNREADABLE)) == UNREADABLE


def test_a_follower_redirects_a_check_request_to_the_leader(follower: Checked) -> None:
    follower.checking.request((CLIENT, 7))
    (answer,) = follower.node.answers()
    assert isinstance(answer, envelope.Error)
    assert (answer.code, answer.leader_id) == (ErrorCode.NOT_LEADER, 2)


def test_a_client_does_not_wait_for_a_node_that_has_skipped_the_check(one: Checked) -> None:
    one.hear(2, 3)
    one.checking.request((CLIENT, 1))
    one.tick()
    one.hears(2, one.agreeing(one.own()))
    skipped = one.node.core.last_index
    one.hears(3, CaughtUp(wants_check=False))
    one.tick()
    assert one.node.core.last_index == skipped + 1
    report = one.agreeing(one.own())
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick()
    assert one.rows() == [(1, "agrees"), (2, "agrees"), (3, "agrees")]


@pytest.fixture
def digests_may_finish(monkeypatch: pytest.MonkeyPatch) -> Iterator[Event]:
    """Keeps every digest running until the event is set."""
    event = Event()
    monkeypatch.setattr(digests, "PARTS_AT_ONCE", 1)
    monkeypatch.setattr(BackgroundWork, "pause", lambda self, seconds: event.wait())
    yield event
    event.set()


def test_a_skipped_check_is_repeated_only_after_the_other_replicas_have_finished_it(
    one: Checked, digests_may_finish: Event
) -> None:
    one.hear(2, 3)
    one.checking.request((CLIENT, 1))
    one.tick()
    skipped = one.node.core.last_index
    one.hears(3, CaughtUp(wants_check=False))
    one.tick()
    assert one.node.core.last_index == skipped, "busy replicas would ignore a second check"
    digests_may_finish.set()
    one.hears(2, one.agreeing(one.own()))
    one.tick()
    report = one.agreeing(one.own())
    for peer in (2, 3):
        one.hears(peer, report)
    one.tick()
    assert one.rows() == [(1, "agrees"), (2, "agrees"), (3, "agrees")]


def test_a_follower_that_was_too_busy_for_a_check_tells_the_leader_when_it_is_done(
    follower: Checked, digests_may_finish: Event
) -> None:
    follower.tick()
    follower.reported.clear()
    follow(follower, CHECK)
    follow(follower, CHECK)
    digests_may_finish.set()
    follower.own()
    assert (2, CaughtUp(wants_check=False)) in follower.reported

    follower.reported.clear()
    follow(follower, CHECK)
    follower.own()
    assert [type(message) for _, message in follower.reported] == [DigestReport]


def test_a_client_does_not_wait_for_a_periodic_check_that_a_node_has_skipped(one: Checked) -> None:
    one.hears(2, one.begin())
    one.hears(3, CaughtUp(wants_check=False))
    skipped = one.node.core.last_index
    one.checking.request((CLIENT, 1))
    one.tick()
    assert one.node.core.last_index == skipped + 1


def test_a_node_that_skips_a_check_does_not_prevent_the_corrupt_alarm(
    one: Checked, settings: Settings
) -> None:
    one.hears(2, divergent(one.begin()))
    one.hears(3, CaughtUp(wants_check=False))
    one.tick(timeout_ticks(settings) + 2)
    assert one.node.store.alarms == (Alarm.CORRUPT,)
