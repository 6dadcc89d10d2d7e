"""The outbox for SQLAlchemy, with real databases."""

import ast
import asyncio
import enum
import functools
import itertools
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
from integration.documentation.test_guides import blocks
from integration.support import databases
from integration.support.tenants import add_token, client_of
from metastore import Client, InvalidRequest, OutcomeUnknown, PermissionDenied, aio
from metastore.integrations.sqlalchemy import FOREIGN_S, WAIT_S_MAX, WAIT_S_MIN, Outbox, _Mover, run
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


def flush_interrupted(store: Client, engine: Any, point: int, action: Callable[[], None]) -> None:
    """Calls `action` at that point between the calls to the database and the store."""
    points, own = itertools.count(), store.namespace("")

    def reach() -> None:
        if next(points) == point:
            action()

    def txn(*arguments: Any) -> Any:
        reach()
        result = store.txn(*arguments)
        reach()
        return result

    async def execute(statement: Any) -> Any:
        reach()
        result = await _Mover._execute(mover, statement)
        reach()
        return result

    vars(own)["txn"] = txn
    mover = _Mover(outbox.table, own, engine)
    mover._execute = execute
    with suppress(OutcomeUnknown):
        run(mover.flush(lambda: False))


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
        outbox.flush(metastore_store, engine)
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
        mover, stops = _Mover(outbox.table, metastore_store, engine), itertools.count()
        mover._batch_size = 1
        run(mover.flush(lambda: next(stops) > 0))

    for point in POINTS:
        commit(engine, "a", "b")
        flush_interrupted(metastore_store, engine, point, send_one)
        outbox.flush(metastore_store, engine)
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
    for value, options in [(largest + "x", {}), ("", {"group": "g", "delay_s": 1})]:
        with pytest.raises(InvalidRequest):
            commit(engine, value, **options)
    commit(engine, "a", largest, largest, "b")
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a", largest, largest, "b"]


def test_a_relay_reads_each_large_message_once(metastore_store, engine):
    commit(engine, *(values := [letter * 400_000 for letter in "abcde"]))
    batches, mover = [], _Mover(outbox.table, metastore_store, engine)
    mover._move = lambda ids: batches.append(len(ids)) or _Mover._move(mover, ids)
    run(mover.flush(lambda: False))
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
def test_only_a_relay_raises_a_refusal_before_the_end_of_a_backlog(metastore_store, engine):
    commit(engine, "edited")
    with engine.begin() as connection:
        connection.execute(outbox.table.update().values(options=""))
    commit(engine, *["news"] * 300, queue="news")
    with pytest.raises(InvalidRequest, match="row 1"):
        run(_Mover(outbox.table, metastore_store, engine).flush(lambda: False, refusal_s=0))
    assert 0 < metastore_store.queue("news").count() < 300
    with pytest.raises(InvalidRequest, match="row 1"):
        outbox.flush(metastore_store, engine)
    assert metastore_store.queue("news").count() == 300


@only("sqlite")
def test_put_works_after_the_mappers_were_cleared(metastore_store, engine):
    sa.inspect(outbox._row_class).registry.dispose()  # as `clear_mappers` does with all registries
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


@pytest.fixture
def shop(metastore_store, engine):
    """The relay of a namespace, which marks the messages of `engine`, but sends none."""
    store = metastore_store.namespace("shop/")
    with mock.patch.object(_Mover, "flush", mock.AsyncMock()), outbox.relay(store, engine) as relay:
        eventually("the relay has its mark", lambda: outbox._relays[relay].mark)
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
    with outbox.relay(metastore_store, engine) as relay, other.connect() as connection:
        eventually("the relay has its mark", lambda: outbox._relays[relay].mark)
        assert outbox._marked("0" * 32, connection) == "0" * 32
    other.dispose()


def test_two_outboxes_can_share_a_database(metastore_store, engine):
    blog = Outbox(sa.MetaData(), name="blog_outbox")
    blog.table.create(engine)
    commit(engine, "a")
    blog.flush(metastore_store, engine)
    blog.table.drop(engine)
    assert received(metastore_store) == []


def test_the_backlog_of_one_queue_delays_no_other(metastore_store, engine):
    commit(engine, *["news"] * 300, queue="bulk")
    commit(engine, "new password")
    mails = metastore_store.queue("mails")
    run(_Mover(outbox.table, metastore_store, engine).flush(lambda: mails.count() > 0))
    assert (len(received(metastore_store, "bulk")), mails.count()) == (64, 1)


@only("sqlite")
def test_a_relay_looks_again_sooner_after_it_has_found_rows(metastore_store, engine):
    mover, quiet_s = _Mover(outbox.table, metastore_store, engine), 0
    commit(engine, "a")
    run(mover.flush(lambda: False))
    while quiet_s < 5:
        assert mover.wait_s == pytest.approx(min(WAIT_S_MIN + quiet_s / 10, WAIT_S_MAX))
        quiet_s += mover.wait_s
        run(mover.flush(lambda: False))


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
