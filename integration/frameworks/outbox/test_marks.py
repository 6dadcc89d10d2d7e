"""A relay recognizes the rows of another application."""

import time
from unittest import mock

import pytest
import sqlalchemy as sa

from integration.frameworks.outbox.relays import commit, only, outbox, received
from metastore.integrations.sqlalchemy import Outbox
from metastore.integrations.sqlalchemy.marks import FOREIGN_S
from metastore.integrations.sqlalchemy.pacing import Pace
from metastore.testing.waiting import eventually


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
