"""Identifies callers without a leader: for local reads, the data of the own node suffice."""

from metastore.etcd.access.authenticator import INVALID_TOKEN
from metastore.etcd.calls import Caller, Identity
from metastore.etcd.failures import TIMED_OUT
from metastore.etcd.tests.access.access_setup import Setup, refused
from metastore.transport.protocol.envelope import ReadLevel


async def test_without_a_leader_a_new_gateway_identifies_callers_of_local_reads() -> None:
    setup = Setup()
    setup.cluster.has_leader = False
    assert await refused(setup.identity()) == (14, TIMED_OUT)
    found = await setup.authenticator.identity_of(Caller(), ReadLevel.LOCAL)
    assert found == Identity("", 5)


async def test_without_a_leader_a_token_of_another_gateway_is_valid_for_local_reads() -> None:
    setup = Setup()
    await setup.add_user("ann", "right")
    caller = Caller(await setup.log_in("ann", "right"))
    setup.cluster.has_leader = False
    other = setup.another()
    assert await refused(other.identity_of(caller)) == (14, TIMED_OUT)
    assert await other.identity_of(caller, ReadLevel.LOCAL) == Identity("ann", 6)


async def test_a_token_that_is_invalid_on_the_own_node_is_also_checked_with_the_leader() -> None:
    setup = Setup()
    caller = Caller("no token")
    assert await refused(setup.authenticator.identity_of(caller, ReadLevel.LOCAL)) == (
        16,
        INVALID_TOKEN,
    )
    setup.cluster.has_leader = False
    assert await refused(setup.authenticator.identity_of(caller, ReadLevel.LOCAL)) == (
        14,
        TIMED_OUT,
    )


async def test_without_a_leader_a_refresh_reads_the_auth_revision_of_the_own_node() -> None:
    setup = Setup()
    await setup.identity()
    setup.cluster.has_leader = False
    setup.cluster.revision = 8
    await setup.authenticator.refresh(ReadLevel.LOCAL)
    assert await setup.identity() == Identity("", 8)


async def test_a_refresh_from_a_lagging_node_does_not_replace_newer_auth_data() -> None:
    setup = Setup()
    await setup.identity()
    setup.cluster.lag = 2
    await setup.authenticator.refresh(ReadLevel.LOCAL)
    assert await setup.identity() == Identity("", 5)
