"""The faults of one process that uses recipes.

Mostly while a request is in flight, tasks are cancelled, and the process crashes or is cut off from
all nodes. The tasks of a crowd are also cancelled at other times.
"""

import asyncio
from collections.abc import Callable
from random import Random

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.network import ClientChannel
from integration.simulator.recipes.backend import SimulatedLoop

TROUBLE_SHARE = 0.07  # of the requests
CUT_OFF_SHARE = 0.6  # of the holders with long work
CANCELLED_IN_CROWD_SHARE = 0.2  # of the rounds


class Machine:
    """The machine of one process, which a cut can hit alone."""

    def __init__(self, cluster: SimulatedNodes, number: int) -> None:
        self._cluster = cluster
        self._number = number

    def connect(self, client_name: str, endpoint: str) -> ClientChannel:
        return self._cluster.networks.clients.connect(client_name, endpoint, self._number)

    def cut_off(self, seconds: float) -> None:
        self._cluster.links.partition([self._number], self._cluster.nodes)
        self._cluster.simulation.after(seconds, self.reconnect, "client's cut ends")

    def reconnect(self) -> None:
        self._cluster.links.reconnect(self._number)


class ProcessFaults:
    """`crash` ends the process, and starts its successor."""

    def __init__(
        self,
        machine: Machine,
        loop: SimulatedLoop,
        rng: Random,
        ttl_s: int,
        crash: Callable[[], None],
    ) -> None:
        self._machine = machine
        self._loop = loop
        self._rng = rng
        self._ttl_s = ttl_s
        self._crash = crash
        self.is_calm = False
        self.cancellable: set[object] = set()  # only the requests of these tasks cause faults

    def calm(self) -> None:
        """Ends crashes and cuts. Tasks are still cancelled, but only soon after a request."""
        self.is_calm = True
        self._machine.reconnect()

    def on_long_work(self) -> None:
        if not self.is_calm and self._rng.random() < CUT_OFF_SHARE:
            self._machine.cut_off(self._ttl_s * self._rng.uniform(0.5, 1.5))

    def on_request(self) -> None:
        task = asyncio.current_task()
        if task in self.cancellable and self._rng.random() < TROUBLE_SHARE:
            delay_s = self._rng.choice((0.0, 0.005, 0.3)) * self._rng.random()
            self._loop.call_later(delay_s, self._harm, task)

    def on_round_in_crowd(self, task: asyncio.Task[None]) -> None:
        """Cancels some rounds at a random time, because a caller at the gate sends no request."""
        if self._rng.random() < CANCELLED_IN_CROWD_SHARE:
            self._loop.call_later(self._rng.random(), self._cancel_unless_calm, task)

    def _cancel_unless_calm(self, task: asyncio.Task[None]) -> None:
        if not self.is_calm:  # a cancellation would free a waiter that is stuck
            task.cancel()

    def _harm(self, task: asyncio.Task[None]) -> None:
        drawn = self._rng.random()
        if self.is_calm or drawn > 0.3:
            task.cancel()
        elif drawn > 0.1:
            self._machine.cut_off(self._rng.uniform(0.0, 2 * self._ttl_s))
        else:
            self._crash()
