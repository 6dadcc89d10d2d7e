"""How `put` inserts a row, and which transactions it belongs to."""

import enum
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from integration.frameworks.outbox.relays import MARIADB, Customer, commit, only, outbox, received
from metastore import Client, InvalidRequest
from metastore.testing import Clock


def test_put_refuses_what_the_store_would_refuse(metastore_store: Client, engine: Any) -> None:
    largest = "x" * (1536 * 1024)
    for value, options in [(largest + "x", {}), ("", {"unique_for_s": 1})]:
        with pytest.raises(InvalidRequest):
            commit(engine, value, **options)
    commit(engine, "a", largest, largest, "b")
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a", largest, largest, "b"]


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


@only("sqlite")
def test_put_works_after_the_mappers_were_cleared(metastore_store, engine):
    # `clear_mappers` does this with all registries.
    sa.inspect(outbox._inserter._mapped_class).registry.dispose()
    commit(engine, "a")
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["a"]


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
