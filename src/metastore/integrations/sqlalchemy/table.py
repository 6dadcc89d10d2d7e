"""The outbox's table: its columns, the content of a row, and how a row is inserted.

The columns, and the names in the column `options`, are stored data.
"""

import json
import time
import uuid
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from msgspec.structs import asdict
from sqlalchemy import orm
from sqlalchemy.dialects import mysql

from metastore import ops
from metastore.client.arguments import to_name
from metastore.client.errors import InvalidRequest
from metastore.client.requests.enqueueing import (
    WORKERS_CHOICE,
    MessageOptions,
    to_enqueue,
    to_headers,
)
from metastore.integrations.sqlalchemy.connections import MYSQL

if TYPE_CHECKING:  # this import needs greenlet
    from sqlalchemy.ext.asyncio import AsyncSession

VALUE_BYTES_MAX = 1536 * 1024  # what a node accepts by default
QUEUE_LENGTH_MAX = 255

# Returns the token that a row gets if it is inserted through this connection.
type Stamp = Callable[[str, sa.Connection], str]


def declare_table(metadata: sa.MetaData, name: str) -> sa.Table:
    binary = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB, *MYSQL)  # not 64 KiB
    return sa.Table(
        name,
        metadata,
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer, "sqlite"), primary_key=True),
        sa.Column("token", sa.String(32), nullable=False),  # IDs repeat, for example in SQLite
        sa.Column("created_s", sa.Double, nullable=False),
        sa.Column("queue", sa.String(QUEUE_LENGTH_MAX), nullable=False),
        sa.Column("value", binary, nullable=False),
        sa.Column("options", sa.Text, nullable=False),
        sa.Index(f"ix_{name}_queue", "queue", "id"),
    )


class _Secret(str):
    """Keeps headers out of SQLAlchemy's errors and logs, which show the `repr` of parameters."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "<options with headers>"


class Row(NamedTuple):
    """All columns but the ID, which the database assigns."""

    token: str
    created_s: float
    queue: str
    value: bytes
    options: str  # JSON with those fields of MessageOptions that are not at their default

    @classmethod
    def of(cls, queue: str, value: bytes, options: MessageOptions) -> Row:
        """Raises InvalidRequest for a message that the store or the table would refuse."""
        to_enqueue(queue, value, options)  # checks the arguments
        queue = to_name(queue, "queue").decode()  # drivers may store an enum by its name
        if len(queue) > QUEUE_LENGTH_MAX:
            raise InvalidRequest(f"queue can have {QUEUE_LENGTH_MAX} characters, not {len(queue)}")
        if len(value) > VALUE_BYTES_MAX:
            raise InvalidRequest(f"a message can have {VALUE_BYTES_MAX} bytes, not {len(value)}")
        fields = asdict(options) | {"headers": to_headers(options.headers)}
        max_attempts = fields.pop("max_attempts")
        given = {name: option for name, option in fields.items() if option}
        if max_attempts is not WORKERS_CHOICE:  # also None, which means no limit
            given["max_attempts"] = max_attempts
        text = json.dumps(given, default=_to_plain)
        text = _Secret(text) if options.headers else text
        return cls(uuid.uuid4().hex, time.time(), queue, value, text)

    def to_operation(self) -> ops.Operation | None:
        """Returns None if the message has expired. Raises InvalidRequest if the row was edited, or
        written by a later release."""
        try:
            options, now_s = json.loads(self.options), max(time.time(), self.created_s)
            due_s = self.created_s + options.get("delay_s", 0)
            if "at" in options:
                options["at"] = datetime.fromisoformat(options["at"])
                due_s = max(due_s, options["at"].timestamp())
            if "delay_s" in options:  # not `at`, which would ignore the Clock of a test
                options["delay_s"] = max(0, due_s - now_s)
            if "expires_s" in options:
                options["expires_s"] -= max(0, now_s - due_s)
                if options["expires_s"] <= 0:
                    return None
            return to_enqueue(self.queue, self.value, MessageOptions(**options))
        except (AttributeError, TypeError, ValueError) as error:
            advice = "upgrade this relay, or correct or delete the row"
            raise InvalidRequest(f"invalid options ({error}); {advice}") from error


def _to_plain(option: bytes | timedelta | datetime | Enum) -> object:
    if isinstance(option, Enum):
        return option.value
    if isinstance(option, bytes):
        return option.decode(errors="surrogateescape")
    return option.total_seconds() if isinstance(option, timedelta) else option.isoformat()


class Inserter:
    """Adds rows to the transactions of an application."""

    def __init__(self, table: sa.Table, stamp: Stamp) -> None:
        self._table, self._stamp = table, stamp
        self._mapped_class = self._map_class()

    def insert(
        self,
        session: orm.Session | orm.scoped_session[Any] | AsyncSession | sa.Connection,
        row: Row,
    ) -> None:
        if isinstance(session, sa.Connection):
            stamped = row._replace(token=self._stamp(row.token, session))
            session.execute(self._table.insert(), stamped._asdict())
        elif hasattr(session, "add"):  # unlike `execute`, it has no `await` that could be forgotten
            if sa.inspect(self._mapped_class, raiseerr=False) is None:  # after `clear_mappers`
                self._mapped_class = self._map_class()
            session.add(self._mapped_class(row._asdict()))
        else:
            raise InvalidRequest(
                f"put needs a session or a Connection, not {type(session).__name__}; with an "
                "AsyncConnection, use `await connection.run_sync(outbox.put, ...)`"
            )

    def _map_class(self) -> type[_MappedRow]:
        class OutboxRow(_MappedRow):
            pass

        def stamp(_: object, connection: sa.Connection, row: _MappedRow) -> None:
            row.token = self._stamp(row.token, connection)

        def note_insertion(_: object, connection: sa.Connection, row: _MappedRow) -> None:
            row.inserted_by = connection, self._table

        orm.registry().map_imperatively(OutboxRow, self._table)
        sa.event.listen(OutboxRow, "before_insert", stamp)
        sa.event.listen(OutboxRow, "after_insert", note_insertion)
        return OutboxRow


class _MappedRow:
    """The base of each outbox's mapped class, which has an attribute for each column."""

    id: int
    token: str
    inserted_by: tuple[sa.Connection, sa.Table] | None = None

    def __init__(self, columns: Mapping[str, object]) -> None:
        for name, value in columns.items():
            setattr(self, name, value)


@sa.event.listens_for(orm.Session, "after_flush")
def _move_behind_changes(session: orm.Session, _: object) -> None:
    """Inserts messages again if their flush has also changed rows, whose locks decide the order of
    two transactions. The ORM may have inserted the messages before it took these locks.

    Holding the messages back until now would be cheaper, but a flush that ends early would lose
    them."""
    inserted: dict[tuple[sa.Connection, sa.Table], list[_MappedRow]] = {}
    for row in session.new:
        if isinstance(row, _MappedRow) and row.inserted_by is not None:
            inserted.setdefault(row.inserted_by, []).append(row)
    if inserted and (session.dirty or session.deleted):  # `is_modified` misses SQL expressions
        for (connection, table), rows in inserted.items():
            if _can_be_overtaken(connection):
                # One at a time, because MariaDB may lock the whole table for a list of IDs.
                deletion = table.delete().where(table.c.id == sa.bindparam("row_id"))
                connection.execute(deletion, [{"row_id": one.id} for one in rows])
                copies = [{name: getattr(one, name) for name in Row._fields} for one in rows]
                connection.execute(table.insert(), copies)


def _can_be_overtaken(connection: sa.Connection) -> bool:
    """Returns whether a transaction can still change a row after a concurrent one has done so."""
    if connection.dialect.name == "postgresql":
        # SERIALIZABLE aborts it instead, and there a DELETE would abort unrelated ones, too.
        return connection.get_isolation_level() != "SERIALIZABLE"
    return connection.dialect.name != "sqlite"  # it has only one writer
