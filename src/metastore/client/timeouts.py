"""The timeout for code that runs in a task of the application."""

import asyncio
from types import TracebackType


class Timeout:
    """Works like `asyncio.timeout` of Python 3.11.3 and later.

    Debian 12 has 3.11.2, which raises CancelledError instead of TimeoutError in a task that was
    cancelled earlier. That includes a task that has handled the failure of a TaskGroup.
    """

    def __init__(self, timeout_s: float | None) -> None:
        self._timeout = asyncio.timeout(timeout_s)

    async def __aenter__(self) -> asyncio.Timeout:
        self._earlier_count = _cancellations_count()
        return await self._timeout.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._timeout.__aexit__(kind, error, trace)
        has_expired = kind is asyncio.CancelledError and self._timeout.expired()
        if has_expired and _cancellations_count() <= self._earlier_count:
            raise TimeoutError from error


def _cancellations_count() -> int:
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
