"""The part of followers in the check of replicas, and the content of a digest."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from metastore.engines.snapshots.digests import UNREADABLE
from metastore.node.codec import CheckRequest, DigestReport
from metastore.node.consistency.checker import TIMEOUT_MS
from metastore.node.consistency.comparison import with_members
from metastore.node.member_record import Membership
from metastore.node.raft.messages import AppendEntries, Heartbeat
from metastore.node.raft.model import Entry, EntryType
from metastore.node.settings.schema import Settings
from metastore.node.tests.checked import Checked, digest
from metastore.node.tests.driven_node import CLIENT, Runtime
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.schema import Op


@pytest.fixture
def one(leader: Runtime, settings: Settings) -> Checked:
    """The leader of three nodes."""
    return Checked(leader, settings)


def divergent(report: DigestReport) -> DigestReport:
    return report._replace(value=b"o" * 16)


def timeout_ticks(settings: Settings) -> int:
    return TIMEOUT_MS // settings.tick_ms + 1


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
    one.fence.update()
    return index


CHECK = schema.encode_internal(5, [(int(Op.CHECK),)])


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
    assert follower.reported == [(2, CheckRequest())]


def test_a_follower_requests_no_check_by_default(
    make_runtime: Callable[..., Runtime], settings: Settings
) -> None:
    one = Checked(make_runtime((1, 2, 3)), settings)
    one.node.step(Heartbeat(sender=2, to=1, term=5, commit_index=1, read_sequence=0))
    one.tick(5)
    assert one.reported == []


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
