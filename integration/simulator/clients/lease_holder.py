"""A simulated client with leases: grants leases, attaches keys, renews the leases and ends them.

Uses agent.py. The state of a lease is the library's own, and its renewer renews it. After
`stop`, the client renews no leases. The client has finished when the keys of its leases are gone.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial

from integration.simulator.clients.agent import FAILED, OK, Agent, CallResult
from integration.simulator.clients.environment import Network
from integration.simulator.simulation import Simulation, Violation
from metastore.client import ops
from metastore.client.arguments import prefix_range
from metastore.client.leases.lease_state import LeaseState
from metastore.client.results import LeaseGrant, RangeResult, plain_words
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation

PREFIX = b"lease/"
TIMEOUT_S = 2.0
STEP_S = 0.4  # average seconds between two steps

type Step = Callable[[], None]
type Then = Callable[[CallResult], None]


class LeaseHolder(Agent):
    """`trusts_clocks` means that all clocks are correct and never jump. Then a lease that the
    client considers valid must exist."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        name: str,
        *,
        counts: Counter[str],
        ttls_s: range,
        trusts_clocks: bool,
        refusals: Collection[Reason],
    ) -> None:
        # A lease can expire before its put or its revocation arrives.
        super().__init__(simulation, network, endpoints, name, {*refusals, Reason.LEASE_NOT_FOUND})
        self.has_finished = True  # True if no key of its leases can exist
        self._counts = counts
        self._ttls_s = ttls_s
        self._trusts_clocks = trusts_clocks
        self._is_stopping = False
        self._lease: LeaseState | None = None
        self._leases_count = 0
        self._key = b""
        self._is_key_stored = False  # True after a successful put with the current lease
        self._looks_left = 0

    @property
    def prefix(self) -> bytes:
        return PREFIX + self.name.encode() + b"/"

    def start(self) -> None:
        self._schedule(self._grant)

    def stop(self) -> None:
        self._is_stopping = True
        if self._lease is not None:
            self._lease.is_renewed = False

    def _schedule(self, step: Step) -> None:
        self.simulation.after(STEP_S * self.rng.random() * 2, step, "lease holder's next step")

    def _ask(self, operation: Operation, then: Then) -> None:
        def end(answer: CallResult) -> None:
            self._counts[answer.outcome] += 1
            then(answer)

        self.perform(operation, end, timeout_s=TIMEOUT_S)

    # From one lease to the next

    def _grant(self) -> None:
        if self._is_stopping:
            self._wait_for_the_end()
            return
        self.has_finished = False
        requested_at = self.driver.now()
        operation = ops.lease_grant(self.rng.choice(self._ttls_s))
        self._ask(operation, partial(self._on_granted, requested_at))

    def _on_granted(self, requested_at: float, answer: CallResult) -> None:
        if not isinstance(answer.result, LeaseGrant):
            self._schedule(self._grant)
            return
        granted = answer.result
        self._leases_count += 1
        self._key = self.prefix + b"%d" % self._leases_count
        self._is_key_stored = False
        self._looks_left = self.rng.randint(1, 3 * self._ttls_s[-1])
        self._lease = lease = LeaseState(granted.lease, granted.ttl_s, self.driver.now)
        lease.confirm(granted.ttl_s, requested_at, granted.revision)
        if self.rng.random() < 0.7:
            lease.is_renewed = True
            self.renewer.keep(lease)
        self._ask(ops.put(self._key, b"held", lease=lease), self._on_put)

    def _on_put(self, answer: CallResult) -> None:
        self._is_key_stored = answer.outcome == OK
        self._schedule(self._look)

    def _look(self) -> None:
        lease = self._lease
        if lease is None or self._is_stopping or self._looks_left == 0:
            self._let_go()
            return
        self._looks_left -= 1
        must_exist = self._is_key_stored and self._trusts_clocks and not lease.lost_reason
        self._ask(ops.get(self._key), partial(self._on_look, must_exist))

    def _on_look(self, must_exist: bool, answer: CallResult) -> None:
        lease = self._lease
        if isinstance(answer.result, RangeResult) and lease is not None:
            exists = bool(answer.result.items)
            if must_exist and not lease.lost_reason and not exists:
                raise Violation(f"{self.name}: {self._key!r} is gone while its lease is alive")
            if exists and answer.result.items[0].lease != lease.id:
                raise Violation(f"{self.name}: {answer.result.items[0]} has another lease")
        self._schedule(self._look)

    def _let_go(self) -> None:
        lease, self._lease = self._lease, None
        if lease is None:
            self._schedule(self._grant)
            return
        lease.is_renewed = False
        if self.rng.random() < 0.5:
            self._schedule(self._grant)  # the lease expires
            return
        self._ask(ops.lease_revoke(lease), self._on_revoked)

    def _on_revoked(self, answer: CallResult) -> None:
        message = getattr(answer.result, "message", "")
        if answer.outcome == OK or (
            answer.outcome == FAILED and message == plain_words(Reason.LEASE_NOT_FOUND.failure)
        ):
            self._ask(ops.get(self._key), self._on_look_after_revoke)
        else:
            self._schedule(self._grant)

    def _on_look_after_revoke(self, answer: CallResult) -> None:
        if isinstance(answer.result, RangeResult) and answer.result.items:
            raise Violation(f"{self.name}: {answer.result.items[0]} outlived its lease's end")
        self._schedule(self._grant)

    # The end

    def _wait_for_the_end(self) -> None:
        start, end = prefix_range(self.prefix)
        self._ask(ops.range(start, end, limit=1), self._on_remaining_keys)

    def _on_remaining_keys(self, answer: CallResult) -> None:
        self.has_finished = isinstance(answer.result, RangeResult) and not answer.result.items
        if not self.has_finished:
            self._schedule(self._wait_for_the_end)
