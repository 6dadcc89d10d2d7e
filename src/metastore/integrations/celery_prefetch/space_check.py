"""Pauses a prefetcher while the store is more than halfway from its quota to its ceiling.

The other half is left for the results of the tasks that workers have already taken.
node/services/quota.py has the rule.
"""

import math
from collections.abc import Sequence
from enum import Enum, auto

from metastore.client import ops
from metastore.client.errors import RequestRefused
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.claimed import ClaimedMessage
from metastore.client.queues.taking import Receiver
from metastore.client.requests.admission import admitted_as
from metastore.client.runs.dispatcher import LOG
from metastore.transport.protocol.operations import Flag

WARNING_INTERVAL_S = 30.0


class SpaceState(Enum):
    DISABLED = auto()  # the worker takes messages however full the store is
    TAKING = auto()
    PAUSED = auto()  # the store refused the last `probe`


class SpaceCheck:
    """Any thread can call `enable`. After that, only the prefetcher's thread changes the state."""

    def __init__(self) -> None:
        self._state = SpaceState.DISABLED
        self._next_warning_at = -math.inf

    @property
    def is_paused(self) -> bool:
        return self._state is SpaceState.PAUSED

    def enable(self) -> None:
        if self._state is SpaceState.DISABLED:
            self._state = SpaceState.TAKING

    def admits(self, taken: Sequence[ClaimedMessage], queue: Receiver) -> bool:
        """Returns whether the messages of a claim may run. The check follows the claim, because the
        store can fill up while a worker waits for messages."""
        if self._state is SpaceState.TAKING and taken[0].is_store_full:
            self.probe(queue)
        return not self.is_paused

    def probe(self, queue: Receiver) -> None:
        """Asks the leader whether a task may start, with a write in a branch that never runs."""
        probe = ops.txn([], [], [ops.put(queue.rules.prefix, "")])
        try:
            run(queue.backend.perform([admitted_as(Flag.TASK_START, probe)]))
        except RequestRefused as error:
            self._state = SpaceState.PAUSED
            if (now := queue.backend.now()) >= self._next_warning_at:
                self._next_warning_at = now + WARNING_INTERVAL_S
                LOG.warning("taking no tasks, waiting for space: error=%s", error)
        else:
            if self.is_paused:
                LOG.info("taking tasks again")
            self._state = SpaceState.TAKING
