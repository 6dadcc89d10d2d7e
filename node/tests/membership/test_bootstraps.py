"""The identity of a bootstrap: equal for all initial members of one cluster, different for
others."""

import pytest
from msgspec.structs import replace

from metastore.node.member_record import Membership, first_membership
from metastore.node.tests.membership.member_plans import REMOVED_5, planned, refusal
from metastore.node.tests.membership.member_records import (
    bootstrapped,
    directory,
    join,
    record,
    three,
)
from metastore.transport.peers.peer_header import BootstrapId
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


def test_a_removed_member_is_told_of_its_removal() -> None:
    request = join(5, bootstrap=REMOVED_5.bootstrap)
    assert refusal(REMOVED_5, request).startswith(Reason.REMOVED.message)


@pytest.mark.parametrize("node_id", [2, 5], ids=["listed", "removed"])
def test_a_node_of_another_cluster_is_not_judged_by_this_member_list(node_id: int) -> None:
    request = join(node_id, bootstrap=BootstrapId(5, 6), directory_id=directory(node_id) + 1)
    assert refusal(REMOVED_5, request).startswith(Reason.OTHER_BOOTSTRAP.message)


@pytest.mark.parametrize("origin", [8, 7], ids=["last recovery", "earlier recovery"])
def test_a_member_that_a_recovery_removed_is_told_of_its_removal(origin: int) -> None:
    recovered = replace(REMOVED_5, recovered_from=(8, 100, 3))
    request = join(5, bootstrap=BootstrapId(origin, 6))
    assert refusal(recovered, request).startswith(Reason.REMOVED.message)
