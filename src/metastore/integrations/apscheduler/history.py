"""The runs that have started, in any process. A process records each run before starting it.

    #last-runs           the last run of each job, or its planned first run; see ../last_runs.py
    #one-offs/<second>   the fingerprints of the one-off jobs of that second, and of their names
    #receipts/<process>  identifies the last write of a process

Every write changes `#last-runs`, so comparing its revision guards all three.
"""

import secrets
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from apscheduler.job import Job

from metastore.activity.reports import LAST_RUNS
from metastore.client import ops
from metastore.client.client import Client
from metastore.client.comparisons import create_revision, mod_revision
from metastore.client.errors import LeaseLost, OutcomeUnknown, Unavailable
from metastore.integrations.apscheduler.assignment import Permit
from metastore.integrations.apscheduler.names import digest, fingerprint_of, has_id, name_of
from metastore.integrations.last_runs import put_times, read_times, without_oldest_unknown
from metastore.integrations.waiting import RETRY_S

FINGERPRINTS_S = 3600  # afterwards, only the name of a one-off job says that it has run
SECONDS_MAX = 32  # how many keys of one-off jobs fit well into a transaction


def second_of(job: Job) -> int:
    return int(job.next_run_time.timestamp())


class History:
    """The history at one revision, with the seconds of the given one-off jobs."""

    def __init__(self, store: Client, one_offs: Iterable[Job]) -> None:
        self._store = store
        found = store.get(LAST_RUNS)
        self._revision = found.mod_revision if found else 0
        self.times = read_times(found)
        seconds = list({second_of(job) for job in one_offs})
        reads = [ops.get(_key_of(second)) for second in seconds]
        results: list[Any] = store.batch(reads) if reads else []
        self._digests: dict[int, set[str]] = {
            second: result.items[0].json(set[str]) if result.items else set()
            for second, result in zip(seconds, results, strict=True)
        }

    def has_fingerprint(self, job: Job) -> bool:
        return fingerprint_of(job) in self._digests[second_of(job)]

    def has_name(self, job: Job, since: datetime) -> bool:
        """Returns whether the name of a one-off job shows a run at or after `since`."""
        name = name_of(job)
        # Jobs without an ID share a name. It decides only if no fingerprints stand behind it,
        # because they have expired, or because an earlier release has recorded the run.
        if not has_id(job) and digest(name) in self._digests[second_of(job)]:
            return False
        return name in self.times and self.times[name].timestamp() >= since.timestamp()

    def record(
        self,
        times: Mapping[str, datetime],
        one_offs: Sequence[Job],
        is_known: Callable[[str], bool],
        permit: Permit,
        patience_s: float,
    ) -> bool:
        """Replaces the times, and adds the one-off jobs.

        Returns:
            False if another process has written since the read.

        Raises:
            LeaseLost: The permit is outdated.
            Unavailable, OutcomeUnknown: The cluster was unreachable for `patience_s` seconds.
        """
        for job in one_offs:
            self._digests[second_of(job)] |= {fingerprint_of(job), digest(name_of(job))}
        receipt_key, receipt = b"#receipts/" + permit.candidate.value, secrets.token_bytes(8)
        writes = [
            put_times(LAST_RUNS, without_oldest_unknown(times, is_known)),
            ops.put(receipt_key, receipt, lease=permit.candidate.lease),
            *(
                ops.put(_key_of(second), json=sorted(self._digests[second]), ttl_s=FINGERPRINTS_S)
                for second in {second_of(job) for job in one_offs}
            ),
        ]
        conditions = [
            mod_revision(LAST_RUNS) == self._revision,
            create_revision(permit.candidate.key) == permit.candidate.create_revision,
            # The next leader may be of an earlier release, which reads the times only once.
            create_revision(permit.leader.key) == permit.leader.create_revision,
        ]
        reads = [ops.get(receipt_key), ops.range(LAST_RUNS, keys_only=True)]
        deadline = time.monotonic() + patience_s
        while True:
            try:
                done: Any = self._store.txn(conditions, writes, reads)
                break
            except (Unavailable, OutcomeUnknown):
                if time.monotonic() > deadline:
                    raise
                time.sleep(RETRY_S)
        # With the receipt, an attempt whose reply was lost has succeeded.
        if done or receipt in [one.value for one in done.results[0].items]:
            return True
        if max((one.mod_revision for one in done.results[1].items), default=0) == self._revision:
            raise LeaseLost(permit.candidate.lease, "the election has changed")
        return False


def _key_of(second: int) -> str:
    return f"#one-offs/{second}"
