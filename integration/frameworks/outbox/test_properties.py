"""The outbox carries the properties of a message."""

import logging
import time
from datetime import UTC, datetime

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from integration.frameworks.outbox.relays import commit, outbox, received
from metastore import InvalidRequest
from metastore.client.requests.enqueueing import HEADERS_BYTES_MAX, MessageOptions
from metastore.integrations.sqlalchemy.table import Row


def age_rows(engine, seconds):
    with engine.begin() as connection:
        connection.execute(outbox.table.update().values(created_s=time.time() - seconds))


def test_the_properties_reach_the_queue(metastore_store, engine):
    headers = {"a": "ü" * ((HEADERS_BYTES_MAX - 8) // 2)}
    commit(engine, "x" * (1536 << 10), headers=headers, max_attempts=1)
    commit(engine, "old", "new", queue="edits", unique="a", replace=True)
    commit(engine, *"abc", queue="files", group="ann", group_limit=2, max_attempts=None)
    outbox.flush(metastore_store, engine)
    metastore_store.queue("mails").take(0).fail("no")
    assert [one.headers for one in metastore_store.queue("mails").dead_letters()] == [headers]
    assert received(metastore_store, "edits") == ["new"]
    files = metastore_store.queue("files").take_many(9, 0)
    assert [one._claimed.rules.max_attempts for one in files] == [None, None]
    metastore_store.queue("files").done_many(files)


def test_a_row_without_new_options_is_one_that_release_0_3_can_send():
    options = MessageOptions(delay_s=5, unique="a", headers={}, replace=False)
    assert Row.of("mails", b"", options).options == '{"delay_s": 5, "unique": "a"}'


@pytest.mark.parametrize(
    ("options", "left_s"),
    [
        ({}, 40),
        ({"delay_s": 30}, 70),
        ({"delay_s": 600}, 100),
        ({"at": -10}, 90),
        ({"at": -99}, 40),
    ],
)
def test_the_expiry_counts_from_the_put_or_from_the_end_of_the_delay(options, left_s):
    if "at" in options:
        options = {"at": datetime.fromtimestamp(time.time() + options["at"], UTC)}
    row = Row.of("mails", b"", MessageOptions(expires_s=100, **options))
    operation = row._replace(created_s=time.time() - 60).to_operation()
    assert left_s - 5 < operation.expires_ms / 1000 <= left_s


def test_an_expired_row_holds_back_no_queue(metastore_store, engine, caplog):
    commit(engine, "refused", "expired", expires_s=60)
    commit(engine, "next")
    with engine.begin() as connection:
        is_first = outbox.table.c.value == b"refused"
        edit = outbox.table.update().where(is_first)
        connection.execute(edit.values(options='{"expires_s": 60, "priority": 999}'))
    with pytest.raises(InvalidRequest, match="holds back 'mails'"):
        outbox.flush(metastore_store, engine)
    age_rows(engine, 61)
    outbox.flush(metastore_store, engine)
    assert received(metastore_store) == ["next"]
    assert caplog.messages == ["expired messages deleted: table='metastore_outbox' count=2"]
    assert not metastore_store.range("_", prefix=True).items


def test_neither_the_errors_nor_the_log_of_sqlalchemy_show_a_header(engine, caplog):
    caplog.set_level(logging.INFO, "sqlalchemy.engine")
    commit(engine, "a", "b", headers={"token": "hunter2"})
    outbox.table.drop(engine)
    with pytest.raises(sa.exc.DBAPIError) as raised, Session(engine) as session, session.begin():
        outbox.put(session, "mails", "", headers={"token": "hunter2"})
    assert "options with headers" in caplog.text
    assert "hunter2" not in caplog.text + str(raised.value)
