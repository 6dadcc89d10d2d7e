"""Checks that watches received every change exactly once, completely and in order.

The expected changes come from acknowledged writes, from reads, and from other watches. A watch may
end if it reports its end, but it must not omit a change.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator

from integration.histories.findings import Anomaly, aligned, quoted
from integration.histories.history import Change, History, Watch
from integration.histories.revisions import Version, known_versions

CHECKER = "watches"
LINES_MAX = 8


def check_watches(history: History) -> list[Anomaly]:
    """Returns the violations: missing, duplicate, incomplete or unordered changes."""
    if not history.watches:
        return []
    versions = sorted(known_versions(history), key=lambda version: version.revision)
    findings: list[Anomaly] = []
    for watch in history.watches:
        findings += _check_order(watch)
        findings += _check_complete(watch, versions)
        findings += _check_ending(watch)
    return [*findings, *_check_chains(history)]


def _check_order(watch: Watch) -> Iterator[Anomaly]:
    """Checks the batches. Each batch must have a single revision, and revisions must increase. All
    changes must belong to the watched keys and must not be older than the start."""
    last = watch.start_revision - 1
    for _, batch in watch.batches:
        revisions = {change.mod_revision for change in batch}
        if len(revisions) != 1:
            yield _finding(watch, f"one batch has the revisions {sorted(revisions)}", batch)
        for change in batch:
            if not watch.covers(change.key):
                yield _finding(watch, f"{change.key} was not asked for", batch)
        keys = [change.key for change in batch]
        if len(set(keys)) != len(keys):
            yield _finding(watch, "a key twice in one revision", batch)
        if not revisions:
            continue
        least = min(revisions)
        if least < watch.start_revision:
            yield _finding(watch, f"revision {least}, before the start", batch)
        elif least <= last:
            word = "twice" if least == last else f"after {last}"
            yield _finding(watch, f"revision {least} was shown {word}", batch)
        last = max(last, *revisions)


def _check_complete(watch: Watch, versions: list[Version]) -> Iterator[Anomaly]:
    """Checks that the watch received all known changes between its start and the revision that it
    reached."""
    reached = watch.reached()
    if watch.compacted_revision is None and reached < watch.must_reach:
        sentence = f"it is at revision {reached}, and had to come to {watch.must_reach}"
        if _is_owed(watch, versions, reached):
            yield _finding(watch, sentence, ())
    shown = {(c.mod_revision, c.key) for _, batch in watch.batches for c in batch}
    revisions = [version.revision for version in versions]
    first = bisect_left(revisions, watch.start_revision)
    missing: dict[tuple[int, str], Version] = {}
    for version in versions[first : bisect_right(revisions, reached)]:
        place = (version.revision, version.key)
        if watch.covers(version.key) and place not in shown:
            missing.setdefault(place, version)
    if missing:
        rows = [_version_row(version) for version in list(missing.values())[:LINES_MAX]]
        sentence = f"{len(missing)} changes up to revision {reached} were not shown"
        yield Anomaly(CHECKER, f"watcher {watch.watcher}", sentence, aligned(rows))


def _is_owed(watch: Watch, versions: list[Version], reached: int) -> bool:
    """Returns whether a change is still missing. A watch without new changes does not need to
    report its progress."""
    return any(
        reached < version.revision <= watch.must_reach and watch.covers(version.key)
        for version in versions
    )


def _check_ending(watch: Watch) -> Iterator[Anomaly]:
    """Checks that the watch ended as compacted only if it still needed the compacted revisions."""
    if watch.compacted_revision is not None and watch.compacted_revision <= watch.reached():
        sentence = (
            f"it ended as compacted before revision {watch.compacted_revision}, "
            f"though it had reached {watch.reached()}"
        )
        yield _finding(watch, sentence, ())


def _check_chains(history: History) -> Iterator[Anomaly]:
    """Checks the versions of each key. With each change the version increases by one, or starts
    again after a deletion."""
    for watch in history.watches:
        last: defaultdict[str, Change | None] = defaultdict(lambda: None)
        for _, batch in watch.batches:
            for change in batch:
                before = last[change.key]
                if before is not None and not _follows(before, change):
                    words = f"{change.key} at {change.mod_revision} does not follow what it was"
                    yield _finding(watch, words, (before, change))
                last[change.key] = change


def _follows(before: Change, change: Change) -> bool:
    if change.value is None:
        return before.value is not None  # only an existing key can be deleted
    is_new = before.value is None
    create = change.mod_revision if is_new else before.create_revision
    version = 1 if is_new else None if before.version is None else before.version + 1
    create_fits = (
        change.create_revision is None or create is None or create == change.create_revision
    )
    return create_fits and (change.version is None or version is None or version == change.version)


# Words


def _version_row(version: Version) -> tuple[str, ...]:
    value = "deleted" if version.item is None else quoted(version.item.value)
    reported_by = version.reported_by
    source = (
        f"watcher {reported_by}" if isinstance(reported_by, str) else f"client {reported_by.client}"
    )
    return f"revision {version.revision}", version.key, value, f"known from {source}"


def _finding(watch: Watch, sentence: str, batch: tuple[Change, ...]) -> Anomaly:
    rows = [
        (f"revision {c.mod_revision}", c.key, "deleted" if c.value is None else quoted(c.value))
        for c in batch[:LINES_MAX]
    ]
    lines = aligned(rows) if rows else ()
    return Anomaly(CHECKER, f"watcher {watch.watcher}", sentence, lines)
