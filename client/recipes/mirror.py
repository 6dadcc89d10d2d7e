"""Mirrors: a local copy of all keys with a prefix, which follows the cluster.

A mirror reads the keys once. A watch then delivers every change, also after a failure of the node.
If the changes were compacted before the mirror received them, it reads the keys again and compares.
"""

import math
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import AsyncExitStack, suppress
from typing import Any

from metastore.client.arguments import check_timeout, to_bytes
from metastore.client.calls.paging import scan_pages
from metastore.client.errors import ClientMisused, Compacted
from metastore.client.keys import prefix_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run, run_each
from metastore.client.recipes.steps import LockingClient, WatchSteps
from metastore.client.results import KeyValue, RangeResult
from metastore.client.watches.watch import Event
from metastore.client.watches.watch_state import CREDIT_FRAMES

SETTLE_S = 0.01  # until the next message of the node, if there is one
# The node can send at least this many changes in advance. If fewer have arrived, no more are
# waiting at the node.
IN_ADVANCE_MIN = CREDIT_FRAMES // 2
UPDATE_S_MAX = 1.0  # ends an update if the keys change faster than this process can follow


class AsyncMirror(ProcessBound, Mapping[bytes, KeyValue]):
    """The mirror of the asyncio client.

        async with client.mirror("config/") as config:
            print(config["config/port"].text)
            async for event in config.changes(): ...

    The dict changes only in `update` and during an iteration over `changes`.
    """

    def __init__(self, client: LockingClient, prefix: str | bytes) -> None:
        self._steps = client.lock_steps()
        self._range = prefix_range(prefix)
        self._items: dict[bytes, KeyValue] = {}
        self._is_read = False
        self._is_closed = False
        # A weak reference to the last iteration over `changes`. After a `break`, the reference ends
        # at once, but asyncio closes the generator only some turns later.
        self._iteration: Callable[[], Any] = lambda: None
        self._missed: deque[Event] = deque()  # not applied yet; usually found by comparing
        self._watch: WatchSteps | None = None
        self._stack = AsyncExitStack()

    def __getitem__(self, key: str | bytes) -> KeyValue:
        return self._copy[to_bytes(key, "key")]

    def get(self, key: str | bytes, default: Any = None) -> Any:
        """Returns the KeyValue of the key, or `default`."""
        return self._copy.get(to_bytes(key, "key"), default)

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._copy))

    def __len__(self) -> int:
        return len(self._copy)

    @property
    def _copy(self) -> Mapping[bytes, KeyValue]:
        if not self._is_read:  # an empty dict would look like a store without these keys
            raise ClientMisused("this mirror is not open; use `async with`, or `await update()`")
        return self._items

    async def update(self) -> None:
        """Applies the changes that have arrived. Does nothing while the program iterates over
        `changes`, because this iteration must return every change."""
        await self._opened()
        await self._steps.receive()
        if (iteration := self._iteration()) is not None and iteration.ag_frame is not None:
            return
        now = self._steps.now
        end_s = now() + UPDATE_S_MAX
        wait_s, count, revision = 0.0, 0, 0
        while True:
            is_late = now() >= end_s and not self._missed
            event = await self._next_event(now() + wait_s)
            if event is None:
                if count < IN_ADVANCE_MIN:
                    return
                wait_s, count = SETTLE_S, 0  # the node sends more, now that these were read
            elif is_late and event.item.mod_revision != revision:  # never inside a transaction
                self._missed.appendleft(event)
                return
            else:
                self._apply(event)
                wait_s, count, revision = 0.0, count + 1, event.item.mod_revision

    def changes(self, timeout_s: float | None = None) -> AsyncGenerator[Event, None]:
        """Yields each change after it was applied. Ends after `timeout_s` seconds without a change.
        None means no limit. Only one iteration can run at a time."""
        check_timeout(timeout_s)
        iteration = self._changes(math.inf if timeout_s is None else timeout_s)
        self._iteration = weakref.ref(iteration)
        return iteration

    async def _changes(self, limit_s: float) -> AsyncGenerator[Event, None]:
        await self._opened()
        while (event := await self._next_event(self._steps.now() + limit_s)) is not None:
            self._apply(event)
            yield event

    async def close(self) -> None:
        """Ends the watch. The copy stays as it is."""
        self._is_closed = True
        await self._stack.aclose()

    async def __aenter__(self) -> "AsyncMirror":
        await self._opened()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _opened(self) -> WatchSteps:
        while self._watch is None:
            with suppress(Compacted):  # during the scan, or before the watch began
                revision, items = await self._read()
                watch = self._steps.watch(*self._range, revision + 1)
                self._watch = await self._stack.enter_async_context(watch)
                if self._is_read:
                    self._missed.extend(_differences(self._items, items, revision))
                else:
                    self._items, self._is_read = items, True
        if self._is_closed:  # `close` may have run while there was no watch
            await self._stack.aclose()
        return self._watch

    def _apply(self, event: Event) -> None:
        if event.kind == "put":
            self._items[event.item.key] = event.item
        else:
            self._items.pop(event.item.key, None)

    async def _next_event(self, deadline: float) -> Event | None:
        while True:
            watch = await self._opened()
            if self._missed:
                return self._missed.popleft()
            try:
                return await watch.get(max(0.0, deadline - self._steps.now()))
            except Compacted:  # this mirror was too slow
                self._watch = None
                await self._stack.aclose()

    async def _read(self) -> tuple[int, dict[bytes, KeyValue]]:
        revision = 0

        async def read_page(*arguments: bytes, **options: Any) -> RangeResult:
            nonlocal revision
            page = await self._steps.range(*arguments, **options)
            revision = revision or page.revision
            return page

        pages = scan_pages(
            read_page, *self._range, revision=0, keys_only=False, level="linearizable"
        )
        items = {item.key: item async for page in pages for item in page}
        return revision, items


class Mirror(ProcessBound, Mapping[bytes, KeyValue]):
    """A dict of all keys with a prefix, which follows the cluster. Every access first applies the
    changes that have arrived. During an iteration over `changes`, the dict contains the changes up
    to the last returned one.

        with client.mirror("config/") as config:
            print(config["config/port"].text)
            for event in config.changes(timeout_s=60): ...

    A key can be text or bytes. Only one thread can use a mirror at a time, but any thread can close
    it, which ends an iteration over `changes`. The mirror can be some milliseconds behind the
    cluster, or longer while the cluster cannot be reached. For a copy, use `dict(mirror.items())`:
    between two accesses, a key can disappear.
    """

    def __init__(self, client: LockingClient, prefix: str | bytes) -> None:
        self._mirror = AsyncMirror(client, prefix)
        self.update()

    def __getitem__(self, key: str | bytes) -> KeyValue:
        self.update()
        return self._mirror[key]

    def get(self, key: str | bytes, default: Any = None) -> Any:
        """Returns the KeyValue of the key, or `default`."""
        self.update()
        return self._mirror.get(key, default)

    def __iter__(self) -> Iterator[bytes]:
        self.update()
        return iter(self._mirror)

    def __len__(self) -> int:
        self.update()
        return len(self._mirror)

    def items(self) -> ItemsView[bytes, KeyValue]:
        """Returns all keys as of one moment."""
        self.update()
        return dict(self._mirror).items()

    def values(self) -> ValuesView[KeyValue]:
        """Returns all values as of one moment."""
        self.update()
        return dict(self._mirror).values()

    def update(self) -> None:
        """Applies the changes that have arrived."""
        run(self._mirror.update())

    def changes(self, timeout_s: float | None = None) -> Iterator[Event]:
        """Yields each change after it was applied. Ends after `timeout_s` seconds without a change.
        None means no limit."""
        return run_each(self._mirror.changes(timeout_s))

    def close(self) -> None:
        """Ends the watch. The dict stays as it is."""
        run(self._mirror.close())

    def __enter__(self) -> "Mirror":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _differences(
    old: Mapping[bytes, KeyValue], new: Mapping[bytes, KeyValue], revision: int
) -> Iterator[Event]:
    """Yields one event for each key that has changed. The events between are lost."""
    for key, item in new.items():
        if old.get(key) != item:
            yield Event("put", item, old.get(key))
    for key in old.keys() - new.keys():
        yield Event("delete", KeyValue(key, b"", 0, revision, 0, 0), old[key])
