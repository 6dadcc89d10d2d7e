"""The cluster version is the lowest version that the members have registered."""

import pytest
from msgspec import structs

from metastore.node.member_record import Membership
from metastore.node.membership.registration_request import MemberRequest
from metastore.node.tests.membership.member_plans import made, refusal
from metastore.node.tests.membership.member_records import (
    awaiting,
    bootstrapped,
    join,
    record,
    three,
    with_learner,
)
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import decode_client_request

UPGRADED = bootstrapped(*(record(node_id, version_max=2) for node_id in (1, 2, 3)))


def test_the_member_with_the_earliest_release_determines_the_version() -> None:
    mixed = bootstrapped(
        record(1, version_max=3), record(2, version_max=2), record(3, version_max=3)
    )
    assert (mixed.cluster_version, mixed.ids_below(3), mixed.ids_below(2)) == (2, [2], [])


def test_a_learner_counts_because_it_applies_entries() -> None:
    assert with_learner(UPGRADED, record(4, "learner")).cluster_version == 1


def test_an_announced_node_does_not_lower_the_version() -> None:
    announced = awaiting(UPGRADED, record(4, directory_id=0))
    assert (announced.cluster_version, announced.ids_below(2)) == (2, [])


def test_the_versions_survive_a_snapshot() -> None:
    assert Membership.decode(UPGRADED.encode()).cluster_version == 2


@pytest.mark.parametrize("has_log", [False, True])
def test_the_registration_of_an_upgraded_member_raises_its_version(has_log: bool) -> None:
    upgraded = record(3, version_max=2)
    request = MemberRequest(upgraded).encode(three().bootstrap if has_log else None)
    _, put = made(three(), *decode_client_request(request)[0].changes)
    assert put == [upgraded]


def test_a_member_can_return_to_an_earlier_release() -> None:
    _, put = made(UPGRADED, join(3))
    assert put == [record(3, version_max=1)]


def test_a_new_node_of_an_earlier_release_is_refused() -> None:
    assert "node 4 runs a release that supports only version 1" in refusal(UPGRADED, join(4))


def test_version_zero_is_refused() -> None:
    assert "not a valid cluster version" in refusal(
        three(), structs.replace(join(3), version_max=0), code=Code.INVALID_ARGUMENT
    )
