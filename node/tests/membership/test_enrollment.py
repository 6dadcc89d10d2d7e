"""Which position a node without data gets: in a new cluster, or in one that runs."""

import pytest
from msgspec import structs

from metastore.node import logs
from metastore.node.member_record import decode_edits
from metastore.node.membership.enrollment import (
    HAS_NO_DATA,
    OTHER_LIST,
    REQUEST_VALID_S,
    Enrolled,
    InitialMembers,
    UnheardBootstrap,
    enrolled_or_none,
    id_for,
    list_digest,
)
from metastore.node.membership.failure_detector import GONE_TIMEOUTS
from metastore.node.membership.planning import ChangeDenied, ChangePlan
from metastore.node.raft.model import ChangeType, ConfigurationState
from metastore.node.tests.captured_logs import capture_logs
from metastore.node.tests.membership.member_cluster import MemberCluster
from metastore.node.tests.membership.member_plans import REMOVED_5, made, one, planned, refusal
from metastore.node.tests.membership.member_records import (
    awaiting,
    directory,
    join,
    places,
    record,
    three,
)
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS
from metastore.transport.addresses import NodeAddress
from metastore.transport.protocol.member_ops import Enrollment

LISTED = [record(node_id, directory_id=0) for node_id in (1, 2, 3)]
INITIAL_MEMBERS = tuple(map(record, (1, 2, 3)))
DIRECTORIES = {node_id: directory(node_id) for node_id in (1, 2, 3)}
EMPTY = 77  # a directory that no member has


def applicant(
    at: int, position: int = 0, *, demands: int = 0, directory_id: int = EMPTY
) -> Enrollment:
    """Returns the request of a node at the addresses of node `at`."""
    digest = list_digest(LISTED) if position else 0
    return Enrollment(demands, "voter", *places(at), directory_id, position, digest)


class Waiting:
    """A listed member without data."""

    def __init__(self, node_id: int) -> None:
        self.now_s = 0.0
        self.enrolled: list[Enrolled] = []
        self._initial_members = InitialMembers(
            record(node_id), LISTED, lambda: self.now_s, self.enrolled.append
        )

    def hears(self, position: int, **changes: int) -> str:
        sender = applicant(position, position, directory_id=directory(position))
        return self._initial_members.on_applicant(structs.replace(sender, **changes))


def test_the_first_member_bootstraps_when_all_others_have_applied() -> None:
    first = Waiting(1)
    assert first.hears(2).startswith("bootstrapping a new cluster requires here:30")
    assert not first.enrolled
    first.hears(3)
    assert first.enrolled == [Enrolled(1, INITIAL_MEMBERS)]


def test_no_other_member_decides_on_the_bootstrap() -> None:
    second = Waiting(2)
    assert (second.hears(1), second.hears(3), second.enrolled) == (HAS_NO_DATA, HAS_NO_DATA, [])


@pytest.mark.parametrize(("digest", "reason"), [(5, OTHER_LIST), (0, HAS_NO_DATA)])
def test_a_node_with_another_list_or_with_join_is_no_initial_member(
    digest: int, reason: str
) -> None:
    first = Waiting(1)
    first.hears(2)
    assert (first.hears(3, list_digest=digest), first.enrolled) == (reason, [])


def test_an_old_request_does_not_count() -> None:
    first = Waiting(1)
    first.hears(2)
    first.now_s += REQUEST_VALID_S
    first.hears(3)
    assert not first.enrolled


def test_the_same_members_with_another_directory_are_another_cluster() -> None:
    assert list_digest(INITIAL_MEMBERS) != list_digest(
        (*INITIAL_MEMBERS[:2], record(3, directory_id=EMPTY))
    )


def test_only_a_directory_of_the_bootstrap_writes_the_beginning_of_the_log() -> None:
    store = three().bootstrap
    assert enrolled_or_none(LISTED, directory(3), store, DIRECTORIES) == Enrolled(
        3, INITIAL_MEMBERS
    )
    assert enrolled_or_none(LISTED, EMPTY, store, DIRECTORIES | {3: EMPTY}) == Enrolled(
        3, (), store
    )
    assert enrolled_or_none(LISTED, EMPTY, store, DIRECTORIES | {4: EMPTY}) == Enrolled(
        4, (), store
    )
    assert enrolled_or_none(LISTED, EMPTY, store, DIRECTORIES) is None


@pytest.mark.parametrize(
    ("sender", "node_id"),
    [
        (applicant(3), 3),  # its earlier self
        (applicant(3, position=2), 3),  # in a list with another order
        (applicant(9, demands=3), 3),  # on another machine
        (applicant(9), 4),
        (applicant(9, position=6), 6),
        (applicant(9, position=2), 4),
        (applicant(9, position=5), 4),  # 5 was removed
    ],
)
def test_the_cluster_chooses_the_id(sender: Enrollment, node_id: int) -> None:
    assert id_for(sender, REMOVED_5) == node_id


def test_a_new_node_gets_a_place_outside_the_configuration() -> None:
    reserved = record(4, directory_id=EMPTY)
    assert made(three(), applicant(4, demands=4)) == (one(ChangeType.UPDATE, 4), [reserved])


def test_an_empty_node_never_takes_the_place_of_a_node_that_answers() -> None:
    assert "node 3 is registered with another data directory" in refusal(
        three(), applicant(3, demands=3)
    )


def test_an_empty_node_loses_the_vote_of_its_earlier_self_and_joins_as_a_learner() -> None:
    found = planned(three(), applicant(3, demands=3), alive={2}, gone={3})
    assert isinstance(found, ChangePlan)
    assert list(found.change.changes) == one(ChangeType.REMOVE, 3)
    put, *_ = decode_edits(found.change.context)
    after = three().changed(ConfigurationState(voters=(1, 2)), put=put, index=2)
    assert "now registered with another data directory" in refusal(after, join(3))
    assert made(after, join(3, directory_id=EMPTY))[0] == one(ChangeType.ADD_LEARNER, 3)


def test_no_node_is_replaced_if_the_others_have_no_quorum_without_it() -> None:
    assert isinstance(
        planned(three(), applicant(3, demands=3), alive=(), gone={2, 3}), ChangeDenied
    )


def test_an_announced_member_keeps_its_role() -> None:
    announced = awaiting(three(), record(4, "learner", directory_id=0))
    _, (reserved,) = made(announced, applicant(4, demands=4))
    assert (reserved.role, reserved.directory_id) == ("learner", EMPTY)


def test_a_delayed_request_does_not_take_a_place_that_was_just_reserved() -> None:
    cluster = MemberCluster(3)

    def owner_after_request(directory_id: int) -> int:
        cluster.begin(cluster.leader.id, applicant(4, directory_id=directory_id))
        cluster.run(2)
        return cluster.membership.get(4).directory_id

    assert owner_after_request(EMPTY) == EMPTY
    assert owner_after_request(EMPTY + 1) == EMPTY
    cluster.run(GONE_TIMEOUTS * ELECTION_TIMEOUT_TICKS)  # the first node never joins
    assert owner_after_request(EMPTY + 1) == EMPTY + 1


def test_a_restarted_first_member_names_the_members_for_which_it_waits() -> None:
    second, third = (str(NodeAddress(*places(node_id))) for node_id in (2, 3))
    with capture_logs() as lines:
        unheard = UnheardBootstrap(three(), 1, logs.get_logger())
        # Neither a repeated request nor a node with `join` changes anything.
        for sender in (applicant(3, 3), applicant(3, 3), applicant(2)):
            assert f"requires {second} to be running" in unheard.on_applicant(sender)
        assert unheard.on_applicant(applicant(2, 2)) == ""
    assert [line["missing"] for line in lines] == [f"{second}, {third}", second]
