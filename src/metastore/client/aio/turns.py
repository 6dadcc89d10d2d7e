"""Limits how many numbered writes of an asyncio client are in flight.

Read with bridge.py. A session can have UNANSWERED_MAX writes without a reply, so later writes wait
for their turn. A program can therefore pass any number of writes to `asyncio.gather`.
"""

import asyncio
from collections import deque

from metastore.base import clock
from metastore.client.connections.pending_request import PendingRequest
from metastore.client.connections.sessions import UNANSWERED_MAX
from metastore.client.errors import Unavailable

BLOCKED_S = 0.1  # by which a timer is late if the program has blocked the event loop


class Turns:
    """The turns of the writes in one event loop, in the order of the calls."""

    def __init__(self) -> None:
        self._free_count = UNANSWERED_MAX
        self._waiting: deque[asyncio.Future[None]] = deque()  # also those that gave up
        self._served_count = 0  # writes that have ended without an error

    async def take(self, call: PendingRequest) -> None:
        """Waits until the call can be sent.

        If the cluster serves other writes during the wait, the time limit of the call begins with
        its turn. Raises Unavailable if the cluster serves no write for the length of the limit.
        """
        if self._free_count:
            self._free_count -= 1
            return
        limit_s = call.deadline - clock.now()
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        served_before = self._served_count
        try:
            # The writes before this one are sent when the program waits for the first time.
            await asyncio.sleep(0)
            await self._wait(turn, limit_s)
        except BaseException:
            if not turn.cancel():  # the turn came at the same moment
                self._pass_on()
            raise
        if self._served_count != served_before:
            call.deadline = clock.now() + limit_s

    async def _wait(self, turn: "asyncio.Future[None]", limit_s: float) -> None:
        served_count, may_wait_again = self._served_count, True
        while not turn.done():
            began_s = clock.now()
            # This wait does not cancel the turn, so the call keeps its place.
            await asyncio.wait((turn,), timeout=limit_s)
            if may_wait_again and clock.now() - began_s > limit_s + BLOCKED_S:
                # The program has blocked the loop, which has not seen the replies yet. On a busy
                # machine every timer is late, so this happens only once between two replies.
                may_wait_again = False
                continue
            if not turn.done() and self._served_count == served_count:
                raise Unavailable(
                    f"not sent, because {UNANSWERED_MAX} earlier writes of this client are in "
                    f"flight, and the cluster has served none of them for {limit_s:.3g} s"
                )
            served_count, may_wait_again = self._served_count, True

    def give_back(self, call: PendingRequest) -> None:
        """Ends the turn of the call, so that the next write can be sent."""
        self._served_count += call.is_done and call.error is None
        self._pass_on()

    def _pass_on(self) -> None:
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                return
        self._free_count += 1
