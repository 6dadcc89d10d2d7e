"""The outbox for SQLAlchemy, with real databases."""

import ast
import asyncio
import enum
import functools
import itertools
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock

import pytest
import sqlalchemy as sa
from prometheus_client import CollectorRegistry, Gauge
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import metastore
from integration.cluster.test_mixed_versions import TODAY, install
from integration.documentation.test_guides import blocks
from integration.support import databases
from integration.support.node_processes import NodeProcesses
from integration.support.tenants import add_token, client_of
from metastore import (
    Client,
    ClientMisused,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    RequestRefused,
    WrongVersion,
    aio,
)
from metastore.client.process.coroutine_runner import run
from metastore.integrations.sqlalchemy import Outbox, pacing
from metastore.integrations.sqlalchemy.marks import FOREIGN_S
from metastore.integrations.sqlalchemy.pacing import WAIT_S_MAX, WAIT_S_MIN, Pace
from metastore.integrations.sqlalchemy.sweep import Sweeper
from metastore.testing import Clock, LocalCluster
from metastore.testing.waiting import eventually

GUIDE = "integrations/sqlalchemy.md"
outbox = Outbox(metadata := sa.MetaData())
POINTS = range(12)  # before and after each of the six calls that move one batch
MARIADB = pytest.param("mariadb", marks=pytest.mark.long)


@pytest.fixture(scope="module", params=["sqlite", "postgresql", MARIADB])
def url(request, tmp_path_factory):
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path_factory.mktemp('sqlite')}/app.db"
        return
    with getattr(databases, request.param)() as url:
        yield url


def only(*kinds):
    return pytest.mark.parametrize("url", kinds, indirect=True, scope="module")


@pytest.fixture
def engine(url):
    engine = sa.create_engine(url)
    if engine.name == "sqlite":
        sa.event.listen(engine.pool, "connect", lambda one, _: one.execute("PRAGMA synchronous=0"))
    metadata.create_all(engine)
    yield engine
    metadata.drop_all(engine)
    engine.dispose()


def commit(engine: Any, *values: str, queue: str = "mails", **options: Any) -> None:
    with Session(engine) as session, session.begin():
        for value in values:
            outbox.put(session, queue, value, **options)


def received(store: Client, name: str = "mails") -> list[str]:
    queue, texts = store.queue(name), []
    while messages := queue.take_many(100, timeout_s=0):
        texts += [message.text for message in messages]
        queue.done_many(messages)
    return texts


def poll(store, engine, must_stop=lambda: False):
    """Does what a relay does after each wait."""
    run(Pace().poll(Sweeper(outbox._mover(store, engine), must_stop)))


def interrupted(store, engine, point, action):
    """Returns a mover that calls `action` at that point between its calls to the database and the
    store."""
    points, mover = itertools.count(), outbox._mover(store, engine)

    def reach():
        if next(points) == point:
            action()

    async def between_points(call, *arguments):
        reach()
        result = await call(*arguments)
        reach()
        return result

    mover.transact = functools.partial(between_points, mover.transact)
    mover.database.execute = functools.partial(between_points, mover.database.execute)
    return mover


def flush_interrupted(store: Client, engine: Any, point: int, action: Callable[[], None]) -> None:
    with suppress(OutcomeUnknown):
        run(Pace().poll(Sweeper(interrupted(store, engine, point, action))))


def count_calls(mover, name):
    return mock.patch.object(mover, name, side_effect=getattr(mover, name))


def crash() -> None:
    raise OutcomeUnknown("the relay has crashed")


@pytest.mark.parametrize("suspended_at", POINTS[1::2])  # nothing happens between two calls
def test_a_suspended_relay_and_a_crashing_one_send_each_message_once(
    metastore_store: Client, engine: Any, suspended_at: int
) -> None:
    for crashed_at in [*POINTS[1::2], -1]:

        def overtake(crashed_at: int = crashed_at) -> None:
            commit(engine, "c")
            flush_interrupted(metastore_store, engine, crashed_at, crash)

        commit(engine, "a", "b")
        flush_interrupted(metastore_store, engine, suspended_at, overtake)
        poll(metastore_store, engine)
        assert received(metastore_store) == ["a", "b", "c"]


def test_a_relay_that_does_not_crash_leaves_no_key(metastore_store: Client, engine: Any) -> None:
    for point in POINTS:
        commit(engine, "a", "b")
        flush_interrupted(
            metastore_store, engine, point, lambda: outbox.flush(metastore_store, engine)
        )
        assert not metastore_store.range("_outbox/", prefix=True).items


@only("sqlite")
def test_a_new_row_with_the_id_of_a_sent_one_is_another_message(metastore_store, engine):
    def overtake():
        outbox.flush(metastore_store, engine)
        commit(engine, "b")

    for point in POINTS:
        commit(engine, "a")
        flush_interrupted(metastore_store, engine, point, overtake)
        outbox.flush(metastore_store, engine)
        assert received(metastore_store) == ["a", "b"]


@only("sqlite")
def test_a_relay_that_is_overtaken_with_a_smaller_batch_keeps_the_rest(metastore_store, engine):
    def send_one():
        with engine.connect() as connection:
            first = connection.execute(outbox.table.select().order_by("id")).first()
        if first is not None:
            run(outbox._mover(metastore_store, engine).move({first.token: first.id}))

    for point in POINTS:
        commit(engine, "a", "b")
        run(pacing.flush(interrupted(metastore_store, engine, point, send_one)))
        assert received(metastore_store) == ["a", "b"]


def test_an_edited_row_holds_back_only_its_queue(metastore_store: Client, engine: Any) -> None:
    commit(engine, "a", "b", "c")
    commit(engine, "other", queue="reports")
    edit = outbox.table.update().where(outbox.table.c.id == 2)
    for options in ("", "null", "[1]", '{"priority": 999}', '{"colour": 1}', '{"at": "soon"}'):
        with engine.begin() as connection:
            connection.execute(edit.values(options=options))
        with pytest.raises(InvalidRequest, match=r"row 2 .* 'mails'"):
            outbox.flush(metastore_store, engine)
    assert (received(metastore_store), received(metastore_store, "reports")) == (["a"], ["other"])
    with engine.begin() as connection:
        connection.execute(edit.values(options="{}"))
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["b", "c"]


def test_put_refuses_what_the_store_would_refuse(metastore_store: Client, engine: Any) -> None:
    largest = "x" * (1536 * 1024)
    for value, options in [(largest + "x", {}), ("", {"unique_for_s": 1})]:
        with pytest.raises(InvalidRequest):
            commit(engine, value, **options)
    commit(engine, "a", largest, largest, "b")
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a", largest, largest, "b"]


def test_a_relay_reads_each_large_message_once(metastore_store, engine):
    commit(engine, *(values := [letter * 400_000 for letter in "abcde"]))
    with count_calls(mover := outbox._mover(metastore_store, engine), "move") as move:
        run(pacing.flush(mover))
    batches = [len(call.args[0]) for call in move.call_args_list]
    assert (batches, received(metastore_store) == values) == ([2, 2, 1], True)


def test_the_options_reach_the_queue(
    metastore_store: Client, metastore_clock: Clock, engine: Any
) -> None:
    metastore_clock.advance(86_400)
    commit(engine, "first", "duplicate", unique=b"\xff", unique_for_s=timedelta(days=1))
    commit(engine, "urgent", priority=1, group="ann")
    commit(engine, "in an hour", delay_s=timedelta(hours=1))
    commit(engine, "never", at=datetime(2200, 1, 1, tzinfo=UTC))
    commit(engine, "overdue", delay_s=0.2)
    time.sleep(0.2)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["urgent", "first", "overdue"]
    metastore_clock.advance(3500)
    assert received(metastore_store) == []
    metastore_clock.advance(100)
    assert received(metastore_store) == ["in an hour"]


def test_a_test_that_never_commits_can_flush(metastore_store: Client, engine: Any) -> None:
    commit(engine, "committed")
    with engine.connect() as connection:
        outbox.put(connection, "mails", "a")
        outbox.flush(metastore_store, connection)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["committed", "a"]


@only("sqlite")
def test_a_row_that_the_second_read_has_missed_is_kept(metastore_store, engine):
    @sa.event.listens_for(engine, "before_cursor_execute", retval=True)
    def miss_first_row(connection, cursor, statement, parameters, *_):
        if "metastore_outbox.value" in statement:
            statement = statement.replace("WHERE", "WHERE id > 1 AND")
        return statement, parameters

    commit(engine, "a", "b")
    outbox.flush(metastore_store, engine)
    sa.event.remove(engine, "before_cursor_execute", miss_first_row)
    outbox.flush(metastore_store, engine)
    assert sorted(received(metastore_store)) == ["a", "b"]


def test_a_name_that_sorts_before_the_empty_text_is_served(metastore_store, engine):
    commit(engine, "a", queue="\tq")  # MariaDB pads the shorter text with spaces
    outbox.flush(metastore_store, engine)
    assert received(metastore_store, "\tq") == ["a"]


def test_only_committed_messages_arrive(metastore_store, engine):
    with Session(engine) as session:
        outbox.put(session, "mails", "rolled back")
        session.flush()
        session.rollback()
        outbox.put(session, "mails", "first")
        with session.begin_nested() as savepoint:
            outbox.put(session, "mails", "in a failed savepoint")
            session.flush()
            savepoint.rollback()
        for number in range(200):
            outbox.put(session, "mails", json=number)
        session.flush()
        outbox.flush(metastore_store, engine)
        assert received(metastore_store) == []
        session.commit()
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["first", *map(str, range(200))]


@only("postgresql")
def test_a_late_commit_of_an_early_row_arrives(metastore_store, engine):
    with outbox.relay(metastore_store, engine), engine.begin() as late:
        outbox.put(late, "mails", "late")
        commit(engine, "early")
        assert eventually("a message", lambda: received(metastore_store)) == ["early"]
        late.commit()
        assert eventually("a message", lambda: received(metastore_store)) == ["late"]


@only("postgresql")
def test_a_relay_that_is_suspended_after_its_delete_blocks_no_other(metastore_store, engine):
    impatient = sa.create_engine(engine.url, connect_args={"options": "-c lock_timeout=2s"})
    overtaken = []

    @sa.event.listens_for(engine, "after_cursor_execute")
    def overtake(connection, cursor, statement, *_):
        if statement.startswith("DELETE"):
            overtaken.append(outbox.flush(metastore_store, impatient))

    commit(engine, "a")
    outbox.flush(metastore_store, engine.execution_options(isolation_level="REPEATABLE READ"))
    impatient.dispose()
    assert (received(metastore_store), len(overtaken)) == (["a"], 1)


@only(MARIADB)
def test_a_relay_never_reads_uncommitted_rows(metastore_store, engine):
    dirty = sa.create_engine(engine.url, isolation_level="READ UNCOMMITTED")
    with engine.connect() as connection:
        outbox.put(connection, "mails", "rolled back")
        outbox.flush(metastore_store, dirty)
        with dirty.connect() as reader:  # the application keeps its level
            assert reader.execute(outbox.table.select()).all()
    dirty.dispose()
    assert received(metastore_store) == []


@only("postgresql")
def test_a_relay_replaces_a_connection_that_has_become_read_only(metastore_store, engine):
    commit(engine, "a")
    with engine.begin() as connection:
        connection.exec_driver_sql("SET default_transaction_read_only = on")
    with pytest.raises(sa.exc.DBAPIError, match="read-only"):
        outbox.flush(metastore_store, engine)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a"]


@only("postgresql", MARIADB)
def test_an_open_transaction_blocks_no_relay(metastore_store, engine):
    with engine.connect() as slow:
        outbox.put(slow, "imports", "open")
        commit(engine, *"abcde")
        outbox.flush(metastore_store, engine)
    assert received(metastore_store) == [*"abcde"]


@only("postgresql", MARIADB)
def test_a_relay_follows_the_schema_translate_map(metastore_store, engine):
    tenant = engine.execution_options(schema_translate_map={None: "tenant"})
    with tenant.begin() as connection:
        connection.execute(sa.schema.CreateSchema("tenant"))
        metadata.create_all(connection)
    commit(tenant, "a")
    for _ in range(2):
        outbox.flush(metastore_store, tenant)
    assert received(metastore_store) == ["a"]


@only("sqlite")
def test_only_a_relay_raises_a_refusal_before_the_end_of_a_backlog(
    metastore_store, engine, monkeypatch
):
    monkeypatch.setattr(pacing, "REFUSAL_S", 0)
    commit(engine, "edited")
    with engine.begin() as connection:
        connection.execute(outbox.table.update().values(options=""))
    commit(engine, *["news"] * 300, queue="news")
    with pytest.raises(InvalidRequest, match="row 1"):
        poll(metastore_store, engine)
    assert 0 < metastore_store.queue("news").count() < 300
    with pytest.raises(InvalidRequest, match="row 1"):
        outbox.flush(metastore_store, engine)
    assert metastore_store.queue("news").count() == 300


@only("sqlite")
def test_put_works_after_the_mappers_were_cleared(metastore_store, engine):
    # `clear_mappers` does this with all registries.
    sa.inspect(outbox._inserter._mapped_class).registry.dispose()
    commit(engine, "a")
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a"]


class Customer:
    __module__ = "shop"  # the ORM flushes it after the outbox


customers = sa.Table(
    "customers",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("plan", sa.String(9)),
)
sa.orm.registry().map_imperatively(Customer, customers)


@only("postgresql", MARIADB)
@pytest.mark.parametrize("change", ["UPDATE", "DELETE"])
def test_a_message_gets_its_place_after_the_changes_of_its_flush(metastore_store, engine, change):
    @sa.event.listens_for(engine, "before_cursor_execute")
    def overtake(connection, cursor, statement, *_):
        if statement.startswith(change) and "customers" in statement:
            commit(engine, "got the lock first")

    with Session(engine) as session, session.begin():
        session.add(ann := Customer())
        session.flush()
        ann.plan = sa.func.lower("GOLD")
        if change == "DELETE":
            session.delete(ann)
        for number in range(100):
            outbox.put(session, "mails", json=number)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["got the lock first", *map(str, range(100))]


@only("postgresql", MARIADB)
def test_a_message_that_is_inserted_again_ends_with_its_savepoint(metastore_store, engine):
    with Session(engine) as session:
        session.add(ann := Customer())
        session.commit()
        for plan in ("kept", "undone", "last"):
            with session.begin_nested() as savepoint:
                ann.plan = plan
                outbox.put(session, "mails", plan)
                session.scalars(sa.select(Customer)).all()  # an autoflush
                if plan == "undone":
                    savepoint.rollback()
        session.commit()
        ann.plan = "failed"
        outbox.put(session, "mails", "rolled back")
        session.flush()
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["kept", "last"]


@only("postgresql", MARIADB)
@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
def test_transactions_that_change_different_rows_do_not_meet_in_the_outbox(
    metastore_store, engine, level
):
    with Session(engine) as session, session.begin():
        session.add_all([Customer(), Customer()])
    with engine.connect() as connection:
        if engine.name == "mariadb":
            connection.exec_driver_sql("SET GLOBAL innodb_lock_wait_timeout = 3")
        else:  # PostgreSQL scans a table that it knows to be empty
            connection.exec_driver_sql("ANALYZE metastore_outbox")
            connection.commit()
    engine.dispose()
    isolated = engine.execution_options(isolation_level=level)
    with Session(isolated) as first, Session(isolated) as second:
        for number, session in enumerate((first, second), start=1):
            session.get(Customer, number).plan = "gold"
            for letter in "abcde":
                outbox.put(session, "mails", f"{number}{letter}")
            session.flush()
        second.commit()
        first.commit()
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == [one + letter for one in "12" for letter in "abcde"]


@pytest.fixture
def shop(metastore_store, engine):
    """The relay of a namespace, which marks the messages of `engine`, but sends none."""
    store = metastore_store.namespace("shop/")
    with mock.patch.object(Pace, "poll") as polls, outbox.relay(store, engine):
        eventually("the relay has its mark", lambda: polls.called)
        commit(engine, "by a session")
        with engine.begin() as connection:
            outbox.put(connection, "mails", "by a connection")
    return store


def test_a_relay_sends_what_an_earlier_one_of_its_process_has_left(metastore_store, engine, shop):
    with outbox.relay(metastore_store, engine):
        eventually("both arrive", lambda: metastore_store.queue("mails").count() == 2)


def test_a_relay_leaves_the_messages_of_another_namespace(metastore_store, engine, shop, caplog):
    commit(engine, "unmarked", queue="news")  # the shop's relay has ended
    with Outbox(sa.MetaData()).relay(metastore_store, engine):
        eventually("a message", lambda: received(metastore_store, "news"))
    assert "has found messages for another store" in caplog.text
    with Outbox(sa.MetaData()).relay(shop, engine):
        eventually("both arrive", lambda: shop.queue("mails").count() == 2)
    assert received(metastore_store) == []


@only("sqlite")
def test_a_relay_leaves_the_message_that_another_connection_has_put(metastore_store, engine, shop):
    with engine.begin() as connection:
        connection.execute(outbox.table.delete().where(outbox.table.c.value == b"by a session"))
    commit(engine, "unmarked", queue="news")
    with Outbox(sa.MetaData()).relay(metastore_store, engine):
        eventually("a message", lambda: received(metastore_store, "news"))
    assert received(metastore_store) == []


def test_a_foreign_message_holds_back_the_later_ones_of_its_queue(metastore_store, engine, shop):
    commit(engine, "behind them")
    commit(engine, "other", queue="news")
    with Outbox(sa.MetaData()).relay(metastore_store, engine):
        eventually("a message", lambda: received(metastore_store, "news"))
    assert received(metastore_store) == []


def test_a_new_store_gets_the_old_messages_first(metastore_store, engine, shop, caplog):
    with Outbox(sa.MetaData()).relay(metastore_store, engine):
        commit(engine, "new")
        with engine.begin() as connection:
            connection.execute(outbox.table.update().values(created_s=time.time() - FOREIGN_S))
        eventually("all arrive", lambda: metastore_store.queue("mails").count() == 3)
    assert received(metastore_store) == ["by a session", "by a connection", "new"]
    assert "takes over messages for another store" in caplog.text


@only("sqlite")
def test_a_relay_marks_only_the_messages_of_its_engine(metastore_store, engine):
    other = sa.create_engine(engine.url)
    tenant = engine.execution_options(schema_translate_map={None: "main"})
    with mock.patch.object(Pace, "poll") as polls, outbox.relay(metastore_store, engine):
        eventually("the relay has its mark", lambda: polls.called)
        for one in (engine, other, tenant):
            commit(one, "")
    with engine.connect() as connection:
        tokens = connection.scalars(sa.select(outbox.table.c.token).order_by("id")).all()
    mark = metastore_store.get_text("_outbox/#mark")
    assert [token.startswith(mark) for token in tokens] == [True, False, False]
    other.dispose()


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
def test_an_error_keeps_a_database_in_memory(metastore_store, url):
    engine = sa.create_engine("sqlite://")
    customers.create(engine)
    with pytest.raises(sa.exc.OperationalError, match="no such table"):
        outbox.flush(metastore_store, engine)
    assert sa.inspect(engine).has_table("customers")
    engine.dispose()


def test_the_backlog_of_one_queue_delays_no_other(metastore_store, engine):
    commit(engine, *["news"] * 300, queue="bulk")
    commit(engine, "new password")
    mails = metastore_store.queue("mails")
    poll(metastore_store, engine, lambda: mails.count() > 0)
    assert (len(received(metastore_store, "bulk")), mails.count()) == (64, 1)


@only("sqlite")
def test_a_relay_looks_again_sooner_after_it_has_found_rows(metastore_store, engine):
    pace, sweeper, quiet_s = Pace(), Sweeper(outbox._mover(metastore_store, engine)), 0
    commit(engine, "a")
    run(pace.poll(sweeper))
    while quiet_s < 5:
        assert pace.wait_s == pytest.approx(min(WAIT_S_MIN + quiet_s / 10, WAIT_S_MAX))
        quiet_s += pace.wait_s
        run(pace.poll(sweeper))


@only("sqlite")
def test_a_queue_that_the_token_may_not_write_holds_back_no_other(engine, caplog):
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        prefixes = ["_outbox/", "_elections/outbox/", "_queues/mails/"]
        with client_of(cluster, add_token(operator, "relay", write=prefixes)) as store:
            commit(engine, "secret", queue="audit")
            commit(engine, "a", "b")
            with pytest.raises(PermissionDenied, match=r"row 1 .* 'audit'"):
                outbox.flush(store, engine)
            assert received(operator) == ["a", "b"]
            with outbox.relay(store, engine):
                commit(engine, "c")
                assert eventually("a message", lambda: received(operator)) == ["c"]
                eventually("a log line", lambda: "outbox relay failed" in caplog.text)
        outbox.flush(operator, engine)
        assert received(operator, "audit") == ["secret"]


@only("sqlite")
def test_a_full_store_is_asked_once_for_all_queues(engine):
    for number in range(200):
        commit(engine, "a", queue=f"tenant{number}")
    with LocalCluster(1, settings={"quota_bytes": "1MiB"}) as cluster, cluster.client() as store:
        store.put("large", "x" * 1_200_000)
        eventually("the store is full", store.admin.alarms)
        with (
            count_calls(mover := outbox._mover(store, engine), "transact") as transact,
            pytest.raises(RequestRefused, match="accepts no message of metastore_outbox"),
        ):
            run(pacing.flush(mover))
        assert transact.call_count == 1
        store.delete("large")
        eventually("the store has space", lambda: not store.admin.alarms())
        outbox.flush(store, engine)
        assert received(store, "tenant199") == ["a"]


@only("sqlite")
def test_batches_shrink_to_the_limit_of_a_node(engine):
    commit(engine, *(values := [str(number) for number in range(100)]))
    with LocalCluster(1, settings={"txn_operations_max": 16}) as cluster, cluster.client() as store:
        outbox.flush(store, engine)
        assert received(store) == values


@pytest.fixture
def cluster(tmp_path):
    yield (made := NodeProcesses(tmp_path, 3, (), "memory"))
    made.end()


@only("sqlite")
def test_a_message_that_needs_an_upgrade_holds_back_only_its_queue(engine, cluster, caplog):
    old = 3
    install(cluster, ("--change", "first cluster version"), old)  # which has no groups
    cluster.start()
    cluster.leader()  # a new cluster needs all its nodes
    cluster.settle()
    commit(engine, "grouped", queue="index", group="17")
    commit(engine, "behind it", queue="index")
    commit(engine, "a", "b")
    with cluster.client(timeout_s=60) as store, cluster.client(timeout_s=2) as impatient:
        cluster.signal(signal.SIGTERM, old)  # so that it does not lead
        cluster.wait_until_gone(old)
        store.put("a leader", "is elected")
        with pytest.raises(WrongVersion, match=r"row 1 .* 'index'.* cluster version 2"):
            outbox.flush(impatient, engine)
        assert received(store) == ["a", "b"]
        with outbox.relay(store, engine):
            eventually("a log line", lambda: "holds back 'index'" in caplog.text)
            commit(engine, "c")
            assert eventually("a message", lambda: received(store)) == ["c"]
        assert received(store, "index") == []

        def upgrade_and_sleep(seconds):
            if old not in started:
                started.append(old)
                cluster.start(old)
            return sleep(seconds)

        install(cluster, TODAY, old)
        mover, started = outbox._mover(store, engine), []
        sleep, mover.backend.sleep = mover.backend.sleep, upgrade_and_sleep
        run(pacing.flush(mover))
        assert received(store, "index") == ["grouped", "behind it"]


@only("postgresql")
def test_a_sudden_backlog_is_not_read_with_the_plans_of_an_empty_table(metastore_store, engine):
    def rows_scanned():
        with engine.connect() as connection:  # the pool's only one
            connection.exec_driver_sql("SELECT pg_stat_force_next_flush()")
            connection.commit()
            query = "SELECT pg_stat_get_tuples_returned('metastore_outbox'::regclass)"
            return connection.exec_driver_sql(query).scalar()

    other = sa.create_engine(engine.url, isolation_level="AUTOCOMMIT", poolclass=sa.NullPool)
    with other.connect() as connection:
        connection.exec_driver_sql("ALTER TABLE metastore_outbox SET (autovacuum_enabled = off)")
        connection.exec_driver_sql("VACUUM ANALYZE metastore_outbox")
        for _ in range(20):
            poll(metastore_store, engine)
        connection.exec_driver_sql(
            "INSERT INTO metastore_outbox (token, created_s, queue, value, options) "
            "SELECT md5(n::text), 0, 'mails', 'x', '{}' FROM generate_series(1, 60000) AS n"
        )
    mails = metastore_store.queue("mails")
    poll(metastore_store, engine, lambda: mails.count() >= 640)
    assert rows_scanned() <= 60_000  # only by the query that has found the backlog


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


def test_enums_and_any_text_keep_their_values(metastore_store, engine):
    names = enum.Enum("Names", {"MAILS": "mails"}, type=str)
    priorities = enum.Enum("Priorities", {"HIGH": 5})
    commit(engine, "ordinary")
    commit(engine, "\0'; --\N{ROCKET}", queue=names.MAILS, priority=priorities.HIGH, group="\0é")
    outbox.flush(metastore_store, engine)
    message = metastore_store.queue("mails").take(timeout_s=0)
    assert (message.text, message.group) == ("\0'; --\N{ROCKET}", "\0é")


def test_a_row_of_release_0_3_is_sent(metastore_store, engine):
    options = '{"priority": 2, "group": "ann", "unique": "u", "unique_for_s": 60.0}'
    columns = "token, created_s, queue, value, options"
    insert = f"INSERT INTO metastore_outbox ({columns}) VALUES (:token, 1.5, 'mails', :value, :o)"
    rows = [{"token": digit * 32, "value": digit.encode(), "o": options} for digit in "12"]
    commit(engine, "ordinary")
    with engine.begin() as connection:
        connection.execute(sa.text(insert), rows)
    outbox.flush(metastore_store, engine)
    assert metastore_store.queue("mails").count(group="ann") == 1
    assert received(metastore_store) == ["1", "ordinary"]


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
