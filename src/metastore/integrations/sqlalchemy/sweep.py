"""One pass over the table, which sends the oldest rows of each queue.

A queue gets at most one batch per sweep, so that its backlog delays no other queue. A row that
cannot be sent holds back the later rows of its queue, and no others.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import sqlalchemy as sa

from metastore.client.errors import MetastoreError
from metastore.integrations.sqlalchemy.protocol import BATCH_MAX, BatchRefused, Mover

BATCH_BYTES_MAX = 1 << 20


class Head(NamedTuple):
    """A row without its content."""

    id: int
    token: str
    created_s: float
    queue: str
    size_bytes: int


@dataclass(slots=True)
class Sweep:
    """The result of one pass over the table."""

    has_sent: bool = False
    has_more: bool = False  # a queue that was served may have further rows
    was_overtaken: bool = False  # another relay has changed a batch, whose rows may be left


class Bisection:
    """Finds the rows that the store refuses, by halving each batch that contains one.

    Attributes:
        size: How many rows the next batch may have.
        refusals: By queue, the error of the row that holds it back.
    """

    def __init__(self, table_name: str) -> None:
        self._table_name = table_name
        self.size = BATCH_MAX
        self.refusals: dict[str, MetastoreError] = {}

    def on_accepted(self) -> None:
        self.size = min(2 * self.size, BATCH_MAX)

    def on_refused(self, batch: Sequence[Head], error: MetastoreError) -> None:
        self.size = max(1, len(batch) // 2)
        if len(batch) == 1:
            (row,) = batch
            error.args = (f"row {row.id} of {self._table_name} holds back {row.queue!r}: {error}",)
            self.refusals[row.queue] = error


class Sweeper:
    """Sweeps until its owner retries the refused rows, with a new Sweeper.

    Args:
        mover: Sends the batches.
        must_stop: Returns whether a sweep must end before its next batch.
        is_ours: Returns False for a row that must be left to another relay.
    """

    def __init__(
        self,
        mover: Mover,
        must_stop: Callable[[], bool] = lambda: False,
        is_ours: Callable[[Head], bool] = lambda _: True,
    ) -> None:
        self._mover, self._must_stop, self._is_ours = mover, must_stop, is_ours
        self._bisection = Bisection(mover.table.name)

    @property
    def refusal(self) -> MetastoreError | None:
        """The first refusal of any sweep."""
        return next(iter(self._bisection.refusals.values()), None)

    async def sweep(self) -> Sweep:
        """Raises RequestRefused if the store accepts no row at all."""
        seen, page = Sweep(), await self._page_after(None)
        while page and not self._must_stop():
            if batch := _first_batch(self._sendable(page), self._bisection.size):
                try:
                    has_won = await self._mover.move({row.token: row.id for row in batch})
                except BatchRefused as refused:
                    self._bisection.on_refused(batch, refused.error)
                    continue
                self._bisection.on_accepted()
                seen.has_sent |= has_won
                seen.has_more |= has_won and (batch[-1] != page[-1] or len(page) == BATCH_MAX)
                seen.was_overtaken |= not has_won
            page = await self._page_after((batch or page)[-1].queue)
        return seen

    async def _page_after(self, queue: str | None) -> list[Head]:
        """Returns the first rows of the following queues. The IDs have no cursor, because a
        transaction that commits late adds rows with low ones."""
        columns, database = self._mover.table.c, self._mover.database
        size = sa.func.length(columns.value) + sa.func.length(columns.options)
        query = sa.select(columns.id, columns.token, columns.created_s, columns.queue, size)
        if queue is not None:
            query = query.where(columns.queue > queue)
        rows = await database.execute(query.order_by(columns.queue, columns.id).limit(BATCH_MAX))
        if len(rows) == BATCH_MAX:
            database.note_backlog()
        return [Head(*one) for one in rows]

    def _sendable(self, page: Iterable[Head]) -> Iterator[Head]:
        held_back: set[str] = set()
        for row in page:
            if row.queue in held_back or row.queue in self._bisection.refusals:
                continue
            if self._is_ours(row):
                yield row
            else:
                held_back.add(row.queue)


def _first_batch(rows: Iterable[Head], count_max: int) -> list[Head]:
    """Returns the first rows that fit into one request."""
    batch: list[Head] = []
    total_bytes = 0
    for row in rows:
        total_bytes += row.size_bytes
        if len(batch) == count_max or (batch and total_bytes > BATCH_BYTES_MAX):
            break
        batch.append(row)
    return batch
