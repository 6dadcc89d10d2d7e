"""Applies a gray fault to a working cluster, and checks the availability while the fault lasts.

The bounds are in histories/availability.py. They assume that the faults do not change, so no other
fault may happen meanwhile.
"""

import math
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from integration.fault_runs.machines import Machines
from integration.fault_runs.schedule import Fault
from integration.histories.availability import NOTICE_S, Promise, Sample, Write, violations
from integration.support.hardware.slow_syncs import slow_syncs
from metastore import Client, MetastoreError
from metastore.cli.local.status import ask_all
from metastore.health.verdict import evaluate
from metastore.transport.protocol.detailed_status import parse_statuses, without_errors

ELECTION_TIMEOUT_S = 1.0  # the default
OVERTIME_S = 5.0  # the fault outlasts the longest bound by this time, so that each check can fail
PACE_S = 0.2  # between writes, and between samples
PACKET_BYTES_MAX = 1_400
VALUE = bytes(2 * PACKET_BYTES_MAX)


class GrayFault:
    """One fault on the leader, on a follower or on all nodes. Times count from its beginning."""

    def __init__(self, machines: Machines, client: Client, fault: Fault, leader: int) -> None:
        self._machines = machines
        self._client = client
        self._fault = fault
        if fault.target == "all":
            self._victims = machines.node_ids
            self._useless: frozenset[int] = frozenset()
            self._promise = Promise(ELECTION_TIMEOUT_S, fault.sync_s, failovers=0)
        else:
            choices = [leader] if fault.target == "leader" else machines.others(leader)
            self._victims = [choices[int(fault.draw * len(choices))]]
            self._useless = frozenset(self._victims)
            self._promise = Promise(ELECTION_TIMEOUT_S, 0.0, failovers=int(leader in self._victims))
        self._seconds = max(self._promise.resume_s, NOTICE_S) + OVERTIME_S
        self._began_at = time.monotonic()
        self._writes: list[Write] = []
        self._samples: list[Sample] = []
        self._frozen_at_s = math.inf  # when a node first failed to report its status

    def __str__(self) -> str:
        fault = self._fault
        what = f"syncs of {fault.sync_s:g} s" if fault.sync_s else fault.kind
        return f"{what} at {self._victims} ({fault.target}) for {self._seconds:.1f} s"

    def inflict_and_judge(self) -> list[str]:
        """Returns the violations after the fault has been healed. Raises NotSlowed."""
        self._take_sample()
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool, self._inflicted():
            try:
                writer = pool.submit(self._write_until, is_over)
                while self._samples[-1].at_s < self._samples[0].at_s + self._seconds:
                    time.sleep(PACE_S)
                    self._take_sample()
            finally:
                is_over.set()
        writer.result()
        if not self._is_known_limit():
            return violations(self._promise, self._writes, self._samples)
        earlier = [sample for sample in self._samples if sample.at_s <= self._frozen_at_s]
        found = violations(self._promise, self._writes, earlier)
        only_verdicts = replace(self._promise, sync_s=math.inf)
        return found or violations(only_verdicts, self._writes, self._samples)

    def _is_known_limit(self) -> bool:
        """A RocksDB snapshot freezes its process for dozens of syncs. If all disks are slow, no
        majority is left meanwhile, so only the verdicts are judged from then on."""
        has_frozen = self._frozen_at_s < math.inf
        return has_frozen and self._fault.target == "all" and self._machines.engine == "rocksdb"

    def summary(self) -> str:
        """Describes what was observed, which shows how close the cluster came to the bounds."""
        first, last = self._samples[0], self._samples[-1]
        longest_s = max(min(one.acknowledged_s, last.at_s) - one.sent_s for one in self._writes)
        limit = ""
        if self._is_known_limit():
            limit = f"; a node froze at {self._frozen_at_s:.1f} s, and then only the verdicts count"
        return (
            f"{len(self._writes)} writes of up to {longest_s:.1f} s, term {first.term} to "
            f"{last.term}, verdict {first.health.value!r} to {last.health.value!r}{limit}"
        )

    @contextmanager
    def _inflicted(self) -> Iterator[None]:
        with ExitStack() as stack:
            for node_id in self._victims:
                if self._fault.kind == "slow syncs":
                    pid = self._machines.pids[node_id]
                    stack.enter_context(slow_syncs(pid, self._fault.sync_s))
                else:
                    for link in self._machines.links_of(node_id):
                        link.limit_packets(PACKET_BYTES_MAX)
                        stack.callback(link.heal)
            yield

    def _write_until(self, is_over: threading.Event) -> None:
        while not is_over.wait(PACE_S):
            if not self._writes or self._writes[-1].acknowledged_s < math.inf:
                self._writes.append(Write(self._now_s()))
            with suppress(MetastoreError):
                self._client.put("gray", VALUE, timeout_s=self._promise.resume_s)
                self._writes[-1].acknowledged_s = self._now_s()

    def _take_sample(self) -> None:
        node_ids = self._machines.node_ids
        at_s = self._now_s()  # most nodes reply at once, even if one makes the request time out
        replies = ask_all([self._machines.address(one, "status") for one in node_ids], "status")
        statuses = parse_statuses(dict(zip(node_ids, replies, strict=True)))
        terms = [status.term for status in without_errors(statuses).values()]
        if len(terms) < len(node_ids):
            self._frozen_at_s = min(self._frozen_at_s, at_s)
        terms += [sample.term for sample in self._samples[-1:]]  # in case no node replies
        health = evaluate(statuses).health
        self._samples.append(Sample(at_s, max(terms, default=0), health, self._useless))

    def _now_s(self) -> float:
        return time.monotonic() - self._began_at
