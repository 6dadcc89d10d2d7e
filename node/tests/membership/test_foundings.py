"""The identity of a founding: equal for all founders of one cluster, different for others."""

from dataclasses import replace

import msgpack
import pytest

from metastore.node.membership.drafts import Nothing
from metastore.node.membership.member_record import Membership, RecordDamaged, first_membership
from metastore.node.tests.membership.member_plans import planned, refusal
from metastore.node.tests.membership.member_records import directory, founded, join, record, three
from metastore.transport.peers.peer_handshake import UNNAMED, Founding
from metastore.transport.protocol.member_ops import (
    LOST_DATA,
    OTHER_FOUNDING,
    REMOVED,
    Change,
    ChangeKind,
)

FOUNDERS = [record(node_id, directory_id=0) for node_id in (1, 2, 3)]
FOUNDED = founded(*FOUNDERS)


def test_founders_with_the_same_member_list_compute_the_same_founding_identity() -> None:
    own = [replace(one, client="tcp://elsewhere:2", name="n") for one in reversed(FOUNDERS)]
    assert founded(*own).founding == FOUNDED.founding
    assert FOUNDED.founding.origin
    assert not FOUNDED.founding.seal


@pytest.mark.parametrize(
    "other",
    [
        FOUNDERS[:1],
        [*FOUNDERS[:2], record(4)],
        [*FOUNDERS[:2], record(3, "witness")],
        [*FOUNDERS[:2], replace(FOUNDERS[2], peer="tcp://another-machine:1")],
    ],
)
def test_different_member_lists_give_different_foundings(other: list[object]) -> None:
    assert not founded(*other).founding.fits(FOUNDED.founding)  # type: ignore[arg-type]


def test_clusters_that_start_with_different_data_are_different_foundings() -> None:
    origins = {first_membership(FOUNDERS, 1, data).founding.origin for data in (b"", b"a", b"b")}
    assert len(origins) == 3


def registered(membership: Membership, node_id: int, directory_id: int) -> Membership:
    own = record(node_id, directory_id=directory_id)
    return membership.changed(membership.configuration, put=[own], index=membership.index + 1)


def test_the_first_registration_seals_the_founding_and_later_ones_do_not_change_it() -> None:
    once = registered(FOUNDED, 2, 77)
    assert once.founding == FOUNDED.founding._replace(seal=77)
    assert registered(once, 1, 78).founding == once.founding
    assert Membership.decode(once.encode()) == once


def test_founding_a_cluster_twice_from_the_same_list_gives_two_foundings() -> None:
    old, new = registered(FOUNDED, 1, 77), registered(FOUNDED, 1, 78)
    assert not old.founding.fits(new.founding)
    assert old.founding.fits(FOUNDED.founding)  # of a founder that starts late


def test_a_cluster_of_an_earlier_release_keeps_its_record_format() -> None:
    old = replace(three(), founding=UNNAMED)
    assert registered(old, 1, 78).founding == UNNAMED
    version, *fields = msgpack.unpackb(old.encode())
    assert (version, len(fields)) == (2, 5)
    assert Membership.decode(old.encode()) == old


@pytest.mark.parametrize("wrong", [(0, 5), (-1, 5), (5, -1), (5,), (5, 6, 7), ("5", 6), 5])
def test_a_record_with_an_invalid_founding_is_refused_as_damaged(wrong: object) -> None:
    *fields, _ = msgpack.unpackb(FOUNDED.encode())
    with pytest.raises(RecordDamaged):
        Membership.decode(msgpack.packb((*fields, wrong)))


# Registration


def join_with_log(node_id: int, founding: Founding, directory_id: int | None = None) -> Change:
    kind, *fields = join(node_id, directory_id=directory_id)
    assert kind == ChangeKind.JOIN
    return (ChangeKind.JOIN_WITH_LOG, *fields, *founding)


def test_a_member_with_a_log_of_the_same_founding_may_register() -> None:
    for founding in (three().founding, three().founding._replace(seal=0)):
        assert planned(three(), join_with_log(2, founding)) == Nothing()


@pytest.mark.parametrize("node_id", [2, 4])
def test_a_log_of_another_founding_is_refused_with_the_command_that_repairs_it(
    node_id: int,
) -> None:
    assert refusal(FOUNDED, join_with_log(node_id, Founding(5, 6))) == (
        "metastore: this node's log comes from another founding of the cluster: its first "
        "start was without the other members, or its settings listed other ones. The two logs "
        "cannot be joined. To keep the data of the cluster that answers, start node "
        f"{node_id} with an empty data_dir. To keep the data of node {node_id}, do so with the "
        "other nodes. If the nodes were restored with different members, restore all of them again "
        "with the same members"
    )


def test_a_member_with_another_data_directory_is_refused_as_lost_data() -> None:
    other = join_with_log(2, three().founding, directory_id=directory(2) + 1)
    assert refusal(three(), other).startswith(LOST_DATA)


def test_a_refusal_names_the_removal_first_then_another_founding_then_lost_data() -> None:
    cluster = three()
    cluster = cluster.changed(cluster.configuration, removed=[4], index=cluster.index + 1)
    assert refusal(cluster, join_with_log(4, cluster.founding)).startswith(REMOVED)
    stranger = join_with_log(2, Founding(5, 6), directory_id=directory(2) + 1)
    assert refusal(cluster, stranger).startswith(OTHER_FOUNDING)
    # `recover` gives the cluster another founding. The members that it removes must learn of it.
    given_up = join_with_log(4, Founding(5, 6), directory_id=directory(4))
    assert refusal(cluster, given_up).startswith(REMOVED)
