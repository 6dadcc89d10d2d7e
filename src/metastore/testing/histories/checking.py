"""`check` runs all checkers on a history and returns one verdict.

This is the top layer of the histories. A checker does nothing if the history contains no entries
for it.
"""

from collections.abc import Callable, Iterator

from metastore.testing.histories.counting import check_counting, counters
from metastore.testing.histories.history import History
from metastore.testing.histories.leases import LeaseBounds, check_leases
from metastore.testing.histories.locks import check_locks
from metastore.testing.histories.revisions import check_revisions
from metastore.testing.histories.search.linearizability import STEPS_MAX, check_linearizability
from metastore.testing.histories.verdict import Verdict
from metastore.testing.histories.watching import check_watches


def check(
    history: History,
    *,
    steps_max: int = STEPS_MAX,
    lease_bounds: LeaseBounds | None = None,
    on_part: Callable[[int, int], None] | None = None,
) -> Verdict:
    """Checks whether a correct store could have produced what clients saw:

      - linearizability of all operations (linearizability.py). `steps_max` limits the search steps
        for each group of keys that transactions join. Beyond the limit, the verdict is undecided,
        never ok;
      - revisions of all keys, in reads of every level (revisions.py);
      - writes that were applied twice or not at all, with counters (counting.py);
      - watches: complete and in order (watching.py);
      - locks and their tokens (locks.py);
      - leases (leases.py), with the deviations that `lease_bounds` allows.

    `on_part` is called with (finished parts, all parts) during the first check, which may take
    long. The same history always gives the same verdict.

        verdict = check(recorder.history())
        if not verdict.is_ok:
            save(history, "failed.history")
            pytest.fail(str(verdict))
    """
    findings = [
        *check_revisions(history),
        *check_counting(history),
        *check_watches(history),
        *check_locks(history),
        *check_leases(history, lease_bounds),
        *check_linearizability(history, steps_max=steps_max, on_part=on_part),
    ]
    findings.sort(key=lambda finding: finding.is_undecided)
    return Verdict(tuple(findings), tuple(_counts(history)))


def _counts(history: History) -> Iterator[tuple[str, int]]:
    yield "operation", len(history.operations)
    yield "counter", len(counters(history))
    yield "watch", len(history.watches)
    yield "watched change", sum(len(batch) for one in history.watches for _, batch in one.batches)
    yield "holding", len(history.holdings)
    yield "access", len(history.accesses)
    yield "lease", len(history.leases)
