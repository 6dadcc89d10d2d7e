"""One adapter for each client library. All have the same methods, so a row is written only once.

The methods are coroutines because of the asyncio libraries. The other adapters block in them. An
adapter imports its library when it opens, in a process of its own (program.py).
"""

import asyncio
import inspect
import itertools
import logging
import os
import queue
from collections.abc import Sequence
from typing import Any

KEY, LOCK = "/key", "/lock"
VALUE = b"v" * 128
TASKS = 64
TTL_S = 4  # of locks; ZooKeeper's default settings allow no shorter session
ATTEMPT_S = 0.1  # see `attempt`
LIMIT, VISITORS = "100/second", 1_000  # a counter often expires between two hits


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.removeprefix("http://").rpartition(":")
    return host, int(port)


def endpoints_of(addresses: Sequence[str]) -> str:
    """Joins the addresses of MetaStore's nodes, or their URLs with the same token."""
    return ",".join([addresses[0], *(other.rpartition("@")[2] for other in addresses[1:])])


def _storage(uri: str, **options: Any) -> Any:
    from limits.storage import storage_from_string

    if "metastore" in uri:
        import metastore.integrations.limits  # noqa: F401

        options["timeout_s"] = 5  # a pause of the machine must not end the benchmark
    return storage_from_string(uri, **options)


class Library:
    """The interface. A method raises NotImplementedError if the library cannot do this."""

    CAN_WAIT_FOR_LOCK = True

    _client: Any
    _lock: Any
    _events: Any
    _limiter: Any = None

    async def open(self, addresses: Sequence[str]) -> None:
        """Connects. A library that uses one server at a time takes the first address."""
        raise NotImplementedError

    async def close(self) -> None:
        self._client.close()

    async def move(self, addresses: Sequence[str]) -> None:
        """Connects to the first address, unless the library chooses its server."""
        await self.close()
        await self.open(addresses)

    async def put(self) -> None:
        self._client.put(KEY, VALUE)

    async def attempt(self) -> None:
        """Puts while the leader fails. The caller begins another attempt after an error. It also
        does so after ATTEMPT_S, because etcd lets a put to a failed leader wait for 7 seconds."""
        await self.put()

    async def get(self) -> None:
        self._client.get(KEY)

    async def acquire(self) -> None:
        self._lock.acquire()

    async def release(self) -> None:
        self._lock.release()

    async def watch(self) -> None:
        """Begins to watch the key. Returns when the server has confirmed this."""
        raise NotImplementedError

    async def next_event(self) -> None:
        next(self._events)

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        """Returns a storage of the package `limits`."""
        raise NotImplementedError

    async def open_limit(self, addresses: Sequence[str]) -> None:
        if self._limiter is None:
            storage = self.limit_storage(addresses)
            import limits

            kind = limits.aio if isinstance(storage, limits.aio.storage.Storage) else limits
            self._limiter = kind.strategies.FixedWindowRateLimiter(storage)
            self._limit = limits.parse(LIMIT)
            self._visitors = itertools.cycle(map(str, range(VISITORS)))
            await self.hit()  # connects

    async def hit(self) -> None:
        result = self._limiter.hit(self._limit, next(self._visitors))
        if inspect.isawaitable(result):
            await result


class Ours(Library):
    async def open(self, addresses: Sequence[str]) -> None:
        import metastore

        self._client = metastore.Client(endpoints_of(addresses))

    async def move(self, addresses: Sequence[str]) -> None:
        """Does nothing, because the client follows the leader."""

    async def acquire(self) -> None:
        self._lock = self._client.lock(LOCK, ttl_s=TTL_S).acquire()

    async def watch(self) -> None:
        self._events = self._client.watch(KEY)

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage("metastore://", secret_url=endpoints_of(addresses))


class OursInFolder(Ours):
    async def open(self, addresses: Sequence[str]) -> None:
        import metastore

        self._client = metastore.open(addresses[0])

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage(f"metastore://{addresses[0]}")


class _Awaited(Library):
    """The methods that two asyncio libraries have in common."""

    async def close(self) -> None:
        await self._client.close()

    async def put(self) -> None:
        await self._client.put(KEY.encode(), VALUE)

    async def get(self) -> None:
        await self._client.get(KEY.encode())


class OursAsync(_Awaited):
    move = Ours.move

    async def open(self, addresses: Sequence[str]) -> None:
        from metastore import aio

        self._client = aio.Client(endpoints_of(addresses))

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage("async+metastore://", secret_url=endpoints_of(addresses))


class OursInFolderAsync(OursAsync):
    async def open(self, addresses: Sequence[str]) -> None:
        from metastore import aio

        self._client = aio.open(addresses[0])

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage(f"async+metastore://{addresses[0]}")


class Aetcd(_Awaited):
    async def open(self, addresses: Sequence[str]) -> None:
        import aetcd

        self._client = aetcd.Client(*_host_and_port(addresses[0]))
        self._lock = self._client.lock(LOCK.encode(), TTL_S)
        await self._client.connect()

    async def acquire(self) -> None:
        await self._lock.acquire(timeout=None)

    async def release(self) -> None:
        await self._lock.release()

    async def watch(self) -> None:
        self._events = aiter(await self._client.watch(KEY.encode()))

    async def next_event(self) -> None:
        await anext(self._events)


class Etcd3(Library):
    CAN_WAIT_FOR_LOCK = False  # with a current tenacity, the library raises TypeError

    async def open(self, addresses: Sequence[str]) -> None:
        # Its generated code is from 2018. The old protobuf that accepts this code without the
        # setting has no compiled version for our Python, so every user gets this implementation.
        os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        import etcd3

        self._client = etcd3.client(*_host_and_port(addresses[0]))
        self._lock = self._client.lock(LOCK, TTL_S)

    async def attempt(self) -> None:
        self._client.timeout = ATTEMPT_S
        try:
            await self.put()
        finally:
            self._client.timeout = None

    async def watch(self) -> None:
        self._events, _ = self._client.watch(KEY)


class Kazoo(Library):
    async def open(self, addresses: Sequence[str]) -> None:
        from kazoo.client import KazooClient

        logging.getLogger("kazoo").setLevel(logging.ERROR)  # it warns of each failed connection
        # The default backoff would hide how soon the servers have a new leader.
        retry = {"max_tries": -1, "delay": 0.02, "backoff": 1}
        self._client = KazooClient(
            ",".join(addresses), TTL_S, randomize_hosts=False, connection_retry=retry
        )
        self._client.start()
        self._client.ensure_path(KEY)
        self._lock = self._client.Lock(LOCK)

    async def close(self) -> None:
        self._client.stop()
        self._client.close()

    async def put(self) -> None:
        self._client.set(KEY, VALUE)

    async def watch(self) -> None:
        self._events = queue.SimpleQueue()
        self._client.DataWatch(KEY, lambda value, _: self._events.put(value))
        self._events.get()  # the present value

    async def next_event(self) -> None:
        self._events.get()


class KazooAsync(Kazoo):
    async def put(self) -> None:
        await self._result(self._client.set_async(KEY, VALUE))

    async def get(self) -> None:
        await self._result(self._client.get_async(KEY))

    async def _result(self, pending: Any) -> None:
        loop, is_done = asyncio.get_running_loop(), asyncio.Event()
        pending.rawlink(lambda _: loop.call_soon_threadsafe(is_done.set))
        await is_done.wait()
        pending.get()


class RedisPy(Library):
    async def open(self, addresses: Sequence[str]) -> None:
        import redis

        self._client = redis.Redis(*_host_and_port(addresses[0]))
        self._lock = self._client.lock(LOCK, TTL_S)

    async def put(self) -> None:
        self._client.set(KEY, VALUE)

    async def watch(self) -> None:
        self._client.config_set("notify-keyspace-events", "K$")
        subscription = self._client.pubsub()
        subscription.subscribe(f"__keyspace@0__:{KEY}")
        self._events = subscription.listen()
        next(self._events)  # the confirmation

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage(f"redis://{addresses[0]}")


class RedisPyAsync(_Awaited):
    async def open(self, addresses: Sequence[str]) -> None:
        from redis.asyncio import Redis

        host, port = _host_and_port(addresses[0])
        self._client = Redis(host=host, port=port)

    async def close(self) -> None:
        await self._client.aclose()

    async def put(self) -> None:
        await self._client.set(KEY, VALUE)

    def limit_storage(self, addresses: Sequence[str]) -> Any:
        return _storage(f"async+redis://{addresses[0]}", implementation="redispy")


class Psycopg(Library):
    """Each connection writes a row of its own. Writers of one row would wait for each other's
    sync."""

    TABLE = "CREATE TABLE IF NOT EXISTS kv (key int PRIMARY KEY, value bytea)"
    PUT = "INSERT INTO kv VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
    GET = "SELECT value FROM kv WHERE key = %s"
    TRIGGER = """
        CREATE OR REPLACE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN NOTIFY kv; RETURN NULL; END';
        CREATE OR REPLACE TRIGGER announce AFTER UPDATE ON kv EXECUTE FUNCTION announce();
        LISTEN kv"""

    async def open(self, addresses: Sequence[str]) -> None:
        import psycopg

        self._client = psycopg.connect(addresses[0], autocommit=True)
        self._client.execute(self.TABLE)

    async def put(self) -> None:
        self._client.execute(self.PUT, (0, VALUE))

    async def get(self) -> None:
        self._client.execute(self.GET, (0,)).fetchone()

    async def acquire(self) -> None:
        self._client.execute("SELECT pg_advisory_lock(1)")

    async def release(self) -> None:
        self._client.execute("SELECT pg_advisory_unlock(1)")

    async def watch(self) -> None:
        self._client.execute(self.TRIGGER)

    async def next_event(self) -> None:
        list(self._client.notifies(stop_after=1))


class PsycopgAsync(Psycopg):
    """A connection serves one request at a time, so each task has one."""

    async def open(self, addresses: Sequence[str]) -> None:
        from psycopg import AsyncConnection

        connect = AsyncConnection.connect
        self._idle = [(key, await connect(addresses[0], autocommit=True)) for key in range(TASKS)]
        await self._idle[0][1].execute(self.TABLE)

    async def close(self) -> None:
        for _, connection in self._idle:
            await connection.close()

    async def put(self) -> None:
        key, connection = self._idle.pop()
        await connection.execute(self.PUT, (key, VALUE))
        self._idle.append((key, connection))

    async def get(self) -> None:
        key, connection = self._idle.pop()
        await (await connection.execute(self.GET, (key,))).fetchone()
        self._idle.append((key, connection))


class FloorClient(Library):
    """The client of floor.py, which can only put."""

    async def open(self, addresses: Sequence[str]) -> None:
        import msgpack
        import zmq

        self._msgpack = msgpack
        self._client = zmq.Context.instance().socket(zmq.DEALER)
        self._client.linger = 0
        self._client.connect(addresses[0])

    async def put(self) -> None:
        self._client.send(self._msgpack.packb((KEY, VALUE)))
        self._msgpack.unpackb(self._client.recv())
