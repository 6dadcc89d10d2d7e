"""A relay moves each batch to the store exactly once, wherever it crashes or is overtaken."""

import functools
import itertools
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
import sqlalchemy as sa

from integration.frameworks.outbox.relays import commit, only, outbox, poll, received
from metastore import Client, OutcomeUnknown
from metastore.client.process.coroutine_runner import run
from metastore.integrations.sqlalchemy import pacing
from metastore.integrations.sqlalchemy.pacing import Pace
from metastore.integrations.sqlalchemy.sweep import Sweeper

POINTS = range(12)  # before and after each of the six calls that move one batch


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
