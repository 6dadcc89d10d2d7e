"""Counts the findings about jobs and queues for the metrics (metastore/activity/findings.py).

The survey is a coroutine that reads the node's own store. The loop runs a short slice of it in each
turn. A survey starts only after someone has read the status, so an idle node stays idle. The
summary contains no names, because the status needs no permission. While the metrics port is being
scraped, the survey also counts the messages of each queue (metastore/metrics/queue_gauges.py).

Any token can write the keys that the survey reads. The reader therefore limits the size of each key
and value, so that the work between two pauses is short whatever they contain.
"""

import math
from collections import Counter
from collections.abc import Callable, Coroutine, Generator, Sequence
from types import coroutine
from typing import get_args

from msgspec.structs import replace

from metastore.activity.participants import utc_time
from metastore.activity.problems import Rule
from metastore.activity.reader import Item, Page
from metastore.activity.search import Namespaces, find_namespaces
from metastore.activity.survey import survey
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.meter import BudgetExceeded, Meter
from metastore.engines.records import Sliced
from metastore.engines.store import Store
from metastore.metrics.queue_gauges import QueueGauges, read_gauges
from metastore.node.logs import Logger
from metastore.node.monitoring.status_board import StatusBoard
from metastore.transport.protocol import schema
from metastore.transport.protocol.detailed_status import ActivitySummary
from metastore.transport.protocol.operations import Flag, Range
from metastore.transport.protocol.results import RangeOk

SURVEY_S = 15  # minimum pause between two surveys (scans of all jobs, queues and locks)
# The pause grows with the loop turns that a survey took, to keep CPU use near 1 % of a core.
REST_S_PER_TURN, REST_S_MAX = 0.2, 240
SEARCH_S = 300  # minimum interval between namespace searches; a search reads up to 40,000 keys
VALID_S = 600  # survey results older than this are not reported
SLICE_KEYS = 500  # the key budget per turn of the loop; this many keys take a few milliseconds
STEP_KEYS = 10  # each read or processing step counts as this many keys towards SLICE_KEYS
SLICE_S = 0.01  # the time budget per turn of the loop, in case large values make reads slow
# The Meter's slice size for counting keys. Its unit is deleted keys: deleting 100 keys costs as
# much as counting about 3,000.
COUNT_SLICE_KEYS = 100
READ_KEYS = 16  # keys per read; few, because RocksDB loads values even for a keys-only read
READ_BYTES_MAX = 4 << 20  # the size limit per read; a larger read is retried one key at a time
VALUE_BYTES_MAX = 256 << 10  # longer values are truncated, and the survey is marked as partial
SURVEY_BYTES_MAX = 128 << 20  # the memory limit for all items that one survey reads
ITEM_BYTES = 200  # estimated memory per item, excluding its key and value


class ActivityMonitor:
    """The loop calls `continue_work` in each turn."""

    def __init__(
        self,
        store: Store,
        board: StatusBoard,
        log: Logger,
        *,
        clock: Callable[[], float],
        wall_ms: Callable[[], int],
        is_current: Callable[[], bool],
    ) -> None:
        """`is_current` returns whether the store has the recent changes of the cluster."""
        self._store, self._board, self._log = store, board, log
        self._clock, self._wall_ms = clock, wall_ms
        self._is_current = is_current
        self._work: Coroutine[None, None, None] | None = None
        self._namespaces = Namespaces(frozenset())
        self._summary = ActivitySummary()
        self._gauges: QueueGauges | None = None
        self._read_count = 0  # how many times the status had been read when the last survey ended
        self._surveyed_s = self._searched_s = -math.inf
        self._turns_count = 0  # turns of the loop used by the current or most recent survey

    def summary(self) -> ActivitySummary:
        """Returns the number of findings for each rule, and whether something was left out. Returns
        an empty summary if there is no current result."""
        return self._summary if self._is_valid() else ActivitySummary()

    def queue_gauges(self) -> QueueGauges | None:
        """Returns None if there is no current result."""
        return self._gauges if self._is_valid() else None

    def _is_valid(self) -> bool:
        return self._clock() - self._surveyed_s < VALID_S and self._is_current()

    def continue_work(self) -> bool:
        """Returns whether work is left for the next turn."""
        if self._work is None:
            if self._board.read_count == self._read_count or not self._is_due():
                return False
            self._work, self._turns_count = self._survey(), 0
        if self._store.is_applying:  # a large delete is in progress
            return False
        self._turns_count += 1
        try:
            self._work.send(None)
        except StopIteration:
            self._work = None
        return self._work is not None

    def _is_due(self) -> bool:
        rest_s = min(max(SURVEY_S, REST_S_PER_TURN * self._turns_count), REST_S_MAX)
        is_rested = self._clock() - self._surveyed_s >= rest_s
        return is_rested and not self._store.is_applying and self._is_current()

    async def _survey(self) -> None:
        clock, reader = self._clock, _SlicedReader(self._store, self._clock)
        try:
            if clock() - self._searched_s >= SEARCH_S:
                self._namespaces, self._searched_s = await find_namespaces(reader), clock()
            now = utc_time(self._wall_ms())
            is_scraped = clock() - self._board.scraped_s < VALID_S
            found = await survey(reader, self._namespaces, now, is_exact=is_scraped)
            shown = self._gauges or QueueGauges()
            gauges = await read_gauges(reader, found.queues, shown, now) if is_scraped else None
            subjects = {(one.rule, one.namespace, one.name) for one in found.findings}
            counts = Counter(rule for rule, _, _ in subjects)
            findings = {rule: counts[rule] for rule in get_args(Rule)}
            is_partial = bool(found.omissions) or reader.is_partial
            self._summary = ActivitySummary(findings=findings, is_partial=is_partial)
            self._gauges = gauges
        except StorageDamaged, StorageFailed:
            raise
        except Exception as error:  # malformed data written by a client must not stop the node
            self._log.warning("cannot read the jobs and queues", error=repr(error))
            self._summary = ActivitySummary(findings={}, is_partial=True)
            self._gauges = None
        self._surveyed_s, self._read_count = clock(), self._board.read_count


class _SlicedReader:
    """Implements Reader of activity/reader.py for one survey, and suspends its caller after each
    slice. `is_partial` is set when a value was truncated."""

    def __init__(self, store: Store, clock: Callable[[], float]) -> None:
        self._store, self._clock = store, clock
        self._keys_count = 0  # keys counted towards SLICE_KEYS in the current turn of the loop
        self._slice_end_s = clock() + SLICE_S
        self._bytes_left = SURVEY_BYTES_MAX
        self._count_meter = Meter(slice_keys=COUNT_SLICE_KEYS)
        self.is_partial = False

    async def read(self, ranges: Sequence[Range]) -> list[Page]:
        """Raises ValueError if the survey has read SURVEY_BYTES_MAX."""
        return [
            await (self._count(one) if one.flags & Flag.COUNT_ONLY else self._read_page(one))
            for one in ranges
        ]

    async def _count(self, whole: Range) -> Page:
        """Pauses only within a long count, so that the counts of a queue usually have the same
        revision."""
        self._keys_count += STEP_KEYS
        slices = self._store.count_keys(whole.key, whole.range_end, self._count_meter)
        return Page((), False, await _in_turns(slices))

    async def _read_page(self, whole: Range) -> Page:
        items: list[Item] = []
        start, step = whole.key, READ_KEYS
        wanted = whole.limit or 1  # a limit of 0 occurs only when a single key is read
        while True:
            await self.checkpoint()
            try:
                part = self._read_part(
                    replace(whole, key=start, limit=min(step, wanted - len(items))),
                    Meter(READ_BYTES_MAX, step + 1) if step > 1 else None,
                )
            except BudgetExceeded:
                step = 1
                continue
            self._keys_count += len(part.rows)
            items += map(self._limited, map(Item._make, part.rows))
            if not part.more or len(items) == wanted:
                return Page(items, part.more, len(items))
            start = part.rows[-1][0] + b"\0"

    def _read_part(self, part: Range, meter: Meter | None) -> RangeOk:
        (result,) = schema.decode_results([part], self._store.read([part], meter))
        if not isinstance(result, RangeOk):
            raise ValueError(f"a read was refused: {result}")
        return result

    def _limited(self, item: Item) -> Item:
        if len(item.value) > VALUE_BYTES_MAX:
            self.is_partial = True
            item = item._replace(value=item.value[:VALUE_BYTES_MAX])
        self._bytes_left -= len(item.key) + len(item.value) + ITEM_BYTES
        if self._bytes_left < 0:
            raise ValueError(f"their keys and values exceed {SURVEY_BYTES_MAX} bytes")
        return item

    async def checkpoint(self) -> None:
        self._keys_count += STEP_KEYS
        if self._keys_count >= SLICE_KEYS or self._clock() >= self._slice_end_s:
            await _next_turn()
            self._keys_count, self._slice_end_s = 0, self._clock() + SLICE_S


@coroutine
def _next_turn() -> Generator[None]:
    yield


@coroutine
def _in_turns(slices: Sliced[int]) -> Generator[None, None, int]:
    return (yield from slices)
