"""The outbox's public class, with the clock of a test and the programs of its guide."""

import ast
import asyncio
import functools
import subprocess
import sys
import threading
import time
from typing import Any
from unittest import mock

import pytest
import sqlalchemy as sa
from prometheus_client import CollectorRegistry, Gauge
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import metastore
from integration.documentation.test_guides import blocks
from integration.frameworks.outbox.relays import (
    commit,
    only,
    outbox,
    received,
)
from metastore import Client, ClientMisused, InvalidRequest, aio
from metastore.integrations.sqlalchemy import Outbox
from metastore.testing.waiting import eventually

GUIDE = "integrations/sqlalchemy.md"


def test_a_test_that_never_commits_can_flush(metastore_store: Client, engine: Any) -> None:
    commit(engine, "committed")
    with engine.connect() as connection:
        outbox.put(connection, "mails", "a")
        outbox.flush(metastore_store, connection)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["committed", "a"]


@only("sqlite")
def test_a_relay_of_a_master_starts_no_thread(metastore_store, engine, monkeypatch):
    in_master = mock.Mock(side_effect=[True, False])
    monkeypatch.setattr("metastore.integrations.sqlalchemy.outbox.call_in_workers", in_master)
    relay = outbox.relay(metastore_store, engine)
    assert relay._thread.ident is None
    in_master.call_args.args[0]()  # as a worker does
    eventually("the result stands for the worker's relay", lambda: relay.is_leader)
    assert relay.stop()


def test_two_outboxes_can_share_a_database(metastore_store, engine):
    blog = Outbox(sa.MetaData(), name="blog_outbox")
    blog.table.create(engine)
    commit(engine, "a")
    blog.flush(metastore_store, engine)
    blog.table.drop(engine)
    assert received(metastore_store) == []


@only("sqlite")
def test_the_clock_follows_messages_through_the_outbox(metastore_store, metastore_clock, engine):
    def count_down(message):
        seen.append(number := message.json())
        if number:
            commit(engine, str(number - 1), delay_s=3600 if number == 1 else None)

    seen = []
    metastore_store.queue("mails").consume(count_down)
    metastore_clock.add_outbox(outbox, metastore_store, engine)
    commit(engine, "3")
    metastore_clock.drain()
    assert seen == [3, 2, 1]
    metastore_clock.advance(3600)
    assert seen == [3, 2, 1, 0]


@only("sqlite")
@pytest.mark.parametrize("is_async", [False, True])
def test_no_run_shares_a_connection_with_the_flush_of_the_clock(
    metastore_store, metastore_clock, engine, is_async
):
    events, mails, has_run = [], metastore_store.queue("mails"), threading.Event()

    def note(_):
        events.append("run")
        has_run.set()

    async def note_in_loop(message):
        note(message)

    @sa.event.listens_for(engine, "after_cursor_execute")
    def linger(connection, cursor, statement, *_):
        if statement.startswith("DELETE"):
            eventually("the message is taken", lambda: mails.messages("taken") or has_run.is_set())
            has_run.wait(0.2)
            events.append("flush")

    mails.consume(note_in_loop if is_async else note)
    with engine.connect() as connection:
        metastore_clock.add_outbox(outbox, metastore_store, connection)
        outbox.put(connection, "mails", "uncommitted")
        metastore_clock.drain()
    assert events == ["flush", "run"]


@only("sqlite")
def test_the_clock_flushes_in_the_loop_of_the_test(metastore_aio_store, metastore_clock, engine):
    async def main():
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        shop, loops = metastore_aio_store.namespace("shop/"), set()
        note = lambda *_: loops.add(asyncio.get_running_loop())  # noqa: E731
        sa.event.listen(async_engine.sync_engine, "after_cursor_execute", note)
        metastore_clock.add_outbox(outbox, shop, async_engine)
        with pytest.raises(ClientMisused, match="to_thread"):
            metastore_clock.drain()
        await asyncio.to_thread(metastore_clock.drain)
        assert (await shop.queue("mails").count(), loops) == (1, {asyncio.get_running_loop()})
        await async_engine.dispose()

    commit(engine, "a")
    asyncio.run(main())


@only("sqlite", "postgresql")
def test_the_guide_for_asyncio(metastore_store, engine):
    driver = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+psycopg"}[engine.name]
    async_engine = create_async_engine(engine.url.set(drivername=driver))
    (code,) = (text for _, text in blocks(GUIDE, "python") if "async_engine" in text)
    code += "    taken = [await store.queue('mails').take(timeout_s=30) for _ in range(2)]\n"
    names = {"outbox": outbox, "async_engine": async_engine, "AsyncSession": AsyncSession}
    names["metastore"] = metastore

    async def main():
        await eval(compile(code, GUIDE, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        with pytest.raises(InvalidRequest, match="asyncio client"):
            outbox.relay(metastore_store, async_engine)
        async with async_engine.connect() as connection, aio.Client() as store:
            with pytest.raises(InvalidRequest, match="run_sync"):
                outbox.put(connection, "mails", "a")
            await connection.run_sync(outbox.put, "mails", "uncommitted")
            await outbox.flush(store, connection)
        await async_engine.dispose()

    asyncio.run(main())
    assert [message.json() for message in names["taken"]] == ["gold", "silver"]
    assert received(metastore_store)[-1] == "uncommitted"


def test_the_test_of_the_guide(tmp_path):
    for name, word in [("accounts.py", "FastAPI("), ("test_accounts.py", "add_outbox")]:
        (code,) = (text for _, text in blocks(GUIDE, "python") if word in text)
        (tmp_path / name).write_text(code)
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True)


@only("sqlite")
def test_the_alert_of_the_guide(metastore_store, engine):
    (code,) = (text for _, text in blocks(GUIDE, "python") if "Gauge" in text)
    registry = CollectorRegistry()
    names = {"outbox": outbox, "engine": engine, "select": sa.select, "func": sa.func, "time": time}
    exec(code, names | {"Gauge": functools.partial(Gauge, registry=registry)})
    commit(engine, "a")
    with engine.begin() as connection:
        connection.execute(outbox.table.update().values(created_s=time.time() - 90))
    assert 90 <= registry.get_sample_value("outbox_age_seconds") < 150
    outbox.flush(metastore_store, engine)
    assert registry.get_sample_value("outbox_age_seconds") == 0
