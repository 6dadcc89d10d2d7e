"""The keys that show operators a consumer or a prefetcher, and the calls that hang in it."""

from collections.abc import Callable

from metastore.activity.participants import Label
from metastore.activity.queues import ABANDONED, CONSUMER_ROLE, CONSUMERS, ConsumerRecord
from metastore.client import ops
from metastore.client.arguments import INT64_MAX
from metastore.client.leases.lease_state import LeasedKey, LeaseState
from metastore.client.queues.queue_rules import QueueRules
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.holder import Holder
from metastore.client.requests.admission import exempt
from metastore.client.results import PutResult, decode_only
from metastore.transport.protocol.operations import Operation


class Presence(Holder):
    """The key that shows operators a consumer."""

    _kind = "consumer"
    _protects_work = False
    _since_ms = 0
    record: ConsumerRecord | None = None  # the most recently announced record
    lease: LeaseState  # set by `announce`

    def __init__(self, backend: Backend, report_loss: Callable[[], None]) -> None:
        super().__init__(backend)
        self._report = report_loss

    @property
    def is_not_lost(self) -> bool:
        return self._is_not_lost

    async def announce(self, rules: QueueRules, concurrency: int, record: ConsumerRecord) -> None:
        environment = self._renewer.environment
        self.record = record
        self._since_ms = self._since_ms or round(environment.wall_time() * 1000)
        label = Label(CONSUMER_ROLE, concurrency, *environment.process(), self._since_ms).encode()

        async def write(leased: LeasedKey) -> bool:
            def make() -> list[Operation]:
                lease = leased.lease
                prefix = rules.prefix + CONSUMERS
                leased.key = b"%s%x-%x%s" % (prefix, lease.id, next(lease.numbers), label)
                leased.release_op = ops.delete(leased.key)
                put = ops.put(leased.key, record.encode(), lease=lease)
                return [exempt(put)]

            results = await self._renewer.write(leased, make, self._backend.perform)
            leased.confirm(leased.key, decode_only(results, PutResult).revision)
            self.lease = leased.lease
            return True

        self.withdraw()
        await self._take(self._renewer.shared_lease(rules.ttl_s), write)

    def withdraw(self) -> None:
        """Leaves the deletion of the key to the renewer."""
        leased, self._leased = self._leased, None
        if leased is not None:
            leased.release_later()
            self._renewer.unpin(leased)


def new_report_key(backend: Backend, rules: QueueRules) -> bytes:
    """Returns the whole key for the abandoned calls of one consumer."""
    environment = backend.renewer.environment
    label = Label(CONSUMER_ROLE, 1, *environment.process(), since_ms=0).encode()
    number = environment.randbelow(INT64_MAX)  # a process can have several consumers of a queue
    return b"%s%s%x%s" % (rules.prefix, ABANDONED, number, label)
