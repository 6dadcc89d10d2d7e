"""Moves a batch of rows to the store, so that each becomes a message exactly once.

Each row has a random token, and a relay takes four steps:

1. It creates an empty key `_outbox/<token>` for each row, unless that key exists.
2. It reads the rows again.
3. If no key has changed, one transaction enqueues the rows with empty keys, and fills those keys.
   It also fills the key of an expired row, which it does not enqueue.
4. It deletes the rows, and only then the keys.

A relay that creates a key again after another one's step 4 finds no row in step 2. A relay that is
late for step 3 fails its comparison. So relays need no lock, and a database needs no identity: URLs
have aliases, and a copy would inherit a stored ID. The price is that a crash within step 4 leaves
keys behind, because no relay can tell them from those of rows in another database.
"""

from collections.abc import Collection, Mapping, Sequence

import sqlalchemy as sa

from metastore import TxnResult, mod_revision, ops
from metastore.client.comparisons import Comparison
from metastore.client.core.base_client import AWAITS_UPGRADE
from metastore.client.errors import InvalidRequest, MetastoreError, RequestRefused
from metastore.client.recipes.backend import Backend
from metastore.client.results import PutResult, decode_only
from metastore.client.runs.dispatcher import LOG
from metastore.integrations.sqlalchemy.connections import Database, DeleteById
from metastore.integrations.sqlalchemy.table import Row

PREFIX = "_outbox/"
BATCH_MAX = 64  # a message takes two of a transaction's 128 operations


class BatchRefused(Exception):
    """The store has refused a batch for a reason that may not apply to other rows."""

    def __init__(self, error: MetastoreError) -> None:
        self.error = error


class Mover:
    """Connects one table with one store. With the threaded client, its coroutines never suspend."""

    def __init__(self, table: sa.Table, database: Database, backend: Backend) -> None:
        self.table, self.database, self.backend = table, database, backend

    async def move(self, ids: Mapping[str, int]) -> bool:
        """Takes the four steps for the rows with these tokens and IDs. Returns False if another
        relay was faster.

        Raises:
            BatchRefused: A smaller batch, or another one, may succeed.
            RequestRefused: No row can be sent, for example because the store is full.
        """
        revisions = await self._create_keys(ids)
        rows = await self._read(ids)
        unsent = {row.token: row for row in rows if row.token in revisions}
        has_won = not unsent or await self._enqueue(unsent.values(), revisions)
        done = [token for token in ids if has_won or token not in unsent]
        # Only rows that are known to be sent, so that even a wrong reply in step 2 loses nothing.
        if sent := {row.token: ids[row.token] for row in rows if row.token in done}:
            await self.database.execute(DeleteById(self.table).where(self._is_among(sent)))
        if done and self.database.commits:  # otherwise, a rollback would bring the rows back
            await self.transact([ops.delete(PREFIX + token) for token in done])
        return has_won

    async def _create_keys(self, tokens: Collection[str]) -> dict[str, int]:
        """Returns the revisions of the keys that are empty, by their tokens."""
        creations = [ops.put(PREFIX + one, "", if_absent=True, prev_kv=True) for one in tokens]
        try:
            created = await self.transact(creations)
        except InvalidRequest as error:  # the node has a low `txn_operations_max`
            raise BatchRefused(error) from None
        except RequestRefused as error:  # this step names no queue, so all of them would fail
            error.args = (f"the store accepts no message of {self.table.name}: {error}",)
            raise
        revisions = {}
        for token, result in zip(tokens, created.results, strict=True):
            key = decode_only([result], PutResult).previous
            if key is None or not key.value:
                revisions[token] = created.revision if key is None else key.mod_revision
        return revisions

    async def _read(self, ids: Mapping[str, int]) -> list[Row]:
        columns = self.table.c
        query = sa.select(*columns[Row._fields]).where(self._is_among(ids)).order_by(columns.id)
        return [Row(*one) for one in await self.database.execute(query)]

    async def _enqueue(self, rows: Collection[Row], revisions: Mapping[str, int]) -> bool:
        unchanged = [mod_revision(PREFIX + row.token) == revisions[row.token] for row in rows]
        try:
            sends = [operation for row in rows if (operation := row.to_operation()) is not None]
            fillings = [ops.put(PREFIX + row.token, "sent") for row in rows]
            with AWAITS_UPGRADE.set(False):  # the other queues would wait, too
                has_won = bool(await self.transact([*sends, *fillings], unchanged))
        except (InvalidRequest, RequestRefused) as error:
            raise BatchRefused(error) from None
        if has_won and (expired_count := len(rows) - len(sends)):
            LOG.warning(
                "expired messages deleted: table=%r count=%d", self.table.name, expired_count
            )
        return has_won

    def _is_among(self, ids: Mapping[str, int]) -> sa.ColumnElement[bool]:
        return self.table.c.id.in_(ids.values()) & self.table.c.token.in_(ids)

    async def transact(
        self, steps: Sequence[ops.Operation], compares: Sequence[Comparison] = ()
    ) -> TxnResult:
        """Applies a transaction in the client's namespace."""
        operations = self.backend.namespace.whole_operations([ops.txn(compares, steps)])
        return decode_only(await self.backend.perform(operations), TxnResult)
