"""Checks that a lock had one holder at a time, and that fencing tokens stopped late holders.

A distributed lock cannot prevent a paused holder from continuing after it resumes. A store can only
guarantee that the tokens increase from holder to holder. A resource that checks the tokens then
rejects the late holder. Without tokens, this module checks for the resulting damage: a lost update.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from metastore.testing.histories.formatting import quoted
from metastore.testing.histories.history import Access, History, Holding
from metastore.testing.histories.verdict import Finding, aligned

CHECKER = "locks"


def check_locks(history: History) -> list[Finding]:
    """Returns the violations in the holdings and accesses."""
    findings: list[Finding] = []
    holdings: defaultdict[str, list[Holding]] = defaultdict(list)
    for holding in history.holdings:
        holdings[holding.lock].append(holding)
    for lock, of_lock in holdings.items():
        findings += _check_alone(lock, of_lock)
        findings += _check_tokens(lock, of_lock)
    accesses: defaultdict[str, list[Access]] = defaultdict(list)
    for access in history.accesses:
        accesses[access.resource].append(access)
    for resource, of_resource in accesses.items():
        findings += _check_fence(resource, of_resource)
        findings += _check_updates(resource, of_resource)
    return findings


def _check_alone(lock: str, holdings: Iterable[Holding]) -> Iterator[Finding]:
    """Checks that no two holders relied on the lock at the same time. One holding may begin when
    another ends."""
    longest: Holding | None = None
    for holding in sorted(holdings, key=lambda one: (one.acquired, one.until)):
        if longest is not None and holding.acquired < min(longest.until, holding.until):
            yield _finding(lock, "two were sure of holding it", (longest, holding))
        if longest is None or holding.until > longest.until:
            longest = holding


def _check_tokens(lock: str, holdings: Iterable[Holding]) -> Iterator[Finding]:
    """Checks that each token is unique, and higher than all tokens that were given before it was
    requested."""
    with_token = [one for one in holdings if one.token is not None]
    given = sorted(with_token, key=lambda one: one.acquired)
    owners: dict[int, Holding] = {}
    position, highest = 0, None
    for holding in sorted(with_token, key=lambda one: one.asked):
        while position < len(given) and given[position].acquired < holding.asked:
            if highest is None or _token(given[position]) > _token(highest):
                highest = given[position]
            position += 1
        token = _token(holding)
        if highest is not None and token < _token(highest):
            yield _finding(lock, f"token {token} after {highest.token}", (highest, holding))
        other = owners.setdefault(token, holding)
        if other is not holding:
            yield _finding(lock, f"token {token} was given twice", (other, holding))


def _check_fence(resource: str, accesses: Iterable[Access]) -> Iterator[Finding]:
    """Checks that the resource rejects every token lower than an earlier one, and accepts all
    higher ones."""
    highest: Access | None = None
    for access in accesses:
        if access.token is None:
            continue
        known = -1 if highest is None or highest.token is None else highest.token
        if access.token < known and access.accepted:
            sentence = f"token {access.token} was let in after {known}"
            yield _access_finding(resource, sentence, [one for one in (highest, access) if one])
        if access.token >= known:
            if not access.accepted:
                sentence = f"token {access.token} was refused, the highest so far"
                yield _access_finding(resource, sentence, (access,))
            highest = access


def _check_updates(resource: str, accesses: Iterable[Access]) -> Iterator[Finding]:
    """Checks for lost updates. A holder must not overwrite a value that another holder wrote after
    its last read."""
    last_write: Access | None = None
    seen: dict[str, Access | None] = {}  # by holder: the last write at the time of its read
    reads: dict[str, Access] = {}
    for access in accesses:
        if not access.accepted:
            continue
        if not access.writes:
            seen[access.holder], reads[access.holder] = last_write, access
            if last_write is not None and access.value != last_write.value:
                sentence = "what was read is not what was written last"
                yield _access_finding(resource, sentence, (last_write, access))
            continue
        if access.holder in seen and seen[access.holder] is not last_write and last_write:
            sentence = f"the update of {last_write.holder} was lost"
            lost = (reads[access.holder], last_write, access)
            yield _access_finding(resource, sentence, lost)
        last_write = access
        if access.holder in seen:
            seen[access.holder] = access


# Words


def _token(holding: Holding) -> int:
    return -1 if holding.token is None else holding.token


def _finding(lock: str, sentence: str, holdings: Iterable[Holding]) -> Finding:
    rows = [
        (
            one.holder,
            f"asked {one.asked:.6f}",
            f"held {one.acquired:.6f} .. {one.until:.6f}",
            "" if one.token is None else f"token {one.token}",
        )
        for one in holdings
    ]
    return Finding(CHECKER, f"lock {lock}", sentence, aligned(rows))


def _access_finding(resource: str, sentence: str, accesses: Iterable[Access]) -> Finding:
    rows = [
        (
            one.holder,
            "wrote" if one.writes else "read",
            quoted(one.value),
            "" if one.token is None else f"token {one.token}",
            "" if one.accepted else "refused",
        )
        for one in accesses
    ]
    return Finding(CHECKER, f"resource {resource}", sentence, aligned(rows))
