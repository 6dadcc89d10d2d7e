"""Cancels a consumer's calls when `Queue.cancel(running=True)` marks their messages.

Only the mark cancels a call. A missing body does not, because a replaced run, and a run after
another worker's late success, have no body either, and must finish.

The watch of the marks is opened only once a call has run for a while, so a consumer of short calls
sends nothing. It has its own coroutine in the runner, so an outage never holds up the consumer.
"""

import math
from contextlib import suppress

from metastore.client.arguments import prefix_range
from metastore.client.errors import ClientClosed, MetastoreError
from metastore.client.leases.background import pause
from metastore.client.queues.claimed import ClaimedMessage
from metastore.client.results import KeyValue
from metastore.client.runs.calls import Call
from metastore.client.runs.dispatcher import LOG
from metastore.client.runs.runner import Runner, RunnerBackend
from metastore.transport.protocol.queue_keys import CANCELLED, stored_id

WATCHED_AFTER_S = 0.5  # the age of a call at which the watch is opened
REOPEN_S = 0.5  # the delay before a watch that has failed is opened again

# A stored message ID, and the lease of its claim. A mark is attached to that lease.
type _Claim = tuple[bytes, int]


class CancelWatch:
    """The marks of one queue, for one consumer. Only the runner's thread may use this object."""

    def __init__(self, backend: RunnerBackend, queue_prefix: bytes) -> None:
        self._backend = backend
        self._prefix = queue_prefix + CANCELLED
        self._calls: dict[_Claim, Call] = {}  # the oldest first
        # Message ID -> lease. Kept, because a mark can arrive before the reply to its claim.
        self._marks: dict[bytes, int] = {}
        self._is_idle = False  # whether the coroutine waits for a first call
        self._is_closed = False
        self._runner = Runner.join(backend.renewer)
        self._runner.start(self._run)

    def add(self, message: ClaimedMessage, call: Call) -> None:
        message_id = stored_id(message.id)
        self._calls[message_id, message.lease_id] = call
        if self._marks.get(message_id) == message.lease_id:
            call.cancel()
        if self._is_idle:
            self._is_idle = False
            self._runner.background.wake(self._run)

    def remove(self, message: ClaimedMessage, call: Call) -> None:
        claim = stored_id(message.id), message.lease_id
        if self._calls.get(claim) is call:  # an operator's release can cause a second call
            del self._calls[claim]

    def close(self) -> None:
        self._is_closed = True
        self._runner.background.wake(self._run)

    async def _run(self) -> None:
        with suppress(ClientClosed):
            while await self._wait_for_long_call():
                try:
                    await self._follow()
                except ClientClosed:
                    raise
                except MetastoreError as error:  # the consumer's own requests report an outage
                    LOG.debug("cannot watch for cancellations: error=%s", error)
                    await pause(self._backend.now() + REOPEN_S)
        self._runner.leave()

    async def _wait_for_long_call(self) -> bool:
        """Returns False once this object is closed."""
        while not self._is_closed:
            self._backend.renewer.check_open()
            started_at = next((call.started_at for call in self._calls.values()), math.inf)
            if started_at + WATCHED_AFTER_S <= self._backend.now():
                return True
            self._is_idle = not self._calls
            await pause(started_at + WATCHED_AFTER_S)
        return False

    async def _follow(self) -> None:
        """Reads the marks, and then follows their changes until this object is closed."""
        keys = prefix_range(self._prefix)
        found = await self._backend.range(*keys)
        self._marks.clear()
        for item in found.items:
            self._apply(item)
        async with self._backend.watch(*keys, found.revision + 1) as watch:
            watch.end_on_reconnect()
            while not self._is_closed:
                if (event := await watch.get()) is not None:
                    self._apply(event.item)

    def _apply(self, mark: KeyValue) -> None:
        message_id = mark.key.removeprefix(self._prefix)
        if not mark.version:  # deleted
            self._marks.pop(message_id, None)
            return
        self._marks[message_id] = mark.lease
        if (call := self._calls.get((message_id, mark.lease))) is not None:
            call.cancel()
