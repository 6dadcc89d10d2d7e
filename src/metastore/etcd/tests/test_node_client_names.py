"""The user in the requests of NodeClient, and requests during changes of users and roles."""

import asyncio
from typing import Any

import pytest

from metastore.client.tests.aio_running import eventually
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.etcd import node_client as node_client_module
from metastore.etcd.calls import ApiError, Caller, UserIdentity
from metastore.etcd.node_client import NodeClient
from metastore.etcd.tests.scripted_client import CALLER, PUT, READ, connected
from metastore.transport.protocol import auth_ops, schema
from metastore.transport.protocol.auth_ops import PermissionCheck, UserHeader
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import ListLeases, Put, Range
from metastore.transport.protocol.results import Code, StoreOk


class FakeAccess:
    """Gives all callers the same identity. Each refresh continues with the next identity."""

    def __init__(self, *identities: UserIdentity) -> None:
        self.identities = list(identities)
        self.callers: list[Caller] = []
        self.refreshed: list[ReadLevel] = []

    async def identity_of(
        self, caller: Caller, level: ReadLevel = ReadLevel.LINEARIZABLE
    ) -> UserIdentity:
        self.callers.append(caller)
        return self.identities[0]

    def known_or_none(self, _: Caller) -> UserIdentity | None:
        return self.identities[0] if self.identities else None

    async def refresh(self, level: ReadLevel = ReadLevel.LINEARIZABLE) -> None:
        self.refreshed.append(level)
        if len(self.identities) > 1:
            self.identities.pop(0)


def stale(cluster: FakeCluster, auth_revision: int) -> None:
    """Makes the nodes refuse requests with a different auth revision."""
    apply = cluster.apply

    def apply_checked(request: bytes) -> bytes:
        operations = cluster.decode(request)
        names = [operation for operation in operations if type(operation) is UserHeader]
        if names and names[0].auth_revision != auth_revision:
            refusal = Reason.AUTH_OLD_REVISION.failure
            return schema.encode_results([refusal])
        return apply(schema.encode_request([op for op in operations if op not in names]))

    cluster.apply = apply_checked  # type: ignore[method-assign]


async def test_a_request_contains_its_user_and_is_repeated_after_a_change_of_users(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    stale(cluster, 4)
    access = FakeAccess(UserIdentity("ann", 3), UserIdentity("ann", 4))
    node_client.access = access
    assert isinstance(await node_client.execute(CALLER, READ), StoreOk)
    assert access.callers == [CALLER, CALLER]
    headers = [operations[0] for _, operations in cluster[1].requests]
    assert headers == [UserHeader("ann", 3, 0), UserHeader("ann", 4, 0)]


async def test_small_operations_of_one_user_share_a_request(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    stale(cluster, 4)
    node_client.access = FakeAccess(UserIdentity("ann", 4))
    outcomes: list[Any] = []
    for operation in (READ, READ):
        assert node_client.submit(CALLER, operation, outcomes.append, bool)
    assert node_client.submit(CALLER, PUT, outcomes.append, bool)
    await eventually(lambda: len(outcomes) == 3)
    assert [isinstance(outcome, StoreOk) for outcome in outcomes] == [True] * 3
    asked = [[type(operation) for operation in operations] for _, operations in cluster[1].requests]
    assert sorted(asked, key=len) == [[UserHeader, Put], [UserHeader, Range, Range]]


async def test_shared_operations_are_repeated_after_a_change_of_users(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    stale(cluster, 4)
    access = node_client.access = FakeAccess(*(UserIdentity("ann", number) for number in (3, 4)))
    outcomes: list[Any] = []
    assert node_client.submit(CALLER, READ, outcomes.append, bool)
    await eventually(lambda: len(outcomes) == 1)
    assert isinstance(outcomes[0], StoreOk)
    assert access.refreshed == [ReadLevel.LINEARIZABLE]


async def test_an_operation_that_is_repeated_alone_has_its_own_caller(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    """Two callers can be the same user with different tokens, and one of the tokens can expire."""
    stale(cluster, 4)
    access = node_client.access = FakeAccess(UserIdentity("ann", 4))
    outcomes: list[Any] = []
    assert node_client.submit(CALLER, READ, outcomes.append, bool)
    await eventually(lambda: len(outcomes) == 1)
    other = Caller(token="another token")
    access.identities = [UserIdentity("ann", 4)]
    cluster.answers[Range] = [Code.NOT_FOUND, "no"]
    assert node_client.submit(other, READ, outcomes.append, bool)
    await eventually(lambda: len(outcomes) == 2)
    assert access.callers == [other]


async def test_the_revision_of_a_request_counts_even_if_its_last_operation_failed(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    cluster.answers[Range] = [0, 70, [], False, 0]
    cluster.answers[ListLeases] = [Code.NOT_FOUND, "no"]
    outcomes: list[Any] = []
    for operation in (READ, ListLeases()):
        assert node_client.submit(CALLER, operation, outcomes.append, bool)
    await eventually(lambda: len(outcomes) == 2)
    assert node_client.revision == 70


async def test_a_caller_who_must_be_looked_up_shares_no_request(node_client: NodeClient) -> None:
    node_client.access = FakeAccess()
    assert not node_client.submit(CALLER, READ, print, bool)


async def test_a_local_read_after_a_change_of_users_needs_no_leader() -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        stale(cluster, 4)
        access = node_client.access = FakeAccess(UserIdentity("ann", 3), UserIdentity("ann", 4))
        await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL)
        assert access.refreshed == [ReadLevel.LOCAL]
        assert [len(cluster[node_id].requests) for node_id in (1, 2)] == [0, 2]


async def test_a_local_read_that_the_own_node_refuses_twice_is_sent_to_the_leader() -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        stale(cluster, 4)
        access = node_client.access = FakeAccess(
            *(UserIdentity("ann", number) for number in (2, 3, 4))
        )
        await node_client.execute(CALLER, READ, level=ReadLevel.LOCAL)
        assert access.refreshed == [ReadLevel.LOCAL, ReadLevel.LINEARIZABLE]
        assert [len(cluster[node_id].requests) for node_id in (1, 2)] == [1, 2]


async def test_permissions_for_local_reads_are_checked_by_the_own_node() -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        cluster.answers[PermissionCheck] = [0, 1]
        stale(cluster, 4)
        node_client.access = FakeAccess(UserIdentity("ann", 4))
        await node_client.check(CALLER, auth_ops.Need.READ, b"k", level=ReadLevel.LOCAL)
        await node_client.check(CALLER, auth_ops.Need.READ, b"k")
        asked = [[level for level, _ in cluster[node_id].requests] for node_id in (1, 2)]
        assert asked == [[ReadLevel.LINEARIZABLE], [ReadLevel.LOCAL]]


DENIED = [Code.PERMISSION_DENIED, "PERMISSION_DENIED"]


@pytest.mark.parametrize(
    ("leader_reply", "reported"),
    [
        ([0, 1], ""),
        ([Code.INVALID_ARGUMENT, "no"], "no"),
        ([14, "no leader"], Reason.PERMISSION_DENIED.message),
    ],
)
async def test_a_permission_that_the_own_node_denies_is_checked_again_by_the_leader(
    leader_reply: list[Any], reported: str
) -> None:
    async with connected(2, node_id=2) as (cluster, node_client):
        answers = iter((DENIED, leader_reply))
        cluster.answers[PermissionCheck] = lambda operation: next(answers)
        stale(cluster, 4)
        node_client.access = FakeAccess(UserIdentity("ann", 4))
        check = node_client.check(CALLER, auth_ops.Need.READ, b"k", level=ReadLevel.LOCAL)
        (denial,) = await asyncio.gather(check, return_exceptions=True)
        assert (denial.message if denial else "") == reported
        assert [len(cluster[node_id].requests) for node_id in (1, 2)] == [1, 1]


async def test_a_request_fails_after_too_many_refusals_for_an_old_auth_revision(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    stale(cluster, 4)
    node_client.access = FakeAccess(UserIdentity("ann", 3))
    with pytest.raises(ApiError) as caught:
        await node_client.execute(CALLER, READ)
    assert caught.value.message == Reason.AUTH_OLD_REVISION.message
    assert len(cluster[1].requests) == node_client_module.STALE_ATTEMPTS_MAX


async def test_requests_of_the_gateway_itself_contain_no_user(
    cluster: FakeCluster, node_client: NodeClient
) -> None:
    await node_client.check(CALLER, auth_ops.Need.ADMIN)
    node_client.access = FakeAccess(UserIdentity("ann", 3))
    await node_client.execute_unchecked(READ)
    assert [operations for _, operations in cluster[1].requests] == [(READ,)]
