"""The base of all simulated clients of a load: a real driver that events run, and its requests.

The driver contains discovery, connections, routing, sessions and watches of the
real library. Raises Violation if a call ends too late (scenario G2), or with an error that no fault
explains.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from integration.simulator.clients.environment import ClientEnvironment, DriverRunner, Network
from integration.simulator.simulation import Simulation, Violation
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.connections.request import PendingRequest
from metastore.client.core.base_client import TIMEOUT_S, make_request
from metastore.client.errors import MetastoreError, OutcomeUnknown, RequestRefused, Unavailable
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.results import BatchResult, ErrorResult, decode_result
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Code, Reason
from metastore.transport.protocol.operations import Operation

OK, FAILED, UNKNOWN = "ok", "failed", "unknown"
LATE_S = 0.3  # seconds after its deadline by which a call must have ended


@dataclass(frozen=True, slots=True)
class CallResult:
    """The result of an operation. FAILED means that a write was certainly not applied, or that a
    read got no reply."""

    outcome: str
    result: BatchResult | None = None  # if OK
    error: MetastoreError | None = None


class Agent:
    """`name` must be unique in the simulation. `refusals` are the reasons for which the store may
    refuse the operations of `perform`."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        name: str,
        refusals: Collection[Reason] = (),
    ) -> None:
        self.simulation = simulation
        self.name = name
        self.rng = simulation.rng(f"load {name}")
        self.under_way = 0  # operations that have not ended
        self._network = network
        self._endpoints = list(endpoints)
        self._refusals = refusals
        self._starts = 0
        self._start_process()

    def _start_process(self) -> None:
        self._starts += 1
        endpoints = self._endpoints
        self.rng.shuffle(endpoints)
        environment = ClientEnvironment(
            self.simulation, self._network, f"{self.name}.{self._starts}"
        )
        self.driver = Driver(environment, Discovery(endpoints, False))
        self.turning = DriverRunner(self.simulation, self.driver)
        self.renewer = LeaseRenewer(self.driver, environment, TIMEOUT_S)
        environment.on_news = self.turning.turn

    def restart(self) -> None:
        """Continues as a new client with new connections, another session, and possibly other
        nodes."""
        self.close()
        self._start_process()

    def close(self) -> None:
        self.turning.watches.clear()
        self.driver.close()
        self.turning.turn()

    def perform(
        self,
        operation: Operation,
        then: Callable[[CallResult], None],
        *,
        timeout_s: float,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
        uses_session: bool = True,
    ) -> None:
        """Starts an operation. `then` is called from a later event, at the latest LATE_S seconds
        after the timeout."""
        deadline = self.driver.now() + timeout_s
        request = make_request([operation], deadline, level, use_sessions=uses_session)
        latest_s = self.simulation.now + timeout_s + LATE_S
        self.under_way += 1
        self.turning.perform(request, lambda ended: self._end(ended, latest_s, then))

    def _end(
        self, request: PendingRequest, latest_s: float, then: Callable[[CallResult], None]
    ) -> None:
        self.under_way -= 1
        late_s = self.simulation.now - latest_s
        if late_s > 0:
            text = f"{request.operations} ended {LATE_S + late_s:.3f} s after its deadline"
            raise Violation(f"{self.name}: {text}")
        answer = answer_of(request)
        if answer.outcome == FAILED and not self._is_explained(answer):
            text = f"no fault explains {answer.error or answer.result!r} for {request.operations}"
            raise Violation(f"{self.name}: {text}")
        then(answer)

    def _is_explained(self, failure: CallResult) -> bool:
        if isinstance(failure.result, ErrorResult):
            return Reason[failure.result.reason] in self._refusals
        error = failure.error
        if isinstance(error, RequestRefused) and error.code == Code.RESOURCE_EXHAUSTED:
            return Reason.NO_SPACE in self._refusals
        # Any outage can cause Unavailable. Its subclasses need a pinned client or a wrong replica.
        return type(error) is Unavailable


def answer_of(request: PendingRequest) -> CallResult:
    """Returns the result of a request with one operation."""
    if isinstance(request.error, OutcomeUnknown):
        return CallResult(UNKNOWN, error=request.error)
    if request.error is not None:
        return CallResult(FAILED, error=request.error)
    result = decode_result(request.operations[0], request.results[0])
    return CallResult(FAILED if isinstance(result, ErrorResult) else OK, result)
