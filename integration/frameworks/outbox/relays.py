"""The outbox that the tests share, and the steps of its relays."""

from typing import Any
from unittest import mock

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from metastore import Client
from metastore.client.process.coroutine_runner import run
from metastore.integrations.sqlalchemy import Outbox
from metastore.integrations.sqlalchemy.pacing import Pace
from metastore.integrations.sqlalchemy.sweep import Sweeper

outbox = Outbox(metadata := sa.MetaData())
MARIADB = pytest.param("mariadb", marks=pytest.mark.long)


def only(*kinds):
    return pytest.mark.parametrize("url", kinds, indirect=True, scope="module")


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


def count_calls(mover, name):
    return mock.patch.object(mover, name, side_effect=getattr(mover, name))


class Customer:
    __module__ = "shop"  # the ORM flushes it after the outbox


customers = sa.Table(
    "customers",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("plan", sa.String(9)),
)
sa.orm.registry().map_imperatively(Customer, customers)
