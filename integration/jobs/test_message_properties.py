"""Properties with a real node: the asyncio client, a consumer, a token and a full store."""

import asyncio

import pytest

from integration.support.tenants import add_token, client_of
from metastore import PermissionDenied, RequestRefused, aio, ops
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


def test_the_asyncio_client_and_a_transaction_pass_on_every_option(node):
    async def main():
        async with aio.Client(node.endpoints) as client:
            store = client.namespace("shop/")
            queue = store.queue("files")
            options = {"group": "ann", "group_limit": 2, "headers": {"a": "b"}, "expires_s": 600}
            await queue.put("old", unique="a", **options)
            await queue.put("new", unique="a", replace=True, max_attempts=1, **options)
            await store.txn([], [ops.enqueue("files", text, **options) for text in "12"])
            first, second = await queue.take_many(9, 0)
            assert (first.text, first.headers, second.text) == ("new", {"a": "b"}, "1")
            assert (await queue.message(first.id)).expires is not None
            await first.fail("no")
            assert await queue.cancel(second.id, running=True)
            await second.fail("no")
            assert [one.text for one in await queue.dead_letters()] == ["new"]
            await queue.put("named", unique="b")
            assert (await queue.cancel(unique="b"), await queue.count()) == (True, 1)

    asyncio.run(main())


def test_a_consumer_makes_a_failed_message_a_dead_letter_at_its_expiry(first):
    queue, attempts = first.queue("codes", retry_delay_s=3600), []

    def fail(message):
        attempts.append(message.attempts)
        raise ConnectionError

    with queue.consume(fail):
        queue.put("", expires_s=3)
        eventually("it is dead", queue.dead_letters)
    assert attempts == [1]
    assert queue.dead_letters()[0].reason.startswith("expired")


def test_a_token_can_cancel_only_in_the_queues_that_it_may_write():
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        keys = add_token(operator, "web", write=["_queues/exports/"])
        operator.queue("audit").put("", unique="a")
        with client_of(cluster, keys) as web:
            web.queue("exports").put("", unique="a")
            running = operator.queue("exports").take(0)  # under a lease of another user
            assert web.queue("exports").cancel(unique="a", running=True)
            with pytest.raises(PermissionDenied):
                web.queue("audit").cancel(unique="a")
        running.fail("no")
        assert [operator.queue(name).count() for name in ("exports", "audit")] == [0, 1]


def test_a_full_store_refuses_a_replacement_whole_and_still_drains():
    with LocalCluster(1, settings={"quota_bytes": "1MiB"}) as cluster, cluster.client() as store:
        queue = store.queue("files", retry_delay_s=0.01)
        queue.put("cancelled", unique="a", group="ann", group_limit=1)
        queue.put("expired", group="ann", group_limit=1, expires_s=0.001)
        queue.put("retried", unique="b", group="ann", group_limit=1, headers={"a": "b"})
        running = queue.take(0)
        store.put("large", "x" * 1_200_000)
        eventually("the store is full", store.admin.alarms)
        with pytest.raises(RequestRefused):
            queue.put("new", unique="b", replace=True)
        assert queue.cancel(unique="a", running=True)
        running.release()
        queue.take(5).fail("no")
        with queue.take(5) as message:
            assert (message.text, message.headers, message.attempts) == ("retried", {"a": "b"}, 2)
        assert not store.range("_queues/", prefix=True).items
