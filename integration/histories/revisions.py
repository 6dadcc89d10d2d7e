"""Checks the revisions of all keys: each revision belongs to one write, and all results are
consistent.

This check is cheap because it needs no search. The check uses reads of every level. Different keys
are compared, too, while the search checks each key separately. If the results of a store contain no
revisions, there is nothing to check.
"""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import zip_longest

from integration.histories.findings import Anomaly, aligned, quoted, row_of
from integration.histories.history import (
    Completion,
    Delete,
    Existed,
    Found,
    Get,
    History,
    Item,
    Operation,
    Put,
    changes_something,
    done_steps,
    steps_of,
)

CHECKER = "revisions"
FINDINGS_MAX = 10  # one defect usually causes many findings


@dataclass(frozen=True, slots=True)
class Version:
    """A key at one revision. `item` is None if the key was deleted. `reported_by` is the operation
    or the name of the watcher that showed it."""

    key: str
    revision: int
    item: Item | None
    reported_by: Operation | str


def check_revisions(history: History) -> list[Anomaly]:
    """Returns at most FINDINGS_MAX inconsistencies, or an empty list if all results are
    consistent."""
    findings = [*_check(history)]
    return findings[:FINDINGS_MAX]


def _check(history: History) -> Iterator[Anomaly]:
    done = [o for o in history.operations if o.outcome is Completion.OK and o.result is not None]
    versions = [*known_versions(history)]
    yield from _check_numbers(versions)
    yield from _check_versions(versions)
    yield from _check_owners(done, versions)
    yield from _check_reads(done, versions)
    yield from _check_absences(done, versions, _unplaced_deletes(history))
    yield from _check_real_time(done)


# What is known


def known_versions(history: History) -> Iterator[Version]:
    """Yields everything that results and events show about a key at the revision of a change."""
    for operation in history.operations:
        if operation.outcome is Completion.OK and operation.result is not None:
            yield from _reported_versions(operation)
    for watch in history.watches:
        for _, batch in watch.batches:
            for change in batch:
                item = None
                if change.value is not None:
                    item = Item(
                        change.value, change.mod_revision, change.create_revision, change.version
                    )
                yield Version(change.key, change.mod_revision, item, watch.watcher)


def _reported_versions(operation: Operation) -> Iterator[Version]:
    call, result = operation.call, operation.result
    steps = done_steps(call, result) or ()
    answers = result.answers if result is not None else ()
    for step, answer in zip(steps, answers, strict=False):
        item = answer.item if isinstance(answer, Found) else None
        if item is not None and item.mod_revision is not None:
            yield Version(step.key, item.mod_revision, item, operation)
    yield from _written_versions(operation)


def _written_versions(operation: Operation) -> Iterator[Version]:
    """Yields the certain writes of the operation at its revision. For each key, yields only the
    last write."""
    result = operation.result
    if result is None or result.revision is None:
        return
    last: dict[str, Item | None] = {}
    steps = done_steps(operation.call, result) or ()
    answers = result.answers or (None,) * len(steps)
    for step, answer in zip(steps, answers, strict=True):
        if isinstance(step, Put):
            last[step.key] = Item(step.value, result.revision)
        elif not isinstance(step, Get):
            existed = answer == Existed(True) or (isinstance(answer, Found) and answer.item)
            if existed:
                last[step.key] = None
    for key, item in last.items():
        yield Version(key, result.revision, item, operation)


def _unplaced_deletes(history: History) -> dict[str, float]:
    """Returns, by key, when the first operation began that may have deleted the key at an unknown
    revision."""
    began: dict[str, float] = {}
    for operation in history.operations:
        if operation.changes_nothing:
            continue
        result = operation.result
        steps = done_steps(operation.call, result) or steps_of(operation.call)
        answers = result.answers if result is not None and result.revision is not None else ()
        for step, answer in zip_longest(steps, answers):
            if isinstance(step, Delete) and answer is None:
                began[step.key] = min(operation.invoked, began.get(step.key, math.inf))
    return began


class _Changes:
    """The known versions of each key, in the order of their revisions."""

    def __init__(self, versions: Iterable[Version]) -> None:
        self._by_key: defaultdict[str, list[Version]] = defaultdict(list)
        for version in sorted(versions, key=lambda one: one.revision):
            self._by_key[version.key].append(version)

    def last_or_none(self, key: str, upto: int) -> Version | None:
        versions = self._by_key[key]
        count = bisect_right(versions, upto, key=lambda one: one.revision)
        return versions[count - 1] if count else None


# Checks


def _check_numbers(versions: Iterable[Version]) -> Iterator[Anomaly]:
    """Checks the version numbers. A new key has version 1, and each change adds one."""
    for version in versions:
        item = version.item
        if item is None or item.create_revision is None or item.version is None:
            continue
        later = version.revision - item.create_revision
        if not (1 <= item.version <= later + 1) or (item.version == 1) != (later == 0):
            sentence = (
                f"version {item.version} at revision {version.revision}, "
                f"created at {item.create_revision}"
            )
            yield _finding(version.key, sentence, (version.reported_by,))


def _check_versions(versions: Iterable[Version]) -> Iterator[Anomaly]:
    """Checks that a key at one revision looks the same to all clients."""
    known: dict[tuple[str, int], Version] = {}
    for version in versions:
        place = (version.key, version.revision)
        first = known.setdefault(place, version)
        if not _agree(first.item, version.item):
            sentence = (
                f"at revision {version.revision} it was {_words(version)}, and {_words(first)}"
            )
            yield _finding(version.key, sentence, (first.reported_by, version.reported_by))
        elif first.item is not None and first.item.version is None:
            known[place] = version  # this version may contain more numbers


def _agree(one: Item | None, other: Item | None) -> bool:
    if one is None or other is None:
        return one is other
    pairs = [(one.create_revision, other.create_revision), (one.version, other.version)]
    numbers_agree = all(a is None or b is None or a == b for a, b in pairs)
    return one.value == other.value and numbers_agree


def _check_owners(done: Iterable[Operation], versions: Iterable[Version]) -> Iterator[Anomaly]:
    """Checks that no two writes share a revision, and that a write changes only its own keys."""
    owners: dict[int, Operation] = {}
    for operation in done:
        revision = _own_revision(operation)
        if revision is None:
            continue
        other = owners.setdefault(revision, operation)
        if other is not operation:
            sentence = f"two writes got the revision {revision}"
            yield _finding("all keys", sentence, (other, operation))
    for version in versions:
        owner = owners.get(version.revision)
        if owner is not None and version.key not in _written_keys(owner):
            sentence = f"{version.key} changed at revision {version.revision}, of another write"
            yield _finding(version.key, sentence, (owner, version.reported_by))


def _own_revision(operation: Operation) -> int | None:
    """Returns the revision that the operation certainly created, or None."""
    result = operation.result
    steps = done_steps(operation.call, result) or ()
    if result is None or result.revision is None or not changes_something(steps):
        return None
    if any(isinstance(step, Put) for step in steps):
        return result.revision
    existed = any(
        answer == Existed(True) or (isinstance(answer, Found) and answer.item is not None)
        for step, answer in zip(steps, result.answers, strict=False)
        if not isinstance(step, Get)
    )
    return result.revision if existed else None


def _written_keys(operation: Operation) -> set[str]:
    steps = done_steps(operation.call, operation.result) or ()
    return {step.key for step in steps if not isinstance(step, Get)}


def _check_reads(done: Iterable[Operation], versions: Iterable[Version]) -> Iterator[Anomaly]:
    """Checks that a read at a revision shows the last write up to this revision."""
    changes = _Changes(versions)
    for operation, upto in _with_read_revisions(done):
        for key, item in _read_items(operation):
            mod = None if item is None else item.mod_revision
            if mod is None:
                continue
            if mod > upto:
                sentence = f"a change at {mod} was read of a store at {upto}"
                yield _finding(key, sentence, (operation,))
                continue
            missed = changes.last_or_none(key, upto)
            if missed is not None and missed.revision > mod:
                sentence = f"at revision {upto} it was {_words(missed)}, and was read as of {mod}"
                yield _finding(key, sentence, (missed.reported_by, operation))


def _check_absences(
    done: Iterable[Operation], versions: Iterable[Version], deletes: Mapping[str, float]
) -> Iterator[Anomaly]:
    """Checks that a key that was read as absent can have been deleted since its last known put.
    `deletes` is the result of `_unplaced_deletes`."""
    changes = _Changes(versions)
    for operation, upto in _with_read_revisions(done):
        for key in (key for key, item in _read_items(operation) if item is None):
            last = changes.last_or_none(key, upto)
            if last is None or last.item is None:
                continue
            has_delete_begun = deletes.get(key, math.inf) <= operation.returned
            if not (has_delete_begun and last.revision < upto):
                sentence = f"at revision {upto} it was {_words(last)}, and was read as absent"
                yield _finding(key, sentence, (last.reported_by, operation))


def _with_read_revisions(done: Iterable[Operation]) -> Iterator[tuple[Operation, int]]:
    """Yields the operations with the revision of the store before their own writes."""
    for operation in done:
        result = operation.result
        if result is not None and result.revision is not None:
            yield operation, result.revision - (_own_revision(operation) is not None)


def _read_items(operation: Operation) -> Iterator[tuple[str, Item | None]]:
    """Yields the keys that the operation had not changed before it read them."""
    call, result = operation.call, operation.result
    touched = set()
    steps = done_steps(call, result) or ()
    for step, answer in zip(steps, result.answers if result else (), strict=False):
        if isinstance(answer, Found) and step.key not in touched:
            yield step.key, answer.item
        if not isinstance(step, Get):
            touched.add(step.key)


def _check_real_time(done: Iterable[Operation]) -> Iterator[Anomaly]:
    """Checks that the revision of the store never decreases, over all keys."""
    reported = [o for o in done if o.is_linearizable and o.result and o.result.revision is not None]
    by_end = sorted(reported, key=lambda operation: operation.returned)
    position, latest, latest_of = 0, -math.inf, None
    for operation in sorted(reported, key=lambda one: one.invoked):
        while position < len(by_end) and by_end[position].returned < operation.invoked:
            revision = _revision(by_end[position])
            if revision > latest:
                latest, latest_of = revision, by_end[position]
            position += 1
        least = latest + (_own_revision(operation) is not None)
        if latest_of is not None and _revision(operation) < least:
            sentence = f"revision {_revision(operation)} was reported after {latest}"
            yield _finding("all keys", sentence, (latest_of, operation))


def _revision(operation: Operation) -> int:
    result = operation.result
    return 0 if result is None or result.revision is None else result.revision


# Words


def _words(version: Version) -> str:
    if version.item is None:
        return "deleted"
    return quoted(version.item.value) + (
        "" if version.item.version is None else f" (version {version.item.version})"
    )


def _finding(subject: str, sentence: str, reported_by: Iterable[Operation | str]) -> Anomaly:
    rows = [
        ("", f"watcher {one}", "", "", "") if isinstance(one, str) else row_of(one)
        for one in reported_by
    ]
    return Anomaly(CHECKER, subject, sentence, aligned(rows))
