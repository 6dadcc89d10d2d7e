"""Locks have one holder after another, and callers that stop waiting leave the queue."""

import asyncio
from typing import Any

import pytest

from metastore.client.results import KeyValue
from metastore.client.tests.aio_running import eventually
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.protocol.messages import lock
from metastore.etcd.services.concurrency import LockService
from metastore.etcd.services.lock_waiters import Waiters
from metastore.etcd.tests.services.engine_client import CALLER, EngineNodeClient, cancelled
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Alarm, AlarmChange, Txn


@pytest.fixture
def service(node_client: EngineNodeClient) -> LockService:
    return LockService(node_client, Waiters(node_client))


def asking(service: LockService, lease: int) -> asyncio.Future[Any]:
    request = lock.LockRequest(name=b"n", lease=lease)
    return asyncio.ensure_future(service.lock(request, CALLER))


async def test_the_oldest_key_has_the_lock_and_the_others_follow_in_order(
    node_client: EngineNodeClient, service: LockService
) -> None:
    holders = [node_client.lease(lease) for lease in (7, 5, 6)]
    calls = []
    for number, lease in enumerate(holders):
        calls.append(asking(service, lease))
        await eventually(lambda number=number: len(node_client.keys()) > number)  # type: ignore[misc]
    for number, lease in enumerate(holders):
        answer = await calls[number]
        assert answer.key == b"n/%x" % lease
        assert answer.header.revision > 1
        assert [call.done() for call in calls[number + 1 :]].count(True) == 0
        await service.unlock(lock.UnlockRequest(key=answer.key), CALLER)


async def test_a_lease_with_a_negative_id_can_hold_a_lock(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(-31), node_client.lease(7)
    assert (await asking(service, -31)).key == b"n/-1f"
    second = asking(service, 7)
    await eventually(lambda: len(node_client.watches) == 2)
    await service.unlock(lock.UnlockRequest(key=b"n/-1f"), CALLER)
    assert (await second).key == b"n/7"


async def test_a_lock_ignores_keys_under_its_name_that_are_not_queue_entries(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    for key, lease in ((b"n/last-run", 0), (b"n/7/8", 8), (b"n/a", 7), (b"n/0", 0)):
        node_client.apply(schema.put(key, b"", lease=lease))
    assert (await asking(service, 7)).key == b"n/7"
    call = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    assert [watch.key for watch in node_client.watches] == [b"n/7", b"n/8"]
    await cancelled(call)
    await eventually(lambda: len(node_client.keys()) == 5)


async def test_a_lock_request_fails_if_its_queue_entry_exists_as_a_plain_key(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    node_client.apply(schema.put(b"n/7", b"precious"))
    with pytest.raises(ApiError, match="use another lease"):
        await asking(service, 7)
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/7"]


async def test_a_repeated_lock_request_of_the_holder_succeeds(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    first = await asking(service, 7)
    assert (await asking(service, 7)).key == first.key


async def test_a_lock_request_cancelled_before_its_entry_was_confirmed_leaves_no_entry(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    node_client.slow_txns = asyncio.Event()
    call = asking(service, 7)
    await eventually(lambda: len(node_client.keys()) == 1)
    await cancelled(call)
    node_client.slow_txns.set()
    await eventually(lambda: node_client.keys() == [])


async def test_a_waiter_whose_login_has_expired_leaves_the_queue(
    node_client: EngineNodeClient, service: LockService, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    call = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    execute = node_client.execute

    async def refuse_the_caller(caller: Any, operation: Any) -> Any:
        if caller is CALLER:
            raise ApiError(Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
        return await execute(caller, operation)

    monkeypatch.setattr(node_client, "execute", refuse_the_caller)
    node_client.revoke(7)
    with pytest.raises(ApiError, match="invalid auth token"):
        await call
    await eventually(lambda: node_client.keys() == [])


async def test_a_cancelled_repeated_lock_request_does_not_release_the_lock(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    await asking(service, 7)
    node_client.slow_txns = asyncio.Event()
    asked_count = len(node_client.asked)
    call = asking(service, 7)
    await eventually(lambda: len(node_client.asked) > asked_count)
    await cancelled(call)
    node_client.slow_txns.set()
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/7"]


async def test_a_cancelled_lock_request_leaves_its_entry_to_the_next_request_with_its_lease(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    node_client.slow_txns = asyncio.Event()
    first = asking(service, 7)
    await eventually(lambda: len(node_client.asked) == 1)
    await cancelled(first)
    again = asking(service, 7)
    await eventually(lambda: len(node_client.asked) == 2)
    node_client.slow_txns.set()
    assert (await again).key == b"n/7"
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/7"]


async def test_a_queue_entry_is_removed_when_all_requests_with_its_lease_are_cancelled(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    node_client.slow_txns = asyncio.Event()
    for count in (1, 2, 3):
        call = asking(service, 7)
        await eventually(lambda count=count: len(node_client.asked) == count)  # type: ignore[misc]
        await cancelled(call)
    node_client.slow_txns.set()
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == []
    assert not service._waiters._calls


async def test_a_cancelled_lock_request_does_not_end_another_one_with_the_same_lease(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    call, repeated = asking(service, 8), asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 4)
    await cancelled(repeated)
    await eventually(lambda: not service._waiters._leaving)
    node_client.revoke(7)
    assert (await call).key == b"n/8"
    assert node_client.keys() == [b"n/8"]


@pytest.mark.parametrize("how", ["revoked", "unlocked", "made anew"])
async def test_a_waiting_lock_request_fails_immediately_if_its_queue_entry_is_deleted(
    node_client: EngineNodeClient, service: LockService, how: str
) -> None:
    """etcd reports this only when it is the caller's turn."""
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    call = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    if how == "revoked":
        node_client.revoke(8)
    else:
        node_client.apply(schema.delete_range(b"n/8"))
    if how == "made anew":
        node_client.apply(schema.put(b"n/8", b""))
    with pytest.raises(ApiError, match="mutex: session is expired") as caught:
        await call
    assert caught.value.code is Status.UNKNOWN


async def test_a_waiting_lock_request_continues_after_a_compaction(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    call = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.watches[0].fail(WatchCompacted(9))
    await asyncio.sleep(0)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.revoke(7)
    assert (await call).key == b"n/8"


@pytest.mark.parametrize(
    ("failure", "shown"),
    [
        (Status.NOT_FOUND, Status.UNKNOWN),  # as in etcd
        (Status.PERMISSION_DENIED, Status.UNKNOWN),
        (Status.UNAVAILABLE, Status.UNAVAILABLE),  # worth another attempt
        (Status.UNAUTHENTICATED, Status.UNAUTHENTICATED),
    ],
)
async def test_only_unavailable_and_unauthenticated_errors_keep_their_status_code(
    node_client: EngineNodeClient, service: LockService, failure: Status, shown: Status
) -> None:
    node_client.failure = ApiError(failure, "why")
    unlock = service.unlock(lock.UnlockRequest(key=b"n/7"), CALLER)
    for call in (asking(service, 7), unlock):
        with pytest.raises(ApiError, match="why") as caught:
            await call
        assert caught.value.code is shown


async def test_a_waiting_lock_request_fails_when_its_watch_fails(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    call = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.watches[0].fail(ApiError(Status.UNAVAILABLE, "etcdserver: server stopped"))
    with pytest.raises(ApiError, match="server stopped"):
        await call
    await eventually(lambda: node_client.keys() == [b"n/7"])


async def test_a_failed_lock_request_removes_the_queue_entry_of_an_earlier_cancelled_one(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 7)
    first = asking(service, 8)
    await eventually(lambda: len(node_client.watches) == 2)
    execute, may_fail = node_client.execute, asyncio.Event()

    async def execute_in_vain(caller: Any, operation: Any, **options: Any) -> Any:
        if type(operation) is Txn and not may_fail.is_set():
            await may_fail.wait()
            raise ApiError(Status.UNAVAILABLE, "no leader for a moment")
        return await execute(caller, operation, **options)

    node_client.execute = execute_in_vain  # type: ignore[method-assign]
    second = asking(service, 8)
    await eventually(lambda: service._waiters._calls[b"n/8"].count == 2)
    await cancelled(first)
    may_fail.set()
    with pytest.raises(ApiError):
        await second
    await eventually(lambda: node_client.keys() == [b"n/7"])


async def test_a_request_given_up_at_one_gateway_leaves_the_entry_to_another_gateway(
    node_client: EngineNodeClient, service: LockService
) -> None:
    """Otherwise the entry of a holder is deleted, and the next client gets the lock as well."""
    node_client.lease(7), node_client.lease(8)
    other = LockService(node_client, Waiters(node_client))  # another gateway of the same store
    await asking(service, 8)
    first = asking(service, 7)
    await eventually(lambda: len(node_client.watches) == 2)
    again = asking(other, 7)
    await eventually(lambda: len(node_client.watches) == 4)
    await cancelled(first)
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/8", b"n/7"]
    await service.unlock(lock.UnlockRequest(key=b"n/8"), CALLER)
    assert (await again).key == b"n/7"


async def test_a_late_request_leaves_the_entry_to_a_later_one_at_another_gateway(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7), node_client.lease(8)
    other = LockService(node_client, Waiters(node_client))
    await asking(other, 8)
    again = asking(other, 7)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.slow_txns, count = asyncio.Event(), len(node_client.asked)
    late = asking(service, 7)
    await eventually(lambda: len(node_client.asked) > count)
    await cancelled(late)
    node_client.slow_txns.set()
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/8", b"n/7"]
    await other.unlock(lock.UnlockRequest(key=b"n/8"), CALLER)
    assert (await again).key == b"n/7"


@pytest.mark.parametrize("writes_before_the_grant", [True, False])
async def test_an_abandoned_request_that_writes_last_does_not_release_the_lock(
    node_client: EngineNodeClient, service: LockService, writes_before_the_grant: bool
) -> None:
    node_client.lease(7), node_client.lease(8)
    other = LockService(node_client, Waiters(node_client))
    await asking(other, 8)
    first = asking(service, 7)
    await eventually(lambda: len(node_client.watches) == 2)
    again = asking(other, 7)
    await eventually(lambda: len(node_client.watches) == 4)
    if writes_before_the_grant:
        late = asking(service, 7)
        await eventually(lambda: len(node_client.watches) == 6)
    for watch in node_client.watches[:2] + node_client.watches[4:]:
        watch.start = 1000  # the first gateway is lagging
    node_client.revoke(8)
    await again
    node_client.slow_txns, count = asyncio.Event(), len(node_client.asked)
    if not writes_before_the_grant:
        late = asking(service, 7)
        await eventually(lambda: len(node_client.asked) > count)
    await cancelled(first)
    await cancelled(late)
    node_client.slow_txns.set()
    await eventually(lambda: not service._waiters._leaving)
    assert node_client.keys() == [b"n/7"]


async def test_concurrent_requests_with_one_lease_do_not_make_each_other_retry(
    node_client: EngineNodeClient, service: LockService
) -> None:
    node_client.lease(7)
    node_client.slow_txns = asyncio.Event()
    calls = [asking(service, 7) for _ in range(10)]
    await eventually(lambda: len(node_client.asked) == len(calls))
    node_client.slow_txns.set()
    await asyncio.gather(*calls)
    assert sum(type(operation) is Txn for _, operation, _ in node_client.asked) <= 3 * len(calls)


@pytest.mark.parametrize(("is_full", "value"), [(True, b""), (False, b"proclaimed")])
async def test_a_waiter_rewrites_the_entry_of_another_gateway_and_keeps_its_value(
    node_client: EngineNodeClient, service: LockService, is_full: bool, value: bytes
) -> None:
    node_client.lease(7), node_client.lease(8)
    await asking(service, 8)
    call = asking(service, 7)
    await eventually(lambda: len(node_client.watches) == 2)
    node_client.apply(schema.put(b"n/7", value, lease=7))
    node_client.apply(AlarmChange(Alarm.NOSPACE, is_full))
    node_client.revoke(8)
    (row,) = node_client.apply(schema.range_((await call).key))[0].rows
    item = KeyValue(*row)
    assert (item.value, item.lease, item.version) == (value, 7, 3)
