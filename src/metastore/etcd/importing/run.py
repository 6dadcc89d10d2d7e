"""Runs one import: reads everything, then writes everything, and returns a report.

Last module of importing/. Nothing is written until all keys and leases have been read. If the
import is interrupted, the keys that were already written remain.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from metastore.client.errors import InvalidRequest, PermissionDenied
from metastore.client.keys import ALL_KEYS, prefix_range
from metastore.etcd.importing.plan import Plan, Put
from metastore.etcd.importing.source import Source
from metastore.etcd.importing.target import Renewing, Target

Show = Callable[[str, int, int], None]
"""(name of the step, amount done, total amount)"""


class Wanted(NamedTuple):
    prefix: bytes = b""  # of the imported keys; b"" for all keys
    is_forced: bool = False  # also if the cluster already has such keys
    is_rehearsal: bool = False  # reads everything, but writes nothing


class Report(NamedTuple):
    revision: int  # of the source, at which all keys were read
    newest_revision: int  # of the source, at the end of the import
    keys_count: int  # stored keys; for a rehearsal, keys that would be stored
    size_bytes: int
    leases_count: int
    # (old id, new id) of leases whose id was already in use.
    renumbered: tuple[tuple[int, int], ...]
    left_out_count: int  # keys that the source deleted meanwhile, because their lease ended
    lost_leases_count: int  # leases that ended in the cluster before the import was complete


class Import:
    """One import, which can run only once. `stored_count` and `keys_count` show its progress, also
    after an error."""

    def __init__(self, source: Source, target: Target, wanted: Wanted, show: Show) -> None:
        self._source = source
        self._target = target
        self._wanted = wanted
        self._show = show
        self._range = prefix_range(wanted.prefix) if wanted.prefix else ALL_KEYS
        self.stored_count = 0
        self.keys_count = 0

    def run(self, folder: Path) -> Report:
        """Runs the import. `folder` is for data that do not fit into memory. Raises MetastoreError
        or OSError."""
        if not self._wanted.is_forced and self._target.has_keys(*self._range):
            scope = f" that begin with {self._wanted.prefix!r}" if self._wanted.prefix else ""
            raise InvalidRequest(
                f"the cluster has keys{scope} already; --force writes among them (keys of the same "
                "name are replaced, none is deleted)"
            )
        with Plan(folder) as plan:
            revision = self._read(plan)
            leases = self._leases(plan)
            left_out = frozenset(plan.leases.difference(lease for lease, _ in leases))
            self.keys_count = plan.keys_count
            return self._write(plan, revision, leases, left_out)

    def _read(self, plan: Plan) -> int:
        source = self._source
        revision = source.revision(self._range[0])
        total = source.count(*self._range, revision)
        for page in source.keys(*self._range, revision):
            for kv in page:
                plan.add(kv.mod_revision, Put(kv.key, kv.value, kv.lease))
            self._show("reading", plan.keys_count, total)
        return revision

    def _leases(self, plan: Plan) -> list[tuple[int, int]]:
        """Returns (lease, granted time to live in seconds) for the leases of the imported keys. If
        all keys are imported, all other leases are included, too."""
        leases = set(plan.leases)
        if not self._wanted.prefix:
            # A user who may read keys is not always allowed to list leases.
            with suppress(PermissionDenied):
                leases.update(self._source.leases())
        return list(self._source.granted(sorted(leases)))

    def _write(
        self, plan: Plan, revision: int, leases: list[tuple[int, int]], left_out: frozenset[int]
    ) -> Report:
        renumbered: tuple[tuple[int, int], ...] = ()
        lost = 0
        if self._wanted.is_rehearsal:
            kept = sum(len(change) for batch in plan.batches(left_out) for change in batch)
        else:
            granted = self._target.grant(leases)
            renewing = Renewing(self._target, granted)
            for batch in plan.batches(left_out):
                self._target.write(batch, granted.ids)
                self.stored_count += sum(map(len, batch))
                self._show("writing", self.stored_count, plan.keys_count)
                renewing.renew_if_due()
            lost = renewing.renew()
            kept = self.stored_count
            renumbered = tuple(pair for pair in granted.ids.items() if pair[0] != pair[1])
        return Report(
            revision,
            self._source.revision(self._range[0]),
            kept,
            plan.size_bytes,
            len(leases),
            renumbered,
            plan.keys_count - kept,
            lost,
        )
