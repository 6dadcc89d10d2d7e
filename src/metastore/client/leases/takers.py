"""Tells operators which process holds a message, unless that process is a consumer.

A key at every `take` would slow down all workers. So the renewer writes it, and only for a claim
that it has seen twice. activity/workers.py reads the key.
"""

from collections.abc import Iterable

from metastore.activity.participants import Label
from metastore.activity.queues import CONSUMERS, TAKER_ROLE, ConsumerRecord
from metastore.client import ops
from metastore.client.admission import exempt
from metastore.client.leases.background import BackgroundEnvironment
from metastore.client.leases.lease_state import LeaseState
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.queue_keys import TAKEN


def taker_prefix(queue: bytes, lease: LeaseState) -> bytes:
    """The numbers in the keys of consumers begin at 1."""
    return b"%s%s%x-0@" % (queue, CONSUMERS, lease.id)


class TakerKeys:
    """The keys of one lease."""

    def __init__(self, lease: LeaseState, environment: BackgroundEnvironment) -> None:
        self._lease = lease
        self._environment = environment
        self._earlier_keys: set[bytes] = set()
        self._written_s: dict[bytes, int] = {}  # the last `late_after_s`, by queue

    def updates(self, keys: Iterable[bytes]) -> list[Operation]:
        """Returns the writes that are due, given the keys that the lease has in the store."""
        earlier, self._earlier_keys = self._earlier_keys, set(keys)
        updates: list[Operation] = []
        for queue, late_after_s in list(self._lease.queues.items()):
            own = [key for key in self._earlier_keys if key.startswith(queue)]
            announced = [key for key in own if key.startswith(queue + CONSUMERS)]
            written = [key for key in announced if key.startswith(taker_prefix(queue, self._lease))]
            is_long = any(key.startswith(queue + TAKEN) and key in earlier for key in own)
            if not is_long or announced != written:
                updates += map(ops.delete, written)
            elif not written or self._written_s.get(queue) != late_after_s:
                self._written_s[queue] = late_after_s
                record = ConsumerRecord(function="take", late_after_s=late_after_s).encode()
                key = written[0] if written else self._new_key(queue)
                updates.append(exempt(ops.put(key, record, lease=self._lease)))
        return updates

    def _new_key(self, queue: bytes) -> bytes:
        since_ms = round(self._environment.wall_time() * 1000)
        label = Label(TAKER_ROLE, 1, *self._environment.process(), since_ms)
        return taker_prefix(queue, self._lease) + label.encode().removeprefix(b"@")
