"""Executes a relay's statements on the application's engine, whatever state its connections have.

This is the only module that distinguishes blocking engines from those for asyncio.
"""

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

import sqlalchemy as sa
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.compiler import SQLCompiler

from metastore.base import clock

if TYPE_CHECKING:  # this import needs greenlet
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

MYSQL = ("mysql", "mariadb")  # the names of its dialects
REPLAN_S = 1.0  # during a backlog, a connection to PostgreSQL keeps its query plans for this long
_REPLANNED_AT = "metastore_replanned_at"  # a key of `Connection.info`

type Bind = sa.Engine | sa.Connection | AsyncEngine | AsyncConnection
type Rows = Sequence[Sequence[Any]]


class Database:
    """An engine, or the connection of a test. With a blocking one, `execute` never suspends.

    Attributes:
        commits: False for a connection, whose transaction belongs to the caller.
    """

    def __init__(self, bind: Bind) -> None:
        self._bind = bind
        self.commits = hasattr(bind, "connect")
        self._backlog_at = -math.inf

    def note_backlog(self) -> None:
        """Records that the table may have grown far beyond its usual size."""
        self._backlog_at = clock.now()

    def is_reached_by(self, connection: sa.Connection) -> bool:
        """Returns whether the connection certainly writes to the tables that `execute` reads."""
        own = self._bind.engine
        options = connection.get_execution_options(), own.get_execution_options()
        first, second = (one.get("schema_translate_map") for one in options)
        return connection.engine.pool is own.pool and first == second

    async def execute(self, statement: sa.Executable) -> Rows:
        """Uses a transaction for each statement, so that none is open while the store is called."""
        bind = self._bind
        if isinstance(bind, sa.Connection):
            return _execute(bind, statement)
        if isinstance(bind, sa.Engine):
            with bind.connect() as connection:
                return self._execute_alone(connection, statement)
        if not self.commits:
            return await cast("AsyncConnection", bind).run_sync(_execute, statement)
        async with cast("AsyncEngine", bind).connect() as async_connection:
            return await async_connection.run_sync(self._execute_alone, statement)

    def _execute_alone(self, connection: sa.Connection, statement: sa.Executable) -> Rows:
        dialect = connection.dialect.name
        if dialect == "sqlite":  # never invalidated, which would end a database in memory
            with connection.begin():
                return _execute(connection, statement)
        # A relay that is suspended before its COMMIT would block the others with its locks.
        connection.execution_options(isolation_level="AUTOCOMMIT")
        try:
            with connection.begin():
                if dialect in MYSQL:
                    # AUTOCOMMIT keeps READ UNCOMMITTED, and a binary log can forbid READ COMMITTED.
                    connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                elif dialect == "postgresql":
                    self._maybe_replan(connection)
                return _execute(connection, statement)
        except sa.exc.DBAPIError:
            connection.invalidate()  # after a failover, it may lead to a replica
            raise

    def _maybe_replan(self, connection: sa.Connection) -> None:
        """psycopg and asyncpg prepare statements, and PostgreSQL keeps their plans until it next
        analyzes the table. A plan for the usual, empty table reads all rows of a backlog."""
        if self._backlog_at > connection.info.get(_REPLANNED_AT, -math.inf) + REPLAN_S:
            connection.exec_driver_sql("DISCARD PLANS")
            connection.info[_REPLANNED_AT] = self._backlog_at


def _execute(connection: sa.Connection, statement: sa.Executable) -> Rows:
    result = connection.execute(statement)
    return result.all() if result.returns_rows else ()


class DeleteById(sa.Delete):
    """Deletes rows by their IDs and tokens, and locks no others."""

    inherit_cache = True


@compiles(DeleteById, *MYSQL)
def _delete_by_primary_key(statement: DeleteById, compiler: SQLCompiler, **options: Any) -> str:
    """MariaDB would scan a small table, and wait for the uncommitted rows of other transactions. It
    accepts a hint only in this form, which SQLAlchemy cannot express."""
    name = compiler.preparer.format_table(cast("sa.Table", statement.table))
    condition = compiler.process(cast("sa.ColumnElement[bool]", statement.whereclause), **options)
    return f"DELETE {name} FROM {name} FORCE INDEX (PRIMARY) WHERE {condition}"
