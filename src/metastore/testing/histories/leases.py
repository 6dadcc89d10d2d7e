"""Checks whether a lease lasted at least as long as promised, and ended afterwards.

An acknowledged renewal took effect after it was sent. Therefore the lease must exist at least until
its TTL after the sending. Neither a change of the leader nor a restart may shorten this time. The
caller states how much later a lease may end, because a new leader starts the TTL again.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from metastore.testing.histories.history import History, Lease, Look, Span
from metastore.testing.histories.verdict import Finding, aligned

CHECKER = "leases"


@dataclass(frozen=True, slots=True)
class LeaseBounds:
    """The allowed deviations in seconds. `early_s` is how much too early a lease may end because of
    inexact clocks. `late_s` is how long a lease may exist after its TTL. If `late_s` is infinity,
    this is not checked."""

    early_s: float = 0.0
    late_s: float = math.inf


def check_leases(history: History, bounds: LeaseBounds | None = None) -> list[Finding]:
    """Returns the violations: leases that ended too early or too late, or existed again after their
    end."""
    findings: list[Finding] = []
    for lease in history.leases:
        findings += _check_early(lease, bounds or LeaseBounds())
        findings += _check_late(lease, bounds or LeaseBounds())
        findings += _check_back(lease)
    return findings


def _check_early(lease: Lease, bounds: LeaseBounds) -> Iterator[Finding]:
    sent = [span.asked for span in (lease.granted, *lease.renewals)]
    for look in lease.looks:
        if look.is_there:
            continue
        if lease.revoked is not None and lease.revoked.asked <= look.answered:
            continue
        # Later renewals count too, because a lease that has ended cannot be renewed.
        promised = max(sent) + lease.ttl_s - bounds.early_s
        if look.answered < promised:
            sentence = f"gone at {look.answered:.6f}, and promised until {promised:.6f}"
            yield _finding(lease, sentence, look)


def _check_late(lease: Lease, bounds: LeaseBounds) -> Iterator[Finding]:
    renewed = [lease.granted, *lease.renewals, *lease.maybe_renewals]
    latest = max(span.answered for span in renewed) + lease.ttl_s + bounds.late_s
    for look in lease.looks:
        if not look.is_there:
            continue
        if look.asked > latest:
            yield _finding(lease, f"still there at {look.asked:.6f}, {latest:.6f} is over", look)
        elif lease.revoked is not None and lease.revoked.answered < look.asked:
            yield _finding(lease, "still there after it was revoked", look)


def _check_back(lease: Lease) -> Iterator[Finding]:
    """Checks that a lease that has ended never exists again."""
    gone = math.inf
    for look in sorted(lease.looks, key=lambda one: one.answered):
        if not look.is_there:
            gone = min(gone, look.answered)
    for look in lease.looks:
        if look.is_there and look.asked > gone:
            yield _finding(lease, f"there again, though gone at {gone:.6f}", look)


def _finding(lease: Lease, sentence: str, look: Look) -> Finding:
    last = max((*lease.renewals, lease.granted), key=lambda span: span.asked)
    rows = [("granted", _times(lease.granted)), ("last renewal", _times(last))]
    if lease.revoked is not None:
        rows.append(("revoked", _times(lease.revoked)))
    rows.append(("there" if look.is_there else "gone", _times(look)))
    lines = aligned(rows)
    return Finding(CHECKER, f"lease {lease.name} (ttl {lease.ttl_s:g} s)", sentence, lines)


def _times(span: Span | Look) -> str:
    return f"{span.asked:.6f} .. {span.answered:.6f}"
