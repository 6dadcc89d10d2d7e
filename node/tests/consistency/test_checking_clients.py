"""Clients that request a comparison of the replicas, and clients of a fenced replica."""

import pytest

from metastore.node.codec import DigestReport
from metastore.node.consistency.checker import TIMEOUT_MS, WAITING_MAX
from metastore.node.raft.messages import Heartbeat
from metastore.node.raft.model import Role
from metastore.node.settings.schema import Settings
from metastore.node.tests.checked import OWN_DIRECTORY, Checked
from metastore.node.tests.driven_node import CLIENT, Runtime, put
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.member_ops import check_replicas, members
from metastore.transport.protocol.schema import Op


@pytest.fixture
def one(leader: Runtime, settings: Settings) -> Checked:
    """The leader of three nodes."""
    return Checked(leader, settings)


def divergent(report: DigestReport) -> DigestReport:
    return report._replace(value=b"o" * 16)


def timeout_ticks(settings: Settings) -> int:
    return TIMEOUT_MS // settings.tick_ms + 1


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
    assert one.node.core.last_index == before + 1, "nor does the next one"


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


# The fence


def fence(one: Checked, is_on: bool = True) -> None:
    operation = (int(Op.FENCE), 1, OWN_DIRECTORY, is_on)
    one.node.core.propose(schema.encode_internal(one.node.core.term, [operation]))
    one.settle()


@pytest.mark.parametrize(
    "request_",
    [put(1), schema.encode_request([schema.range_(b"k")]), b"", b"\xc1", b"\x91"],
)
def test_a_fenced_replica_refuses_reads_and_writes(one: Checked, request_: bytes) -> None:
    fence(one)
    assert one.fence.is_fenced
    frame = envelope.Request(7, envelope.ReadLevel.LOCAL, request_)
    assert one.fence.refuses(CLIENT, frame)
    (answer,) = one.node.answers()
    assert isinstance(answer, envelope.Error)
    assert answer.code == ErrorCode.CORRUPT
    assert "an empty data_dir" in answer.message


def test_a_fenced_replica_makes_no_backup(one: Checked) -> None:
    fence(one)
    assert one.fence.refuses(CLIENT, envelope.decode_client_frame(envelope.pack((1, 7, 7))))


@pytest.mark.parametrize("operation", [(int(Op.ALARMS),), members(), check_replicas()])
def test_a_fenced_replica_still_accepts_requests_about_members_and_alarms(
    one: Checked, operation: schema.Operation
) -> None:
    fence(one)
    request = schema.encode_request([operation])
    assert not one.fence.refuses(CLIENT, envelope.Request(7, 0, request))
    assert not one.fence.refuses(CLIENT, envelope.Hello(7, 0))


def test_a_replica_starts_no_elections_while_it_is_fenced(
    one: Checked,
) -> None:
    fence(one)
    assert not one.node.core.raft.is_promotable
    assert one.node.core.role is Role.LEADER, "until somebody else leads"
    fence(one, is_on=False)
    assert one.node.core.raft.is_promotable
    assert [event for event in one.log.events if "fence" in event[1]] == [
        ("error", "this replica is fenced"),
        ("warning", "fence lifted"),
    ]


def test_a_fence_for_another_data_directory_does_not_affect_this_replica(one: Checked) -> None:
    operation = (int(Op.FENCE), 1, OWN_DIRECTORY + 1, True)
    one.node.core.propose(schema.encode_internal(one.node.core.term, [operation]))
    one.settle()
    assert not one.fence.is_fenced
