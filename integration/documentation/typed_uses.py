"""Uses of the public API for test_public_api.py, which gives this file to the type checkers.

Both must report each line that ends with `# wrong`, and no other line. The code never runs.
"""

from typing import Any, assert_type

import metastore
import metastore.aio
from metastore import Client, KeyValue, NodeStatus, RaftStatus, RangeResult, aio, ops, version
from metastore.testing import LocalCluster


class Stock:
    """A state machine whose parameters have other names than those of the protocol."""

    def apply(self, change: tuple[str, int]) -> int:
        return change[1]

    def snapshot(self) -> dict[str, int]:
        return {}

    def restore(self, items: dict[str, int]) -> None: ...


def keys(client: Client) -> None:
    shop = assert_type(client.namespace("shop/"), Client)
    shop.put("a", json={"port": 80})
    if item := shop.get("a", level="local"):
        assert_type(item.json(int), int)
        item.json(dict)["port"] += 1
        item.json()["port"] += shop.get_json("a", default=0) - 1
        item.jsno()  # wrong
    assert_type(shop.get_text("a"), str | None)
    assert_type(shop.get_text("a", ""), str)
    assert_type(shop.get_json("a", kind=int), int | None)
    assert_type(shop.get_json("a", 0, kind=int), int)
    for found in shop.range("", prefix=True, sort_order="descend"):
        assert_type(found, KeyValue)
    done = shop.txn(version("a") == 0, [ops.put("a", json=None)], [ops.get("a")])
    assert_type(done.result(0, RangeResult)[0], KeyValue)
    assert_type(done.results[0].revision, int)
    shop.put("a", jsno=1)  # wrong
    shop.get("a", level="lokal")  # wrong
    shop.range("a", sort_target="modified")  # wrong
    shop.watch("a", exclude=["puts"])  # wrong
    shop.pipeline().get("a", level="lokal")  # wrong
    shop.txn([], ops.put("a", "1"))  # wrong
    metastore.Cleint()  # wrong


def recipes(client: Client) -> None:
    with client.lock("a", blocking=False) as lock, client.mirror("config/") as config:
        assert_type(lock.fencing_token, int)
        assert_type(config.get("port"), KeyValue | None)
        assert_type(config.get_json("port", 80, kind=int), int)
        assert_type(next(config.changes()).key, str)
        config.get(b"port")  # wrong
    assert_type(client.lead("a", lambda leadership: leadership.fencing_token), int)
    with client.state_machine("stock", Stock()) as stock:
        assert_type(stock.apply(("screws", 2)), int)
        assert_type(stock.read(Stock.snapshot), dict[str, int])
        stock.apply("screws")  # wrong
    client.state_machine("stock", object())  # wrong
    client.semaphore("a", 2, timeout_s=1)
    client.semaphore("a", 2, tiemout_s=1)  # wrong
    assert_type(client.queue("a").consume(send, concurrency=2), metastore.Consumer)
    client.queue("a").consume(lambda: None)  # wrong


def send(message: metastore.ConsumedMessage) -> None:
    assert_type(message.stop.wait(1), bool)


def administration(client: Client) -> RaftStatus:
    status = assert_type(client.admin.status(timeout_s=1)[1], NodeStatus)
    assert_type(client.admin.compact(status.revision), int)
    client.admin.member_add(4, "host", role="learner")
    client.admin.member_add(4, "host", role="lerner")  # wrong
    client.admin.status(tiemout_s=1)  # wrong
    str(status.trem)  # wrong
    assert_type(status.state == "unreachable", bool)
    assert_type(client.get_raft_status(1), RaftStatus)
    RaftStatus(1, 2, 1, "laeder", 3, 3)  # wrong
    return status


async def asynchronous(client: metastore.aio.Client) -> None:
    shop = assert_type(client.namespace("shop/"), aio.Client)
    assert_type(await shop.get("a"), KeyValue | None)
    assert_type(await shop.get_text("a", ""), str)
    assert_type(await shop.get_json("a", 0, kind=int), int)
    assert_type((await shop.admin.status())[1].term, int)
    async with shop.lease(10) as lease, shop.state_machine("stock", Stock()) as stock:
        assert_type(lease, aio.Lease)
        assert_type(await stock.apply(("screws", 2)), int)
    assert_type(await shop.queue("a").take(), aio.QueueMessage)
    assert_type(await shop.queue("a").take(1), aio.QueueMessage | None)
    await shop.get("a", level="lokal")  # wrong
    shop.semaphore("a", 2, tiemout_s=1)  # wrong


def clusters(local: LocalCluster) -> None:
    assert_type(local.status(1)["term"], Any)
    local.client(timeout_s=1)
    local.client(tiemout_s=1)  # wrong
    LocalCluster(engine="rocks")  # wrong
