"""Serves reads from the store, and limits the size of a reply and the reading time per turn.

read_requests.py uses this module on the loop thread. While the loop reads, it sends no
heartbeats. Without the limits, fifty clients that read all data at once would make the leader lose
its leadership, and then its successor (etcd#12342).
"""

from collections.abc import Callable
from typing import Final

from metastore.engines.contract import Store
from metastore.engines.reading.response_budget import (
    AnswerTooLarge,
    Kept,
    ReadUnfinished,
    ResponseBudget,
)
from metastore.node.requests.pending_proposals import Request
from metastore.node.requests.replies import Replies
from metastore.transport.limits import (
    ANSWER_FRAME_BYTES_MAX,
    ANSWER_KEYS_MAX,
    LARGE_ANSWER_BYTES,
    UNSENT_BYTES_MAX,
)
from metastore.transport.protocol.framing import ErrorCode

# After this time, the remaining reads wait for the next turn. The limit is a tenth of a heartbeat
# interval, and small reads rarely reach it.
READING_S_PER_TURN: Final = 0.01
ENVELOPE_BYTES: Final = 256  # the maximum size of a reply without its records
TOO_LARGE: Final = (
    f"the answer would have more than {ANSWER_FRAME_BYTES_MAX} bytes or {ANSWER_KEYS_MAX} keys; "
    "read with a limit, or scan"
)
TOO_MANY: Final = (
    f"large answers of more than {UNSENT_BYTES_MAX} bytes wait for their clients; slow down, "
    "or read with a limit"
)


class StoreReader:
    """Serves reads from the store.

    `reading_s` is the time in seconds that this turn has spent on reads. The caller must not call
    `serve` while `is_turn_over` is True, and must call `end_turn` after each turn that has read."""

    def __init__(
        self,
        store: Store,
        replies: Replies,
        unsent_bytes: Callable[[], int],
        clock: Callable[[], float],
        is_held: Callable[[], bool],
    ) -> None:
        """`unsent_bytes` returns the size of the large replies that clients have not read yet.
        `clock` returns seconds. While `is_held` returns True, the caller must serve no read."""
        self.is_held = is_held
        self._store = store
        self._replies = replies
        self._unsent_bytes = unsent_bytes
        self._clock = clock
        self.reading_s = 0.0

    @property
    def last_applied(self) -> int:
        return self._store.last_applied

    @property
    def is_turn_over(self) -> bool:
        return self.reading_s >= READING_S_PER_TURN

    @property
    def is_busy(self) -> bool:
        """Whether all reads must wait, because the store is in the middle of a delete."""
        return self._store.is_busy

    def end_turn(self) -> None:
        self.reading_s = 0.0

    def serve(self, request: Request, kept: Kept) -> bool:
        """Replies with the result, or refuses the read if its result is too large. Returns False if
        the caller must pass the request again, with the same `kept`, because the read has to count
        or visit more keys."""
        began_s = self._clock()
        is_full = self._unsent_bytes() >= UNSENT_BYTES_MAX
        bytes_max = LARGE_ANSWER_BYTES if is_full else ANSWER_FRAME_BYTES_MAX
        budget = ResponseBudget(bytes_max - ENVELOPE_BYTES, ANSWER_KEYS_MAX, kept)
        is_done = True
        try:
            reply = self._store.read(request.data, budget)
        except ReadUnfinished:
            is_done = False
        except AnswerTooLarge:
            if is_full:
                self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, TOO_MANY)
            else:
                self._replies.refuse([request.waiter], ErrorCode.TOO_LARGE, TOO_LARGE)
        else:
            self._replies.answer([request.waiter], [reply], self._store.last_applied)
        self.reading_s += self._clock() - began_s
        return is_done
