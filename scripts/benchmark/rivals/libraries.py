"""A sender and a worker for each task queue. `main` runs one of them.

A task carries the time at which it was sent. All processes share the monotonic clock.
"""

import asyncio
import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

SLOTS = 16  # tasks that a worker runs at once

type Send = Callable[
    [str | None], object
]  # sends a task with this key, and waits until it is stored


class Task:
    """The task that every worker runs. It ends the process after the last task."""

    def __init__(self, count: int = 0, wait_s: float = 0) -> None:
        self._count, self._wait_s = count, wait_s
        self._times: list[tuple[float, float]] = []
        self._is_reported = threading.Lock()

    def run(self, sent_at: float) -> None:
        self._note(sent_at)
        if self._wait_s:
            time.sleep(self._wait_s)

    async def run_in_loop(self, sent_at: float) -> None:
        self._note(sent_at)
        if self._wait_s:
            await asyncio.sleep(self._wait_s)

    def _note(self, sent_at: float) -> None:
        self._times.append((time.monotonic(), sent_at))
        if len(self._times) >= self._count and self._is_reported.acquire(blocking=False):
            print(json.dumps(self._times), flush=True)
            os._exit(0)


class Library:
    KEEPS_ORDER = False

    def __init__(self, addresses: list[str], name: str, task: Task) -> None:
        self.addresses, self.name, self.task = addresses, name, task

    def prepare(self) -> None:
        """Creates the tables, once."""

    def sender(self) -> Send:
        raise NotImplementedError

    def work(self) -> None:
        """Runs tasks, and never returns."""
        raise NotImplementedError


class Ours(Library):
    KEEPS_ORDER = True

    def store(self) -> Any:
        import metastore

        is_folder = len(self.addresses) == 1
        return metastore.open(self.addresses[0]) if is_folder else metastore.Client(self.addresses)

    def sender(self) -> Send:
        queue = self.store().queue(self.name)
        return lambda key: queue.put(json=time.monotonic(), group=key)

    def work(self) -> None:
        queue = self.store().queue(self.name)
        queue.consume(lambda message: self.task.run(message.json()), concurrency=SLOTS)
        threading.Event().wait()


class OursOnRocksDB(Ours):
    def store(self) -> Any:
        import metastore

        return metastore.open(self.addresses[0], engine="rocksdb")


class OursAsync(Library):
    KEEPS_ORDER = True

    async def _queue(self) -> Any:
        from metastore import aio

        return aio.open(self.addresses[0]).queue(self.name)

    def sender(self) -> Send:
        run = asyncio.new_event_loop().run_until_complete
        queue = run(self._queue())
        return lambda key: run(queue.put(json=time.monotonic(), group=key))

    def work(self) -> None:
        async def handle(message: Any) -> None:
            await self.task.run_in_loop(message.json())

        async def main() -> None:
            (await self._queue()).consume(handle, concurrency=SLOTS)
            await asyncio.Event().wait()

        asyncio.run(main())


class OursWithOutbox(Ours):
    """Its addresses are the folder and the database. The worker also runs the relay."""

    def __init__(self, addresses: list[str], name: str, task: Task) -> None:
        import psycopg
        import sqlalchemy as sa

        from metastore.integrations.sqlalchemy import Outbox

        super().__init__(addresses[:1], name, task)
        self._outbox = Outbox(sa.MetaData())
        url = "postgresql+psycopg://"
        self._engine = sa.create_engine(url, creator=lambda: psycopg.connect(addresses[1]))

    def prepare(self) -> None:
        self._outbox.table.create(self._engine)

    def sender(self) -> Send:
        from sqlalchemy.orm import Session

        def send(key: str | None) -> None:
            with Session(self._engine) as session, session.begin():
                self._outbox.put(session, self.name, json=time.monotonic(), group=key)

        return send

    def work(self) -> None:
        self._outbox.relay(self.store(), self._engine)
        super().work()


class Procrastinate(Library):
    KEEPS_ORDER = True

    def _app(self) -> tuple[Any, Any]:
        import procrastinate

        connector = procrastinate.PsycopgConnector(conninfo=self.addresses[0], max_size=SLOTS)
        app = procrastinate.App(connector=connector)

        async def task(sent_at: float) -> None:
            await self.task.run_in_loop(sent_at)

        return app, app.task(name="task", queue=self.name)(task)

    def prepare(self) -> None:
        self._app()[0].open().schema_manager.apply_schema()

    def sender(self) -> Send:
        app, task = self._app()
        app.open()
        return lambda key: task.configure(lock=key and self.name + key).defer(
            sent_at=time.monotonic()
        )

    def work(self) -> None:
        self._app()[0].run_worker(queues=[self.name], concurrency=SLOTS, delete_jobs="successful")


class PgQueuer(Library):
    """With asyncpg and uvloop, which its command uses."""

    async def _driver(self) -> Any:
        import asyncpg
        from pgqueuer import AsyncpgDriver
        from psycopg.conninfo import conninfo_to_dict

        options = conninfo_to_dict(self.addresses[0])
        return AsyncpgDriver(await asyncpg.connect(database=options.pop("dbname"), **options))

    def _queries(self) -> tuple[Callable[..., Any], Any]:
        import uvloop
        from pgqueuer import Queries

        run = uvloop.new_event_loop().run_until_complete
        return run, Queries(run(self._driver()))

    def prepare(self) -> None:
        run, queries = self._queries()
        run(queries.install())

    def sender(self) -> Send:
        run, queries = self._queries()
        return lambda _: run(queries.enqueue(self.name, str(time.monotonic()).encode()))

    def work(self) -> None:
        import pgqueuer
        import uvloop

        async def main() -> None:
            worker = pgqueuer.PgQueuer(await self._driver())

            @worker.entrypoint(self.name)
            async def task(job: Any) -> None:
                await self.task.run_in_loop(float(job.payload))

            # It demands a limit of at least two batches.
            await worker.run(batch_size=SLOTS // 2, max_concurrent_tasks=SLOTS)

        uvloop.run(main())


class Dramatiq(Library):
    def _actor(self) -> Any:
        import dramatiq
        from dramatiq.brokers.redis import RedisBroker

        broker = RedisBroker(url=f"redis://{self.addresses[0]}")
        return dramatiq.actor(self.task.run, broker=broker, queue_name=self.name)

    def sender(self) -> Send:
        actor = self._actor()
        return lambda _: actor.send(time.monotonic())

    def work(self) -> None:
        import dramatiq

        dramatiq.Worker(self._actor().broker, worker_threads=SLOTS).start()
        threading.Event().wait()


class Huey(Library):
    def _task(self) -> Any:
        import huey

        file = f"{self.addresses[0]}-huey.db"
        app = huey.SqliteHuey(self.name, filename=file, fsync=True, results=False)
        return app.task(name="task")(lambda sent_at: self.task.run(sent_at))

    def sender(self) -> Send:
        task = self._task()
        return lambda _: task(time.monotonic())

    def work(self) -> None:
        self._task().huey.create_consumer(workers=SLOTS, periodic=False).run()


def send(library: Library, count: int, keys: int, pause_s: float) -> None:
    """Prints the tasks per second, without the first one, which connects."""
    send_one, started_at = library.sender(), 0.0
    for number in range(count):
        send_one(str(number % keys) if keys else None)
        started_at = started_at or time.monotonic()
        if pause_s:
            time.sleep(pause_s)
    print((count - 1) / (time.monotonic() - started_at), flush=True)


def main(kind: str, addresses: list[str], name: str, action: str, *arguments: Any) -> None:
    library = globals()[kind](addresses, name, Task(*arguments) if action == "work" else Task())
    with suppress(KeyboardInterrupt):
        send(library, *arguments) if action == "send" else getattr(library, action)()
    os._exit(0)  # some libraries wait for their pools
