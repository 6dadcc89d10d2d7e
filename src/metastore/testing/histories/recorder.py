"""Records operations while they run, from any number of threads or inside a simulation.

The caller provides the clock. The recorder never waits.
"""

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from metastore.testing.histories.calls import Call, Result
from metastore.testing.histories.history import Entry, History, Operation, Outcome


@dataclass(frozen=True, slots=True)
class Token:
    """A running operation. Pass the token to `ok`, `failed` or `unknown` when the operation
    ends."""

    number: int
    client: str
    call: Call
    invoked: float
    is_linearizable: bool


class Recorder:
    """Records the operations of clients. Thread-safe.

    `now` returns the time in seconds. Recorders whose histories are merged must use the same clock.
    time.monotonic is the same clock for all processes of a machine. The times of a recorder always
    increase, even while simulated time stands still.

        token = recorder.begin("client 3", Put("x", "1"))
        try:
            revision = client.put("x", "1").revision
        except OutcomeUnknown:
            recorder.unknown(token)
        except MetastoreError:
            recorder.failed(token)
        else:
            recorder.ok(token, Result(revision=revision))
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._lock = threading.Lock()
        self._last = -math.inf
        self._count = 0
        self._under_way: dict[int, Token] = {}
        self._history = History()

    def begin(self, client: str, call: Call, *, is_linearizable: bool = True) -> Token:
        """Records the start of an operation. Call this before the request is sent. Returns the
        token of the operation."""
        with self._lock:
            self._count += 1
            token = Token(self._count, client, call, self._moment(), is_linearizable)
            self._under_way[token.number] = token
            return token

    def ok(self, token: Token, result: Result | None = None) -> None:
        """Records the result of an operation. Raises ValueError if the result does not belong to
        the call, or if the token has already ended."""
        self._end(token, Outcome.OK, result)

    def failed(self, token: Token) -> None:
        """Records that the operation was certainly not applied and never will be."""
        self._end(token, Outcome.FAILED, None)

    def unknown(self, token: Token) -> None:
        self._end(token, Outcome.UNKNOWN, None)

    def add(self, entry: Entry) -> None:
        """Adds a watch, a holding, an access or a lease, or an operation that was recorded
        elsewhere."""
        with self._lock:
            self._history.add(entry)

    def history(self, note: str = "") -> History:
        """Returns everything recorded until now. Running operations have the outcome UNKNOWN and no
        return time."""
        with self._lock:
            whole = History(note=note)
            whole.merge(self._history)
            whole.extend(_operation(token) for token in self._under_way.values())
            whole.operations.sort(key=lambda operation: operation.invoked)
            return whole

    def _end(self, token: Token, outcome: Outcome, result: Result | None) -> None:
        with self._lock:
            if token.number not in self._under_way:
                raise ValueError(f"it has ended before: {token}")
            operation = _operation(token, self._moment(), outcome, result)
            del self._under_way[token.number]
            self._history.add(operation)

    def _moment(self) -> float:
        """Returns a time that is later than all earlier ones, so that operations at the same
        simulated moment keep their order."""
        self._last = max(self._now(), math.nextafter(self._last, math.inf))
        return self._last


def _operation(
    token: Token,
    returned: float = math.inf,
    outcome: Outcome = Outcome.UNKNOWN,
    result: Result | None = None,
) -> Operation:
    return Operation(
        client=token.client,
        call=token.call,
        invoked=token.invoked,
        returned=returned,
        outcome=outcome,
        result=result,
        is_linearizable=token.is_linearizable,
    )
