"""The outbox's public class, which checks the arguments and starts the relays."""

import uuid
from collections.abc import Coroutine, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, overload

import sqlalchemy as sa
from sqlalchemy import orm

from metastore import Client, Leader, Leadership, aio
from metastore.client.arguments import NOT_GIVEN, to_value
from metastore.client.errors import InvalidRequest
from metastore.client.hooks.sending import Sending
from metastore.client.process.coroutine_runner import run
from metastore.client.recipes.leader import AsyncCampaign, ThreadedCampaign
from metastore.client.requests.enqueueing import WORKERS_CHOICE, MessageOptions
from metastore.client.runs.frameworks import call_in_workers
from metastore.client.runs.servers import keep_out_of_reloader
from metastore.integrations.sqlalchemy import pacing
from metastore.integrations.sqlalchemy.connections import Bind, Database
from metastore.integrations.sqlalchemy.marks import Marks, RelayMark
from metastore.integrations.sqlalchemy.protocol import Mover
from metastore.integrations.sqlalchemy.sweep import Sweeper
from metastore.integrations.sqlalchemy.table import Inserter, Row, declare_table

if TYPE_CHECKING:  # this import needs greenlet
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession

LOG_NAME = "outbox relay"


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
        self.table = declare_table(metadata, name)
        self._marks = Marks()
        self._inserter = Inserter(self.table, self._marks.stamp)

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
        group_limit: int | None = None,
        unique: str | bytes | None = None,
        unique_for_s: float | timedelta | None = None,
        replace: bool = False,
        headers: Mapping[str, str] | None = None,
        expires_s: float | timedelta | None = None,
        max_attempts: int | None = WORKERS_CHOICE,
    ) -> None:
        """Adds a message to the session's transaction. See `Queue.put` for the other arguments.

        Do not await this call. With an AsyncConnection, use `await connection.run_sync(outbox.put,
        ...)`. `delay_s` and `expires_s` count from now, but `unique` and `replace` take effect when
        the relay sends the message. The relay deletes an expired message without sending it.

        Raises:
            InvalidRequest: An argument is invalid, the queue's name has more than 255 characters,
                or the message is larger than 1.5 MiB.
        """
        options = MessageOptions(
            delay_s=delay_s,
            at=at,
            priority=priority,
            group=group,
            group_limit=group_limit,
            unique=unique,
            unique_for_s=unique_for_s,
            replace=replace,
            headers=headers,
            expires_s=expires_s,
            max_attempts=max_attempts,
        )
        body = to_value(value, json)
        with Sending(queue, options, is_deferred=True) as sending:
            self._inserter.insert(session, Row.of(queue, body, sending.options))

    @overload
    def relay(self, store: Client, engine: sa.Engine) -> Leader: ...

    @overload
    def relay(self, store: aio.Client, engine: AsyncEngine) -> aio.Leader: ...

    def relay(self, store: Client | aio.Client, engine: Bind) -> Leader | aio.Leader:
        """Sends committed messages in the background, until the client is closed.

        The relay looks for them every 10 ms while they keep coming, and every 200 ms otherwise. Any
        number of processes can run one. Errors are logged, and repeated ones cause the finding
        `leader_failing`. The call returns immediately, and its result can stop the relay. In the
        master of gunicorn or uWSGI, it starts a relay in each worker instead, and gives the engine
        a new pool there. In a worker, the result then stands for that worker's relay.

        Raises:
            InvalidRequest: Only one of `store` and `engine` is made for asyncio.
        """
        mover = self._mover(store, engine)
        mark, pace = RelayMark(mover, self._marks), pacing.Pace()

        def work(leadership: Leadership) -> None:
            run(mark.load())
            while not leadership.lost.wait(pace.wait_s):
                run(pace.poll(Sweeper(mover, leadership.lost.is_set, mark.is_ours)))

        async def work_in_loop(leadership: aio.Leadership) -> None:
            await mark.load()
            while not await leadership.lost.wait(pace.wait_s):
                await pace.poll(Sweeper(mover, leadership.lost.is_set, mark.is_ours))

        # Each relay is the only candidate of its election. A shared name would let one database
        # silence another, and a relay that hangs silence all others.
        name = f"outbox/{uuid.uuid4().hex[:12]}"
        leader: Leader | aio.Leader
        if isinstance(store, Client):
            campaign = ThreadedCampaign(store, name, work, log_name=LOG_NAME)
            if isinstance(engine, sa.Engine) and call_in_workers(
                lambda: self._start_in_worker(store, engine, threaded)
            ):
                campaign.stop()
            leader = threaded = Leader(campaign)
            keep_out_of_reloader(threaded)
        else:
            leader = aio.Leader(AsyncCampaign(store, name, work_in_loop, log_name=LOG_NAME))
        self._marks.add(leader, mark)
        return leader

    def _start_in_worker(self, store: Client, engine: sa.Engine, inherited: Leader) -> None:
        # Processes that share a pooled connection read each other's replies.
        engine.dispose(close=False)
        inherited._stand_for(self.relay(store, engine))

    @overload
    def flush(self, store: Client, engine: sa.Engine | sa.Connection) -> None: ...

    @overload
    def flush(
        self, store: aio.Client, engine: AsyncEngine | AsyncConnection
    ) -> Coroutine[object, None, None]: ...

    def flush(
        self, store: Client | aio.Client, engine: Bind
    ) -> Coroutine[object, None, None] | None:
        """Returns when the committed messages are in their queues.

        With the asyncio client, await the call.
        A test that never commits can pass its connection, whose uncommitted messages are sent too.
        The store then keeps a small key for each message, so that a rollback does not repeat it.

        Raises:
            InvalidRequest: The store cannot accept a message. Other queues have got theirs.
            RequestRefused: The same, but because of a token's permissions, or because some nodes
                are still too old for the message at the client's timeout. Or the store is full.
            OperationalError: The store is unavailable. It is safe to call `flush` again.
        """
        flushing = pacing.flush(self._mover(store, engine))
        return run(flushing) if isinstance(store, Client) else flushing

    def _mover(self, store: Client | aio.Client, engine: Bind) -> Mover:
        if isinstance(store, Client) != isinstance(engine, sa.Engine | sa.Connection):
            raise InvalidRequest(
                "an Engine needs the threaded client, and an AsyncEngine the asyncio client; open "
                "a second client of that kind"
            )
        return Mover(self.table, Database(engine), store._make_backend())
