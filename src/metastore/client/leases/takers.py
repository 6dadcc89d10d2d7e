"""Tells operators which process holds a message, unless that process is a consumer.

A key at every `take` would slow down all workers. So the renewer writes it, and only for a claim
that it has seen twice. activity/workers.py reads the key.
"""

from collections.abc import Iterable, Iterator
from itertools import islice

from metastore.activity.participants import Label
from metastore.activity.queues import CONSUMERS, NAME_END, TAKER_ROLE, ConsumerRecord
from metastore.client import ops
from metastore.client.leases.background import BackgroundEnvironment
from metastore.client.leases.lease_state import LeaseState
from metastore.client.requests.admission import exempt
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.queue_keys import TAKEN

UPDATES_MAX = 100  # for one sweep, because the same thread must renew all leases in time


def split_at_queue(key: bytes, lease: LeaseState) -> tuple[bytes, bytes]:
    """Returns the prefix of one of the lease's queues and the rest of the key, or two empty texts.
    A lease can have thousands of queues, so this does not try each of them."""
    start, separator, rest = key.rpartition(NAME_END)
    return (start + separator, rest) if start + separator in lease.queues else (b"", b"")


def taker_prefix(lease: LeaseState) -> bytes:
    """Follows the prefix of a queue. The numbers in the keys of consumers begin at 1."""
    return b"%s%x-0" % (CONSUMERS, lease.id)


class TakerKeys:
    """The keys of one lease."""

    def __init__(self, lease: LeaseState, environment: BackgroundEnvironment) -> None:
        self._lease = lease
        self._environment = environment
        self._earlier_keys: set[bytes] = set()
        self._written_s: dict[bytes, int] = {}  # the last `late_after_s`, by queue

    @property
    def may_exist(self) -> bool:
        return bool(self._written_s)

    def updates(self, keys: Iterable[bytes]) -> list[Operation]:
        """Returns the writes that are due, given the keys that the lease has in the store."""
        earlier, self._earlier_keys = self._earlier_keys, set(keys)
        own = taker_prefix(self._lease) + b"@"
        with_long_claims: set[bytes] = set()
        with_consumer: set[bytes] = set()
        written: dict[bytes, bytes] = {}
        for key in self._earlier_keys:
            queue, rest = split_at_queue(key, self._lease)
            if rest.startswith(own):
                written[queue] = key
            elif rest.startswith(CONSUMERS):
                with_consumer.add(queue)
            elif rest.startswith(TAKEN) and key in earlier:
                with_long_claims.add(queue)
        self._written_s = {queue: self._written_s.get(queue, 0) for queue in written}
        return list(islice(self._changes(with_long_claims - with_consumer, written), UPDATES_MAX))

    def _changes(self, wanted: set[bytes], written: dict[bytes, bytes]) -> Iterator[Operation]:
        yield from (ops.delete(written[queue]) for queue in sorted(written.keys() - wanted))
        for queue in sorted(wanted):
            late_after_s = self._lease.queues[queue].late_after_s
            if self._written_s.get(queue) != late_after_s:
                self._written_s[queue] = late_after_s
                record = ConsumerRecord(function="take", late_after_s=late_after_s).encode()
                key = written.get(queue) or self._new_key(queue)
                yield exempt(ops.put(key, record, lease=self._lease))

    def _new_key(self, queue: bytes) -> bytes:
        since_ms = round(self._environment.wall_time() * 1000)
        label = Label(TAKER_ROLE, 1, *self._environment.process(), since_ms)
        return queue + taker_prefix(self._lease) + label.encode()
