"""A test program that runs common, documented operations with PyPI's aetcd (asyncio)."""

import asyncio
import io
from typing import Any

import aetcd
from step_recorder import Recorder

recorder = Recorder()
STATUS_TIMEOUT_S = 20


async def keys_and_values(client: Any) -> None:
    base = (await client.put(b"base", b"0")).header.revision
    await client.put(b"a/1", b"one")
    put = await client.put(b"a/1", b"two", prev_kv=True)
    recorder.record("put", [put.prev_kv.value, put.header.revision - base])
    await client.put(b"a/2", b"zwei")
    found = await client.get(b"a/1")
    recorder.record("get", [found.value, found.version, found.mod_revision - base, found.lease])
    recorder.record("get nothing", await client.get(b"none"))
    prefix = await client.get_prefix(b"a/", sort_order="descend", sort_target="mod")
    recorder.record("prefix", [prefix.count, [(kv.key, kv.value) for kv in prefix]])
    recorder.record("range", len(await client.get_range(b"a/1", b"a/2")))
    recorder.record("all", bool(await client.get_all(keys_only=True)))
    swaps = [await client.replace(b"a/2", value, b"zwo") for value in (b"zwei", b"zwei")]
    recorder.record("swap", swaps)
    deleted = await client.delete(b"a/2", prev_kv=True)
    recorder.record("delete", [deleted.prev_kv.value, await client.delete(b"a/2")])
    recorder.record("delete prefix", (await client.delete_prefix(b"a/")).deleted)


async def transactions(client: Any) -> None:
    t = client.transactions
    done, answers = await client.transaction(
        compare=[t.version(b"t/1") == 0, t.create(b"t/1") == 0],
        success=[t.put(b"t/1", b"x"), t.get(b"t/1")],
        failure=[],
    )
    recorder.record("txn", [done, answers[1][0][0]])
    compare = [t.mod(b"t/1") > 2**40, t.value(b"t/1") != b"x"]
    done, answers = await client.transaction(compare, [], [t.delete(b"t/1")])
    recorder.record("txn else", [done, answers[0].response_delete_range.deleted])


async def leases(client: Any) -> None:
    lease = await client.lease(60)
    await client.put(b"l/1", b"x", lease=lease)
    recorder.record("lease", [lease.ttl, await lease.granted_ttl(), list(await lease.keys())])
    recorder.record("keep alive", (await lease.refresh()).TTL)
    await lease.revoke()
    recorder.record(
        "revoked", [await client.get(b"l/1"), (await client.get_lease_info(lease.id)).TTL]
    )
    async with client.lock(b"resource", ttl=30) as lock:
        recorder.record("lock", [await lock.is_acquired(), (await lock.refresh()).TTL])
        waiting = asyncio.ensure_future(
            client.lock(b"resource", ttl=30).acquire(timeout=STATUS_TIMEOUT_S)
        )
        recorder.record("second lock", await client.lock(b"resource").acquire(timeout=0))
    recorder.record("waited for the lock", await waiting)
    await client.delete(b"resource")


async def watches(client: Any) -> None:
    put = await client.put(b"w/1", b"a")
    watch = await client.watch_prefix(b"w/", start_revision=put.header.revision, prev_kv=True)
    await client.put(b"w/2", b"b")
    await client.delete(b"w/2")
    seen = []
    async for event in watch:
        seen.append((event.kind, event.kv.key, event.kv.value, bool(event.prev_kv)))
        if len(seen) == 3:
            break
    recorder.record("watch", [*seen, watch.watch_id >= 0])
    await watch.cancel()
    only = {"kind": aetcd.EventKind.PUT, "start_revision": put.header.revision}
    once = asyncio.ensure_future(client.watch_once(b"w/3", timeout=STATUS_TIMEOUT_S, **only))
    await client.put(b"w/3", b"c")
    recorder.record("watch once", (await once).kv.value)
    try:
        await client.watch_once(b"w/4", timeout=0.1)
    except aetcd.WatchTimeoutError:
        recorder.record("watch in vain")


async def cluster(client: Any) -> None:
    members = [member async for member in client.members()]
    recorder.record("members", sorted(len(m.client_urls) for m in members))
    status = await client.status()
    recorder.record("status", [status.leader.id in {m.id for m in members}, status.db_size > 0])
    recorder.record("numbers", [status.raft_index > 0, status.raft_term > 0])
    try:
        recorder.record("hash", await client.hash() > 0)
    except aetcd.ClientError as error:  # the library asks for it without its token
        recorder.record("hash", str(error))
    recorder.record("alarms", [alarm async for alarm in client.list_alarms()])
    await client.defragment()
    data = io.BytesIO()
    await client.snapshot(data)
    recorder.record("snapshot", [data.tell() > 4096, data.tell() % 512])
    compacted = (await client.put(b"c", b"")).header.revision
    await client.compact(compacted)


async def wrong_password(host: str, port: int) -> None:
    try:
        async with aetcd.Client(host, port, username="root", password="wrong"):
            pass
    except Exception as error:
        recorder.record("wrong password", type(error).__name__)


async def main() -> None:
    host, port = recorder.host_ports[1]
    credentials = (
        {"username": recorder.user, "password": recorder.password} if recorder.user else {}
    )
    if recorder.user:
        await wrong_password(host, port)
    async with aetcd.Client(host, port, timeout=STATUS_TIMEOUT_S, **credentials) as client:
        for part in (keys_and_values, transactions, leases, watches, cluster):
            await part(client)
    recorder.end()


asyncio.run(main())
