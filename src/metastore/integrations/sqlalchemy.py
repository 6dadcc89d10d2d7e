"""Sends a message to a queue if, and only if, an SQL transaction commits.

`Outbox.put` inserts a row with a random token, and a relay moves the rows to the store in batches:

1. It creates an empty key `_outbox/<token>` for each row, unless that key exists.
2. It reads the rows again.
3. If no key has changed, one transaction enqueues the rows with empty keys, and fills those keys.
4. It deletes the rows, and only then the keys.

A relay that creates a key again after another one's step 4 finds no row in step 2. A relay that is
late for step 3 fails its comparison. So relays need no lock, and a database needs no identity: URLs
have aliases, and a copy would inherit a stored ID. The price is that a crash within step 4 leaves
keys behind, because no relay can tell them from those of rows in another database.

`put` knows no store. But if its engine has a relay in this process, the token begins with the mark
of that relay's store and namespace, so that another application's relay can leave the row alone.

The table's columns, the marks, and the names in the column `options` are stored data.
"""

import functools
import inspect
import itertools
import json as json_module
import math
import time
import uuid
from collections.abc import Callable, Container, Coroutine, Iterator, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from enum import Enum
from typing import TYPE_CHECKING, Any, overload

from metastore import Client, Leader, Leadership, aio, mod_revision, ops
from metastore.client.arguments import NOT_GIVEN, to_name, to_value
from metastore.client.coroutine_runner import run
from metastore.client.errors import InvalidRequest, MetastoreError, RequestRefused
from metastore.client.log import LOG
from metastore.client.recipes.leader import LEADERS
from metastore.client.runs.frameworks import call_in_other_workers, call_in_workers

try:
    import sqlalchemy as sa
    from sqlalchemy import orm
    from sqlalchemy.dialects import mysql
    from sqlalchemy.ext.compiler import compiles
except ModuleNotFoundError as error:
    raise ImportError(
        "this module requires SQLAlchemy 2: pip install 'SQLAlchemy[asyncio]'"
    ) from error

if TYPE_CHECKING:  # this import needs greenlet
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession

PREFIX = "_outbox/"
MARK_KEY, MARK_LENGTH = PREFIX + "#mark", 8  # a mark begins with "m", which is no hex digit
FOREIGN_S = 60.0  # how long a relay leaves a row to another store, which may have been replaced
# A relay waits for about a tenth of the time since it last sent a message, within these bounds.
WAIT_S_MIN, WAIT_S_MAX, WAIT_GROWTH = 0.01, 0.2, 1.1
REFUSAL_S = 2.0  # how long a relay serves other queues before it reports a refusal and tries again
BATCH_MAX = 64  # a message takes two of a transaction's 128 operations
BATCH_BYTES_MAX = 1 << 20
VALUE_BYTES_MAX = 1536 * 1024  # what a node accepts by default
QUEUE_LENGTH_MAX = 255
MYSQL = ("mysql", "mariadb")  # the names of its dialects


class Outbox:
    """A table of messages that wait for their transaction to commit.

    Args:
        metadata: The MetaData of your tables. It gets the outbox's table.
        name: The name of that table. Applications that share a database need different ones,
            unless they use the same store and namespace.

    Attributes:
        table: That table. Its column `created_s` is the Unix time of the `put`.
    """

    def __init__(self, metadata: sa.MetaData, *, name: str = "metastore_outbox") -> None:
        binary = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB, *MYSQL)  # not 64 KiB
        self.table = sa.Table(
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
        self._relays: dict[object, _Mover] = {}  # by leader; replaced, because threads read it
        self._marks: set[str] = set()  # of all its relays so far, because each test has a new store
        self._row_class = _map_row_class(self.table, self._marked)

    def put(
        self,
        # In quotes, so that `inspect.signature` works without AsyncSession.
        session: "orm.Session | orm.scoped_session[Any] | AsyncSession | sa.Connection",  # noqa: UP037
        queue: str,
        value: str | bytes | None = None,
        *,
        json: object = NOT_GIVEN,
        delay_s: float | timedelta | None = None,
        at: datetime | None = None,
        priority: int = 0,
        group: str | bytes | None = None,
        unique: str | bytes | None = None,
        unique_for_s: float | timedelta | None = None,
    ) -> None:
        """Adds a message to the session's transaction. See `Queue.put` for the other arguments.

        Do not await this call. With an AsyncConnection, use `await connection.run_sync(outbox.put,
        ...)`. `delay_s` counts from now, but `unique` is checked when the relay sends the message.

        Raises:
            InvalidRequest: An argument is invalid, the queue's name has more than 255 characters,
                or the message is larger than 1.5 MiB.
        """
        body = to_value(value, json)
        given: dict[str, Any] = {"delay_s": delay_s, "at": at, "priority": priority, "group": group}
        given |= {"unique": unique, "unique_for_s": unique_for_s}
        ops.enqueue(queue, body, **given)  # checks the arguments
        queue = to_name(queue, "queue").decode()  # drivers may store an enum by its name
        if len(queue) > QUEUE_LENGTH_MAX:
            raise InvalidRequest(f"queue can have {QUEUE_LENGTH_MAX} characters, not {len(queue)}")
        if len(body) > VALUE_BYTES_MAX:
            raise InvalidRequest(f"a message can have {VALUE_BYTES_MAX} bytes, not {len(body)}")
        options = json_module.dumps({k: v for k, v in given.items() if v}, default=_to_plain)
        row: dict[str, Any] = {"token": uuid.uuid4().hex, "created_s": time.time(), "queue": queue}
        row |= {"value": body, "options": options}
        if isinstance(session, sa.Connection):
            row["token"] = self._marked(row["token"], session)
            session.execute(self.table.insert(), row)
        elif hasattr(session, "add"):  # unlike `execute`, it has no `await` that could be forgotten
            if sa.inspect(self._row_class, raiseerr=False) is None:  # after `clear_mappers`
                self._row_class = _map_row_class(self.table, self._marked)
            session.add(self._row_class(**row))
        else:
            raise InvalidRequest(
                f"put needs a session or a Connection, not {type(session).__name__}; with an "
                "AsyncConnection, use `await connection.run_sync(outbox.put, ...)`"
            )

    def _marked(self, token: str, connection: sa.Connection) -> str:
        running = (mover for leader, mover in self._relays.items() if leader in LEADERS)
        marks = {mover.mark for mover in running if mover.mark and mover.serves(connection)}
        return marks.pop() + token[MARK_LENGTH:] if len(marks) == 1 else token

    @overload
    def relay(self, store: Client, engine: sa.Engine) -> Leader: ...

    @overload
    def relay(self, store: aio.Client, engine: AsyncEngine) -> aio.Leader: ...

    def relay(self, store: Any, engine: Any) -> Any:
        """Sends committed messages in the background, until the client is closed.

        The relay looks for them every 10 ms while they keep coming, and every 200 ms otherwise. Any
        number of processes can run one. Errors are logged, and repeated ones cause the finding
        `leader_failing`. The call returns immediately, and its result can stop the relay. In the
        master of gunicorn or uWSGI, it starts a relay in each worker instead, and gives the engine
        a new pool there.

        Raises:
            InvalidRequest: Only one of `store` and `engine` is made for asyncio.
        """
        mover = _Mover(self.table, store, engine)
        mover.own_marks = self._marks

        @functools.cache  # uWSGI can call it twice
        def start_in_worker() -> None:
            engine.dispose(close=False)
            self.relay(store, engine)

        # Processes that share a pooled connection read each other's replies.
        is_master = call_in_workers(start_in_worker)
        call_in_other_workers(start_in_worker)

        def work(leadership: Leadership) -> None:
            if is_master:
                return
            run(mover.read_mark())
            while not leadership.lost.wait(mover.wait_s):
                run(mover.flush(leadership.lost.is_set, REFUSAL_S))

        async def work_in_loop(leadership: aio.Leadership) -> None:
            await mover.read_mark()
            while not await leadership.lost.wait(mover.wait_s):
                await mover.flush(leadership.lost.is_set, REFUSAL_S)

        # Each relay is the only candidate of its election. A shared name would let one database
        # silence another, and a relay that hangs silence all others.
        name = f"outbox/{uuid.uuid4().hex[:12]}"
        function: Any = work if isinstance(store, Client) else work_in_loop
        function._log_name = "outbox relay"
        leader = store.lead_in_background(name, function)
        running = {one: its for one, its in self._relays.items() if one in LEADERS}
        self._relays = running | {leader: mover}
        return leader

    @overload
    def flush(self, store: Client, engine: sa.Engine | sa.Connection) -> None: ...

    @overload
    def flush(
        self, store: aio.Client, engine: AsyncEngine | AsyncConnection
    ) -> Coroutine[object, None, None]: ...

    def flush(self, store: Any, engine: Any) -> Any:
        """Sends the committed messages now, except those that another relay is working on.

        With the asyncio client, await the call.
        A test that never commits can pass its connection, whose uncommitted messages are sent too.
        The store then keeps a small key for each message, so that a rollback does not repeat it.

        Raises:
            InvalidRequest: The store cannot accept a message. Other queues have got theirs.
            RequestRefused: The same, but because of a token's permissions or a full store.
            OperationalError: The store is unavailable. It is safe to call `flush` again.
        """
        flushing = _Mover(self.table, store, engine).flush(lambda: False)
        return run(flushing) if isinstance(store, Client) else flushing


class _Row:
    """The base of each outbox's mapped class."""

    id: int
    token: str
    inserted_by: tuple[sa.Connection, sa.Table] | None = None


def _map_row_class(table: sa.Table, marked: Callable[[str, sa.Connection], str]) -> type:
    def mark(_: object, connection: sa.Connection, row: _Row) -> None:
        row.token = marked(row.token, connection)

    def note_insertion(_: object, connection: sa.Connection, row: _Row) -> None:
        if connection.dialect.name != "sqlite":  # it has only one writer
            row.inserted_by = connection, table

    row_class = type("OutboxRow", (_Row,), {})
    orm.registry().map_imperatively(row_class, table)
    sa.event.listen(row_class, "before_insert", mark)
    sa.event.listen(row_class, "after_insert", note_insertion)
    return row_class


@sa.event.listens_for(orm.Session, "after_flush")
def _move_behind_changes(session: orm.Session, _: object) -> None:
    """Inserts messages again if their flush has also changed rows, whose locks decide the order of
    two transactions. The ORM may have inserted the messages before it took these locks.

    Holding the messages back until now would be cheaper, but a flush that ends early would lose
    them."""
    inserted: dict[tuple[sa.Connection, sa.Table], list[_Row]] = {}
    for row in session.new:
        if isinstance(row, _Row) and row.inserted_by is not None:
            inserted.setdefault(row.inserted_by, []).append(row)
    if inserted and (session.dirty or session.deleted):  # `is_modified` misses SQL expressions
        for (connection, table), rows in inserted.items():
            names = [column.name for column in table.c if not column.primary_key]
            for batch in itertools.batched(rows, BATCH_MAX, strict=False):
                connection.execute(_Delete(table).where(table.c.id.in_(one.id for one in batch)))
                copies = [{name: getattr(one, name) for name in names} for one in batch]
                connection.execute(table.insert(), copies)


class _Mover:
    """Moves rows to the store. With the threaded client, its coroutines never suspend."""

    def __init__(self, table: sa.Table, store: Any, engine: Any) -> None:
        if isinstance(store, Client) != isinstance(engine, sa.Engine | sa.Connection):
            raise InvalidRequest(
                "an Engine needs the threaded client, and an AsyncEngine the asyncio client; open "
                "a second client of that kind"
            )
        self._is_connection = not hasattr(engine, "connect")
        self._table, self._store, self._engine = table, store, engine
        self._batch_size = BATCH_MAX
        self.wait_s = WAIT_S_MAX  # how long a relay waits before its next `flush`
        self.mark = ""  # only a relay has one, so `Outbox.flush` sends the rows of all stores
        self.own_marks: set[str] = set()
        self._logged: set[tuple[str, bool]] = set()

    def serves(self, connection: sa.Connection) -> bool:
        """Returns whether the connection certainly writes to the table that this relay reads."""
        options = connection.get_execution_options(), self._engine.get_execution_options()
        first, second = (one.get("schema_translate_map") for one in options)
        return connection.engine.pool is self._engine.engine.pool and first == second

    async def read_mark(self) -> None:
        """A copy or a backup of the store keeps its mark."""
        if (item := await _result(self._store.get(MARK_KEY))) is None:
            new = "m" + uuid.uuid4().hex[: MARK_LENGTH - 1]
            with suppress(RequestRefused):  # `flush` reports a full store, and names the row
                await _result(self._store.put(MARK_KEY, new, if_absent=True))
            item = await _result(self._store.get(MARK_KEY))
        if item is not None:
            self.own_marks.add(item.text)
        self.mark = item.text if item else ""

    def _is_ours(self, row: Any) -> bool:
        mark = row.token[:MARK_LENGTH]
        if not self.mark or not mark.startswith("m") or mark in self.own_marks:
            return True
        is_overdue = bool(time.time() - row.created_s >= FOREIGN_S)
        if (event := (mark, is_overdue)) not in self._logged:
            self._logged.add(event)
            log, verb = (LOG.error, "takes over") if is_overdue else (LOG.warning, "has found")
            text = "outbox relay %s messages for another store or namespace: table=%r queue=%r; %s"
            advice = "unless you have replaced the store, give each application's Outbox a name"
            log(text, verb, self._table.name, row.queue, advice)
        return is_overdue

    async def flush(self, must_stop: Callable[[], bool], refusal_s: float = math.inf) -> None:
        """Sends the waiting rows, and then raises the first refusal. After `refusal_s`, a refusal
        no longer waits for the backlog of other queues."""
        self.wait_s = min(self.wait_s * WAIT_GROWTH, WAIT_S_MAX)
        refusals: dict[str, MetastoreError] = {}
        deadline = time.monotonic() + refusal_s
        while await self._sweep(refusals, must_stop):
            if refusals and time.monotonic() >= deadline:
                break
        for refusal in refusals.values():
            raise refusal

    async def _sweep(self, refusals: dict[str, MetastoreError], stop: Callable[[], bool]) -> bool:
        """Sends the oldest rows of each queue, so that the backlog of one delays no other. Returns
        whether rows may be left."""
        # The IDs have no cursor, because a transaction that commits late adds rows with low ones.
        columns, has_more = self._table.c, False
        size = sa.func.length(columns.value).label("size")
        oldest = sa.select(columns.id, columns.token, columns.created_s, columns.queue, size)
        rest = oldest = oldest.order_by(columns.queue, columns.id)
        while not stop() and (heads := await self._execute(rest.limit(self._batch_size))):
            batch = list(itertools.takewhile(self._is_ours, _first_batch(heads, refusals)))
            if not batch:
                rest = oldest.where(columns.queue > heads[0].queue)
                continue
            try:
                has_won = await self._move({row.token: row.id for row in batch})
            except (InvalidRequest, RequestRefused) as error:  # halving finds the row, if any
                self._batch_size = max(1, len(batch) // 2)
                if len(batch) == 1:
                    refusals[batch[0].queue] = self._naming_row(error, batch[0])
                continue
            rest = oldest.where(columns.queue > batch[-1].queue)
            has_more |= has_won and (len(batch) < len(heads) or len(heads) == self._batch_size)
            self._batch_size = min(2 * self._batch_size, BATCH_MAX)
            self.wait_s = WAIT_S_MIN if has_won else WAIT_S_MAX  # one relay is faster than two
        return has_more

    def _naming_row(self, error: MetastoreError, row: Any) -> MetastoreError:
        error.args = (f"row {row.id} of {self._table.name} holds back {row.queue!r}: {error}",)
        return error

    async def _move(self, ids: dict[str, int]) -> bool:
        """Performs the module's four steps. Returns False if another relay was faster."""
        table, txn = self._table, self._store.txn
        creations = [ops.put(PREFIX + one, "", if_absent=True, prev_kv=True) for one in ids]
        created = await _result(txn([], creations))
        keys = dict(zip(ids, (result.previous for result in created.results), strict=True))
        in_batch = table.c.id.in_(ids.values()) & table.c.token.in_(ids)
        unsent, unchanged, steps = set(), [], []
        rows = await self._execute(table.select().where(in_batch).order_by(table.c.id))
        for row in rows:
            if (key := keys[row.token]) is None or not key.value:
                revision = created.revision if key is None else key.mod_revision
                unsent.add(row.token)
                unchanged.append(mod_revision(PREFIX + row.token) == revision)
                steps += [_to_operation(row), ops.put(PREFIX + row.token, "sent")]
        has_won = not steps or bool(await _result(txn(unchanged, steps)))
        done = [token for token in ids if has_won or token not in unsent]
        # Only rows that are known to be sent, so that even a wrong reply in step 2 loses nothing.
        if sent := [row.id for row in rows if row.token in done]:
            await self._execute(_Delete(table).where(table.c.id.in_(sent), table.c.token.in_(done)))
        if done and not self._is_connection:  # whose rollback would bring the rows back
            await _result(txn([], [ops.delete(PREFIX + token) for token in done]))
        return has_won

    async def _execute(self, statement: Any) -> Sequence[Any]:
        """Uses a transaction for each statement, so that none is open while the store is called."""
        if self._is_connection:
            return _rows_of(await _result(self._engine.execute(statement)))
        if isinstance(self._engine, sa.Engine):
            with self._engine.connect() as connection:
                return _execute_alone(connection, statement)
        async with self._engine.connect() as connection:
            rows: Sequence[Any] = await connection.run_sync(_execute_alone, statement)
            return rows


def _execute_alone(connection: sa.Connection, statement: Any) -> Sequence[Any]:
    """Commits one statement, whatever state the application's engine gives its connections."""
    if connection.dialect.name == "sqlite":  # a database in memory would end with its connection
        with connection.begin():
            return _rows_of(connection.execute(statement))
    # A relay that is suspended before its COMMIT would block the others with its locks.
    connection.execution_options(isolation_level="AUTOCOMMIT")
    try:
        with connection.begin():
            if connection.dialect.name in MYSQL:
                # AUTOCOMMIT keeps READ UNCOMMITTED, and a binary log can forbid READ COMMITTED.
                connection.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            return _rows_of(connection.execute(statement))
    except sa.exc.DBAPIError:
        connection.invalidate()  # after a failover, it may lead to a replica
        raise


class _Delete(sa.Delete):
    """Deletes rows by their IDs, and locks no others."""

    inherit_cache = True


@compiles(_Delete, *MYSQL)
def _delete_by_primary_key(statement: Any, compiler: Any, **options: Any) -> str:
    """MariaDB would scan a small table, and wait for the uncommitted rows of other transactions. It
    accepts a hint only in this form, which SQLAlchemy cannot express."""
    name = compiler.preparer.format_table(statement.table)
    condition = compiler.process(statement.whereclause, **options)
    return f"DELETE {name} FROM {name} FORCE INDEX (PRIMARY) WHERE {condition}"


def _first_batch(heads: Sequence[Any], refused: Container[str]) -> Iterator[Any]:
    """Yields the first rows that fit into one request, up to a queue that is held back."""
    total_bytes = 0
    for row in heads:
        if row.queue in refused or (total_bytes and total_bytes + row.size > BATCH_BYTES_MAX):
            return
        total_bytes += row.size
        yield row


def _to_plain(option: bytes | timedelta | datetime | Enum) -> object:
    if isinstance(option, Enum):
        return option.value
    if isinstance(option, bytes):
        return option.decode(errors="surrogateescape")
    return option.total_seconds() if isinstance(option, timedelta) else option.isoformat()


def _to_operation(row: Any) -> ops.Operation:
    try:
        options = json_module.loads(row.options)
        if "at" in options:
            options["at"] = datetime.fromisoformat(options["at"])
        if "delay_s" in options:  # not `at`, which would ignore the Clock of a test
            options["delay_s"] = max(0, options["delay_s"] - max(0, time.time() - row.created_s))
        return ops.enqueue(row.queue, row.value, **options)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"invalid options ({error}); correct or delete the row") from error


def _rows_of(result: sa.CursorResult[Any]) -> Sequence[Any]:
    return result.all() if result.returns_rows else ()


async def _result(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call
