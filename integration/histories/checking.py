"""`check` runs all checkers on a history. The same history always gives the same findings."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator

from integration.histories.findings import Anomaly, aligned, quoted, row_of
from integration.histories.history import (
    Completion,
    Found,
    Get,
    History,
    Operation,
    Put,
    Step,
    done_steps,
    steps_of,
)
from integration.histories.linearizability import STEPS_MAX, check_linearizability
from integration.histories.revisions import check_revisions, known_versions
from integration.histories.watching import check_watches


def check(history: History, steps_max: int = STEPS_MAX) -> list[Anomaly]:
    """Returns the violations, and the parts that `steps_max` search steps could not decide."""
    return [
        *check_origins(history),
        *check_revisions(history),
        *check_counting(history),
        *check_watches(history),
        *check_linearizability(history, steps_max),
    ]


def check_origins(history: History) -> Iterator[Anomaly]:
    """Checks that each value of a read or an event comes from a write that may have been applied.
    Unlike the search, this covers local reads and watches."""
    written: set[Step] = set()
    for operation in history.operations:
        if operation.outcome is not Completion.FAILED:
            steps = done_steps(operation.call, operation.result)
            written.update(steps_of(operation.call) if steps is None else steps)
    seen = {Put(one.key, one.item.value): one for one in known_versions(history) if one.item}
    for put, version in seen.items():
        if put not in written:
            sentence = f"no client has written {quoted(put.value)} of revision {version.revision}"
            yield Anomaly("origins", f"key {put.key}", sentence)


def check_counting(history: History) -> Iterator[Anomaly]:
    """Checks that every write was applied at most once, even if the search is undecided.

    If only plain puts write a key, its version is their number. It must include all puts that were
    acknowledged before the read began, and no put that failed or began after the read."""
    plain: defaultdict[str, list[Operation]] = defaultdict(list)
    other_keys = set()
    for operation in history.operations:
        if isinstance(operation.call, Put | Get):
            plain[operation.call.key].append(operation)
        else:
            other_keys |= {one.key for one in steps_of(operation.call) if not isinstance(one, Get)}
    for key in sorted(plain.keys() - other_keys):
        puts = [one for one in plain[key] if isinstance(one.call, Put)]
        begun = sorted(one.invoked for one in puts if one.outcome is not Completion.FAILED)
        done = sorted(one.returned for one in puts if one.outcome is Completion.OK)
        for read in plain[key]:
            count = _version_or_none(read)
            least = bisect_left(done, read.invoked) if read.is_linearizable else 0
            most = bisect_right(begun, read.returned)
            if count is not None and not least <= count <= most:
                sentence = f"version {count} after {least} acknowledged and {most} possible puts"
                yield Anomaly("counting", f"key {key}", sentence, aligned([row_of(read)]))


def _version_or_none(read: Operation) -> int | None:
    match read.call, read.result and read.result.answers:
        case Get(), (Found(item),):
            return item.version if item else 0
    return None
