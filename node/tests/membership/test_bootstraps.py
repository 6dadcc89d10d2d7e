"""The identity of a bootstrap: equal for all initial members of one cluster, different for
others."""

import pytest
from msgspec.structs import replace

from metastore.node.member_record import Membership, first_membership
from metastore.node.tests.membership.member_plans import planned, refusal
from metastore.node.tests.membership.member_records import (
    bootstrapped,
    directory,
    join,
    record,
    three,
)
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol.failures import Reason

INITIAL_MEMBERS = [record(node_id, directory_id=0) for node_id in (1, 2, 3)]
BOOTSTRAPPED = bootstrapped(*INITIAL_MEMBERS)


def test_initial_members_with_the_same_member_list_compute_the_same_bootstrap_identity() -> None:
    own = [replace(one, client="tcp://elsewhere:2", name="n") for one in reversed(INITIAL_MEMBERS)]
    assert bootstrapped(*own).bootstrap == BOOTSTRAPPED.bootstrap
    assert BOOTSTRAPPED.bootstrap.origin
    assert not BOOTSTRAPPED.bootstrap.seal


@pytest.mark.parametrize(
    "other",
    [
        INITIAL_MEMBERS[:1],
        [*INITIAL_MEMBERS[:2], record(4)],
        [*INITIAL_MEMBERS[:2], record(3, "learner")],
        [*INITIAL_MEMBERS[:2], replace(INITIAL_MEMBERS[2], peer="tcp://another-machine:1")],
    ],
)
def test_different_member_lists_give_different_bootstraps(other: list[object]) -> None:
    assert not bootstrapped(*other).bootstrap.fits(BOOTSTRAPPED.bootstrap)  # type: ignore[arg-type]


def test_clusters_that_start_with_different_data_are_different_bootstraps() -> None:
    origins = {
        first_membership(INITIAL_MEMBERS, 1, data).bootstrap.origin for data in (b"", b"a", b"b")
    }
    assert len(origins) == 3


def registered(membership: Membership, node_id: int, directory_id: int) -> Membership:
    own = record(node_id, directory_id=directory_id)
    return membership.changed(membership.configuration, put=[own], index=membership.index + 1)


def test_the_first_registration_seals_the_bootstrap_and_later_ones_do_not_change_it() -> None:
    once = registered(BOOTSTRAPPED, 2, 77)
    assert once.bootstrap == BOOTSTRAPPED.bootstrap._replace(seal=77)
    assert registered(once, 1, 78).bootstrap == once.bootstrap
    assert Membership.decode(once.encode()) == once


def test_two_bootstraps_from_the_same_list_do_not_fit() -> None:
    old, new = registered(BOOTSTRAPPED, 1, 77), registered(BOOTSTRAPPED, 1, 78)
    assert not old.bootstrap.fits(new.bootstrap)
    assert old.bootstrap.fits(BOOTSTRAPPED.bootstrap)  # of an initial member that starts late


# Registration


def test_a_member_with_a_log_of_the_same_bootstrap_may_register() -> None:
    for bootstrap in (three().bootstrap, three().bootstrap._replace(seal=0)):
        assert planned(three(), join(2, bootstrap=bootstrap)) is None


@pytest.mark.parametrize("node_id", [2, 4])
def test_a_log_of_another_bootstrap_is_refused_with_the_command_that_repairs_it(
    node_id: int,
) -> None:
    assert f"start node {node_id} with a new data_dir" in refusal(
        BOOTSTRAPPED, join(node_id, bootstrap=BootstrapId(5, 6))
    )


def test_a_refusal_names_the_removal_first_then_another_bootstrap_then_lost_data() -> None:
    cluster = three()
    cluster = cluster.changed(cluster.configuration, removed=[4], index=cluster.index + 1)
    assert refusal(cluster, join(4, bootstrap=cluster.bootstrap)).startswith(Reason.REMOVED.message)
    stranger = join(2, bootstrap=BootstrapId(5, 6), directory_id=directory(2) + 1)
    assert refusal(cluster, stranger).startswith(Reason.OTHER_BOOTSTRAP.message)
    # `recover` gives the cluster another bootstrap. The members that it removes must learn of it.
    given_up = join(4, bootstrap=BootstrapId(5, 6), directory_id=directory(4))
    assert refusal(cluster, given_up).startswith(Reason.REMOVED.message)
