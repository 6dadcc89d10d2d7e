"""Checks what a cluster must do while a gray fault lasts: make progress, stay calm, and report its
health truthfully. docs/internals/raft.md#failover states these bounds for operators.

All times are seconds on one clock.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from metastore.health.verdict import Health

# A write may take this many election timeouts, plus this many syncs of the fastest majority.
RESUME_TIMEOUTS = 10
RESUME_SYNCS = 12
FAILOVER_TERMS = 4  # the most terms that the replacement of a leader may take
HICCUP_S = 2.0  # a shorter sync must not move the leadership
HICCUP_TERMS = 2
NOTICE_S = 20.0  # the verdict must show a useless voter after this time
NEW_LEADER_S = 6.0  # a new leader needs this time to measure the lag of its followers
# Writes commit promptly at a moment if none within NEAR_S of it takes longer than PROMPT_S.
NEAR_S = 3.0
PROMPT_S = 1.0


@dataclass(slots=True)
class Write:
    """One write of a client that retries until it gets an acknowledgement."""

    sent_s: float
    acknowledged_s: float = math.inf


@dataclass(frozen=True, slots=True)
class Sample:
    """The cluster at one moment.

    `term` is the highest term of any node. `hiccups` counts the isolated syncs of HICCUP_S or more
    that have begun. `useless` has the voters that the faults keep from storing entries in time."""

    at_s: float
    term: int
    health: Health
    useless: frozenset[int] = frozenset()
    hiccups: int = 0


@dataclass(frozen=True, slots=True)
class Promise:
    """The bounds that apply under one set of faults.

    `sync_s` is the longest sync in the fastest connected majority, or infinity without such a
    majority. `failovers` counts the leaders that the faults may depose, apart from hiccups."""

    election_timeout_s: float
    sync_s: float
    failovers: int

    @property
    def resume_s(self) -> float:
        """The longest time that a write may take, and after which the leadership has settled."""
        return RESUME_TIMEOUTS * self.election_timeout_s + RESUME_SYNCS * self.sync_s


def violations(promise: Promise, writes: Sequence[Write], samples: Sequence[Sample]) -> list[str]:
    """Returns a sentence for each broken bound. The first sample is from the moment before the
    faults began, and the faults have not changed until the last one."""
    checks = {
        "progress": _late_writes(promise, writes, samples),
        "calm": _needless_terms(promise, samples),
        "truth": _false_verdicts(writes, samples),
    }
    return [f"{name}: {text}" for name, found in checks.items() if (text := next(found, ""))]


def _late_writes(
    promise: Promise, writes: Sequence[Write], samples: Sequence[Sample]
) -> Iterator[str]:
    began_s, ended_s = samples[0].at_s, samples[-1].at_s
    if not any(write.acknowledged_s > began_s for write in writes):
        yield "no write was tried"
    for write in writes:
        waited_s = min(write.acknowledged_s, ended_s) - max(write.sent_s, began_s)
        if waited_s > promise.resume_s:
            yield (
                f"the write of {write.sent_s:.1f} s has waited for {waited_s:.1f} s, "
                f"but may take {promise.resume_s:.1f} s"
            )


def _needless_terms(promise: Promise, samples: Sequence[Sample]) -> Iterator[str]:
    if promise.sync_s == math.inf:
        return
    first, last = samples[0], samples[-1]
    terms, hiccups = last.term - first.term, last.hiccups - first.hiccups
    terms_max = FAILOVER_TERMS * promise.failovers + HICCUP_TERMS * hiccups
    if terms > terms_max:
        yield f"{terms} terms have begun, but the faults explain only {terms_max}"
    settled = [sample for sample in samples if sample.at_s >= first.at_s + promise.resume_s]
    if settled and not hiccups and last.term > settled[0].term:
        yield f"the leadership has not settled within {promise.resume_s:.1f} s"


def _false_verdicts(writes: Sequence[Write], samples: Sequence[Sample]) -> Iterator[str]:
    useless_since: dict[int, float] = {}
    for sample in samples:
        at_s = sample.at_s
        useless_since = {node: useless_since.get(node, at_s) for node in sample.useless}
        overdue = [node for node, since_s in useless_since.items() if at_s >= since_s + NOTICE_S]
        is_leader_new = _has_election(samples, at_s - NEW_LEADER_S, at_s)
        if sample.health is Health.HEALTHY and overdue and not is_leader_new:
            yield f"the verdict at {at_s:.1f} s is healthy, but node {overdue[0]} is of no use"
        # During an election, `unavailable` is true even if the election is over in a moment.
        has_election = _has_election(samples, at_s - NEAR_S, at_s + NEAR_S)
        if sample.health is Health.UNAVAILABLE and not has_election and _are_prompt(writes, at_s):
            yield f"the verdict at {at_s:.1f} s is unavailable, but writes commit promptly"


def _has_election(samples: Sequence[Sample], from_s: float, to_s: float) -> bool:
    return len({sample.term for sample in samples if from_s <= sample.at_s <= to_s}) > 1


def _are_prompt(writes: Sequence[Write], at_s: float) -> bool:
    near = [one for one in writes if one.sent_s - NEAR_S <= at_s <= one.acknowledged_s + NEAR_S]
    has_later_write = any(one.sent_s > at_s for one in near)
    return has_later_write and all(one.acknowledged_s - one.sent_s <= PROMPT_S for one in near)
