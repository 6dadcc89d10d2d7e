"""The path of a wait: the gate, then the queue, until a deadline or a cancellation.

Locks, semaphores, elections, rate limits and `once` all wait in this way. Each passes its own
*attempt*, which joins the store's queue once (waiter.py), and decides what to do at the front.
A barrier has no gate, because all its parties must join.

See docs/internals/client.md for the steps of a wait, from the call to its end.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from metastore.client.errors import ClientClosed, LeaseLost, OutcomeUnknown, Unavailable
from metastore.client.leases.gate import Gate, Place, PlaceState
from metastore.client.recipes.waiter import Participant

REJOIN_S = 0.1  # delay before a waiter that has lost its position rejoins the queue

# Returns True if the caller has got what it waits for, and False at the deadline.
type Attempt = Callable[[], Awaitable[bool]]


class Wait:
    """One wait of the application.

    Args:
        participant: The queue, and how the caller joins it.
        deadline: On the client's clock.
        skips_gate: Returns whether a caller that the gate holds back must go on at once.

    Attributes:
        was_held_back: Whether the gate was full when the caller arrived.
        has_succeeded: Whether an attempt has returned True. KeyboardInterrupt can still strike
            `run` afterwards, and the caller must then give up what the attempt has obtained.
    """

    def __init__(
        self,
        participant: Participant,
        deadline: float,
        skips_gate: Callable[[], bool] = lambda: False,
    ) -> None:
        self.was_held_back = False
        self.has_succeeded = False
        self._participant = participant
        self._deadline = deadline
        self._skips_gate = skips_gate
        self._backend = participant.backend
        self._renewer = participant.backend.renewer
        self._earlier_joins_count = participant.joins_count
        self._gate = Gate()  # replaced by the gate that other callers already use, if there is one
        self._place = Place(self._backend.now())

    async def run(self, attempt: Attempt) -> bool:
        """Returns True if an attempt has succeeded, and False at the deadline.

        Raises the errors of the attempt, Unavailable if the client is closed or the callers ahead
        have met an outage, and CancelledError if the run around the wait is abandoned.
        """
        async with self._backend.cancel_scope():
            try:
                self._enter_gate()
                if not self.was_held_back or await self._wait_at_gate():
                    self.has_succeeded = await self._attempt_repeatedly(attempt)
            finally:
                self._place.has_left = True  # first, because Ctrl-C can prevent the next call
                self._leave_gate()
        return self.has_succeeded

    # The gate

    def _enter_gate(self) -> None:
        with self._renewer.lock:
            self._gate = self._renewer.gates.setdefault(self._participant.queue.prefix, self._gate)
            self._gate.enter(self._place)
            self.was_held_back = self._place.is_held_back

    async def _wait_at_gate(self) -> bool:
        """Returns whether the caller goes on to the store's queue."""
        place = self._place
        self._renewer.check_open()
        if self._skips_gate():
            return True
        with suppress(ClientClosed):
            await self._backend.wait_for_admission(place, self._deadline)
        if self._renewer.is_closing:
            raise Unavailable("the client was closed")
        if place.state is PlaceState.FAILED:
            raise Unavailable(place.failure)
        # At its deadline, a caller still tries if the callers ahead cannot fill a semaphore.
        with self._renewer.lock:
            return place.is_admitted or place in self._gate.first(self._participant.holders_max)

    def _leave_gate(self) -> None:
        gates, prefix = self._renewer.gates, self._participant.queue.prefix
        with self._renewer.lock:
            if self.has_succeeded:
                self._gate.narrow()
            elif self.was_held_back and self._has_joined:
                self._gate.widen()  # an earlier admission might have been in time
            self._gate.leave(self._place)
            if not self._gate.places and gates.get(prefix) is self._gate:
                del gates[prefix]

    # The queue

    @property
    def _has_joined(self) -> bool:
        return self._participant.joins_count > self._earlier_joins_count

    async def _attempt_repeatedly(self, attempt: Attempt) -> bool:
        while True:
            was_loading = self._renewer.environment.is_loading()
            try:
                return await attempt()
            except (LeaseLost, Unavailable, OutcomeUnknown) as error:
                if not self._may_rejoin(error, was_loading=was_loading):
                    self._fail_held_back(error)
                    raise
                if self._renewer.is_closing or self._backend.now() + REJOIN_S >= self._deadline:
                    raise
            await self._backend.sleep(REJOIN_S)

    def _may_rejoin(self, error: Exception, *, was_loading: bool) -> bool:
        """On a folder with one node, a waiter joins the queue again if a busy process or a silent
        node has cost it its position, because it has lost no work."""
        folder, environment = self._renewer.folder, self._renewer.environment
        if folder is None or not folder.has_one_node():
            return False
        if self._participant.given_lease is not None:
            return False  # only a shared lease is replaced after its loss
        if was_loading or environment.is_loading():
            return True  # the node replies as soon as it has loaded its data
        if not isinstance(error, LeaseLost) and environment.local_failure():
            return False  # the node cannot run, and the error names the cause
        # A caller that has not been waiting yet gets the error, like any other request.
        return self._has_joined or self.was_held_back

    def _fail_held_back(self, error: Exception) -> None:
        """Passes an outage on to the callers that have been held back for the client's timeout. In
        the store's queue, they would have failed by now, too. They must not find that out a few at
        a time, with one timeout for each group."""
        renewer = self._renewer
        if isinstance(error, LeaseLost) or renewer.is_closing:
            return
        if self._participant.lease().is_granted:
            return  # the lease has outlasted the failure, so waiters in the queue would, too
        failure = f"an earlier caller of this client has failed: {error}"
        with renewer.lock:
            self._gate.fail_held_back(failure, self._backend.now() - renewer.timeout_s)
