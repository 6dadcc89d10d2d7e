"""Keeps calls visible in the store after their job or their message has moved on.

A thread cannot be killed, and a coroutine can block its event loop, so a call can outlive its time
limit or its lease. Only its own process knows whether it still runs, so that process keeps a key
for it. The key has a TTL, so it also disappears if the process does.
"""

import math
from collections import deque
from collections.abc import Callable, Container
from contextlib import suppress
from weakref import WeakSet

from metastore.client import ops
from metastore.client.errors import MetastoreError
from metastore.client.leases.background import pause
from metastore.client.leases.lease_state import KEEP_ALIVES_PER_TTL
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.requests.admission import exempt
from metastore.client.runs.calls import Call

POLL_S = 1.0  # a call that ends before the first look is never reported, and costs no write
REPORT_TTL_S = 10

_REPORTS: WeakSet[HangReport] = WeakSet()


class HangReport:
    """One key for any number of calls. The renewer's thread writes it, because the report outlasts
    a stopped job or consumer, and `once` has no other thread.

    Args:
        key: The whole key.
        describe: Gets the calls that still run, and returns the value, or None if none is needed.
    """

    def __init__(
        self, renewer: LeaseRenewer, key: bytes, describe: Callable[[list[Call]], bytes | None]
    ) -> None:
        self._renewer = renewer
        self._key = key
        self._describe = describe
        self._added = deque[tuple[Call, float]]()
        self._forgets = False  # set by any thread, and cleared by the renewer's

    def add(self, call: Call, grace_s: float = 0) -> None:
        """Reports the call from the end of `grace_s` until it is done. Any thread can call this."""
        if not self._renewer.is_closing:
            self._added.append((call, self._renewer.now() + grace_s))
            _REPORTS.add(self)
            self._renewer.start(self._run)

    async def _run(self) -> None:
        renewer = self._renewer
        calls: dict[Call, float] = {}  # call -> the end of its grace period
        sent: bytes | None = None  # even a request that fails may have been applied
        renew_at = -math.inf
        while calls or self._added:
            await pause(renewer.now() + POLL_S)
            if renewer.is_closing:
                return
            if self._forgets:
                calls, self._forgets = {}, False
            with suppress(IndexError):
                while True:
                    calls.update([self._added.popleft()])
            calls = {call: at for call, at in calls.items() if call.has_begun and not call.is_done}
            now = renewer.now()
            overdue = [call for call, at in calls.items() if at <= now]
            value = self._describe(overdue) if overdue else None
            if value != sent or (value is not None and now >= renew_at):
                sent, renew_at = value, now
                with suppress(MetastoreError):
                    await self._write(value)
                    renew_at = now + REPORT_TTL_S / KEEP_ALIVES_PER_TTL

    async def _write(self, value: bytes | None) -> None:
        if value is None:
            await self._renewer.perform([ops.delete(self._key)])
        else:  # a full store is a likely reason for the hang, so it must accept the report
            await self._renewer.perform([exempt(ops.put(self._key, value, ttl_s=REPORT_TTL_S))])


def forget_hung_calls(renewers: Container[LeaseRenewer]) -> None:
    """Ends the reports of these clients' calls. A test must not see those of an earlier test."""
    for report in _REPORTS.copy():
        if report._renewer in renewers:
            report._added.clear()
            report._forgets = True
