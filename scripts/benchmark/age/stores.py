"""A folder and a Redis server, filled in batches with the data of a Celery application.

Celery itself writes one message and one result to each system. All others are copies with new IDs.
"""

import itertools
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, Protocol

import psutil
from benchmark.programs import systems
from benchmark.servers import Servers
from celery import Celery, states

import metastore
import metastore.integrations.celery
from integration.support.opened_folders import kill_nodes_below, node_of
from metastore import ops
from metastore.engines.disk.files import UNFINISHED
from metastore.integrations.celery.stores import KEYS
from metastore.integrations.expiry import PERIODS

QUEUE = "celery"
EXPIRES_S = 86_400  # Celery's default for results
LIMIT_S = 600.0
POLL_S = 0.002
SAMPLE_ID = str(uuid.UUID(int=0))


class Store(Protocol):
    servers: Servers  # running inside their `with` block

    @property
    def data(self) -> Path:
        """The directory with the files of the store."""

    def connect(self) -> None:
        """Starts the server unless it is running, and waits until it has answered a read."""

    def process(self) -> psutil.Process: ...

    def stop(self) -> None: ...

    def kill(self) -> None: ...

    def save_snapshot(self) -> None:
        """Waits until a snapshot has replaced the log."""

    def count(self) -> int:
        """Returns the number of queued tasks and results."""

    def take_samples(self) -> None:
        """Lets Celery write a message and a result, and removes them again."""

    def add_tasks(self, count: int) -> None: ...

    def finish_tasks(self, count: int) -> None:
        """Takes and acknowledges queued tasks, as a worker does."""

    def add_results(self, count: int) -> None:
        """Adds the results of one of the PERIODS of a day."""


def _write_samples(url: str) -> tuple[Any, bytes]:
    """Returns the result backend, and the key of the result."""
    with Celery(broker=url, set_as_current=False) as app, app.connection_for_write() as connection:
        app.send_task("tasks.add", (1, 2), task_id=SAMPLE_ID, connection=connection)
    backend = Celery(backend=url, set_as_current=False).backend
    backend.store_result(SAMPLE_ID, 3, states.SUCCESS)
    return backend, backend.get_key_for_task(SAMPLE_ID)


def _copies(count: int, *samples: bytes) -> Iterator[list[bytes]]:
    sample_id = SAMPLE_ID.encode()
    for _ in range(count):
        task_id = str(uuid.uuid4()).encode()
        yield [sample.replace(sample_id, task_id) for sample in samples]


def copy_files(source: Path, target: Path) -> None:
    """Replaces the directory `target` with a copy of `source`, without its sockets."""

    def sockets(folder: str, names: list[str]) -> list[str]:
        return [name for name in names if Path(folder, name).is_socket()]

    with suppress(FileNotFoundError):
        shutil.rmtree(target)
    shutil.copytree(source, target, ignore=sockets)


class Folder:
    def __init__(self, engine: Literal["memory", "rocksdb"]) -> None:
        self.servers: Servers = systems.Folder()
        self._engine = engine
        self._client: metastore.Client | None = None
        self._periods = itertools.count()

    @property
    def data(self) -> Path:
        return Path(self.servers.addresses[0])

    @property
    def _store(self) -> metastore.Client:
        assert self._client is not None
        return self._client

    def connect(self) -> None:
        self._client = metastore.open(self.data, engine=self._engine, timeout_s=LIMIT_S)
        self._client.get("anything")

    def process(self) -> psutil.Process:
        return node_of(self.data.resolve())

    def stop(self) -> None:
        self._store.close()
        self.servers.kill()  # runs `metastore stop`

    def kill(self) -> None:
        if self._client is not None:
            self._client.close()  # it would restart the node
        kill_nodes_below(self.data.resolve())

    def save_snapshot(self) -> None:
        """Waits for the snapshot that the node has begun after its replay. If there is none,
        requests a backup, which is a copy of a current snapshot."""
        if unfinished := next(self.data.rglob(f"snapshot-*{UNFINISHED}"), None):
            while unfinished.exists():
                time.sleep(POLL_S)
            return
        with tempfile.TemporaryDirectory(prefix="metastore-bench-") as folder:
            command = ["-m", "metastore", "--dir", str(self.data), "backup", f"{folder}/backup"]
            subprocess.run([sys.executable, *command], stdout=subprocess.DEVNULL, check=True)

    def count(self) -> int:
        results = self._store.range(f"{KEYS}results/", prefix=True, count_only=True)
        return self._store.queue(QUEUE).count() + results.count

    def take_samples(self) -> None:
        backend, key = _write_samples(f"metastore://{self.data}")
        self._result = key, backend.get(key)
        backend.delete(key)
        backend.store.close()
        message = self._store.queue(QUEUE).take()
        self._message = message.value
        message.done()

    def add_tasks(self, count: int) -> None:
        self._store.batch([ops.enqueue(QUEUE, value) for (value,) in _copies(count, self._message)])

    def finish_tasks(self, count: int) -> None:
        queue = self._store.queue(QUEUE, max_attempts=None)
        while count:
            taken = queue.take_many(count)
            queue.done_many(taken)
            count -= len(taken)

    def add_results(self, count: int) -> None:
        """The results of a period share a lease, as in integrations/expiry.py."""
        ttl_s, lease = EXPIRES_S + -(-EXPIRES_S // PERIODS), uuid.uuid4().int >> 65
        marker = ops.put(f"{KEYS}leases/{ttl_s}/{next(self._periods)}/0", "", lease=lease)
        puts = [ops.put(key, value, lease=lease) for key, value in _copies(count, *self._result)]
        self._store.batch([ops.lease_grant(ttl_s, lease), marker])
        for start in range(0, count, 1000):
            self._store.batch(puts[start : start + 1000])


class Redis:
    """Syncs each write, because with its default settings Redis loses data when it is killed."""

    def __init__(self) -> None:
        self.servers: Servers = systems.SyncingRedis()

    @property
    def data(self) -> Path:
        return self.servers.folder / "appendonlydir"

    def connect(self) -> None:
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        if self.servers.processes[0].poll() is not None:
            self.servers.launch(0)
        self._url = f"redis://{self.servers.addresses[0]}"
        self._redis: Any = redis.Redis.from_url(self._url, retry=Retry(NoBackoff(), 0))
        while self.servers.processes[0].poll() is None:
            with suppress(redis.ConnectionError):  # also while it is loading
                self._redis.get("anything")
                return
            time.sleep(POLL_S)
        raise RuntimeError(f"Redis {self.servers.processes[0].describe()}")

    def process(self) -> psutil.Process:
        return psutil.Process(self.servers.processes[0].pid)

    def stop(self) -> None:
        self.process().terminate()
        self.servers.processes[0].wait()

    def kill(self) -> None:
        if self.servers.processes[0].poll() is None:
            self.process().suspend()
            for child in self.process().children():  # it rewrites the log
                child.kill()
            self.servers.kill(0)

    def save_snapshot(self) -> None:
        import redis

        with suppress(redis.ResponseError):  # it has begun by itself
            self._redis.bgrewriteaof()
        while self._redis.info("persistence")["aof_rewrite_in_progress"]:
            time.sleep(POLL_S)

    def count(self) -> int:
        results = self._redis.info("keyspace").get("db0", {}).get("expires", 0)
        return int(self._redis.llen(QUEUE) + results)

    def take_samples(self) -> None:
        _, key = _write_samples(self._url)
        self._result = key, self._redis.getdel(key)
        self._message = self._redis.rpop(QUEUE)

    def add_tasks(self, count: int) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        for (value,) in _copies(count, self._message):
            pipeline.lpush(QUEUE, value)
        pipeline.execute()

    def finish_tasks(self, count: int) -> None:
        """kombu keeps a copy of each message until the worker acknowledges it."""
        pipeline = self._redis.pipeline(transaction=False)
        for message in self._redis.rpop(QUEUE, count):
            tag = str(uuid.uuid4())
            pipeline.zadd("unacked_index", {tag: time.time()}).hset("unacked", tag, message)
            pipeline.zrem("unacked_index", tag).hdel("unacked", tag)
        pipeline.execute()

    def add_results(self, count: int) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        for key, value in _copies(count, *self._result):
            pipeline.set(key, value, ex=EXPIRES_S)
        pipeline.execute()
