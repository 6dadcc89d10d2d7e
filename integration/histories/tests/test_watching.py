"""The check of watches accepts complete watches, and detects each kind of error."""

from dataclasses import replace

from integration.histories.checking import check
from integration.histories.history import Change, Operation, Put, Result, Watch
from integration.histories.tests.short_histories import history_of, ok
from integration.histories.watching import check_watches


def put(key: str, value: str, revision: int) -> Operation:
    return ok("a", revision, revision + 0.5, Put(key, value), Result(revision=revision))


def change(key: str, revision: int, version: int = 1, create: int | None = None) -> Change:
    create = revision if create is None else create
    return Change(
        key=key, value=f"{revision}", mod_revision=revision, version=version,
        create_revision=create,
    )  # fmt: skip


def gone(key: str, revision: int) -> Change:
    return Change(key=key, value=None, mod_revision=revision, version=0)


WRITES = [put("x", "2", 2), put("y", "3", 3), put("x", "4", 4)]
ALL = (change("x", 2), change("y", 3), change("x", 4, 2, 2))


def watch(*changes: Change, **fields: object) -> Watch:
    batches = [(float(one.mod_revision), (one,)) for one in changes]
    made = Watch(watcher="w", batches=batches)
    return replace(made, **fields)  # type: ignore[arg-type]


def sentences(*watches: Watch) -> list[str]:
    history = history_of(*WRITES, *watches)
    return [finding.sentence for finding in check_watches(history)]


def test_a_complete_watch_is_valid() -> None:
    assert not sentences(watch(*ALL))
    assert not sentences(watch(*ALL, must_reach=4))
    assert not sentences(watch())
    assert not check(history_of(*WRITES, watch(*ALL)))


def test_a_missing_watch_event_is_detected() -> None:
    assert sentences(watch(ALL[0], ALL[2])) == ["1 changes up to revision 4 were not shown"]


def test_missing_events_at_the_end_are_detected_if_the_watch_had_to_receive_them() -> None:
    assert not sentences(watch(*ALL[:2]))
    assert sentences(watch(*ALL[:2], must_reach=4)) == ["it is at revision 3, and had to come to 4"]
    assert sentences(watch(*ALL[:2], progress_revision=4))


def test_a_watch_needs_no_event_for_changes_outside_its_range() -> None:
    assert not sentences(watch(ALL[1], first_key="y", end_key=None, must_reach=4))


def test_a_watch_must_contain_exactly_the_changes_of_its_range() -> None:
    assert not sentences(watch(ALL[0], ALL[2], first_key="x", end_key="y"))
    assert not sentences(watch(ALL[0], ALL[2], first_key="x", end_key=None))
    assert "y was not asked for" in sentences(watch(*ALL, first_key="x", end_key="y"))
    assert not sentences(watch(*ALL[1:], first_key="x", start_revision=3))
    assert sentences(watch(*ALL, start_revision=3)) == ["revision 2, before the start"]


def test_duplicate_and_unordered_watch_events_are_detected() -> None:
    assert "revision 3 was shown twice" in sentences(watch(*ALL[:2], ALL[1], ALL[2]))
    assert "revision 3 was shown after 4" in sentences(watch(ALL[0], ALL[2], ALL[1]))
    whole = watch(batches=[(1.0, (ALL[0], ALL[0])), (2.0, ALL[1:2]), (3.0, ALL[2:])])
    assert "a key twice in one revision" in sentences(whole)


def test_all_changes_of_a_revision_must_arrive_in_one_batch() -> None:
    pair = (change("x", 5, 3, 2), change("y", 5, 2, 3))
    assert not sentences(watch(batches=[*watch(*ALL).batches, (5.0, pair)]))
    torn = watch(batches=[*watch(*ALL).batches, (5.0, pair[:1]), (5.0, pair[1:])])
    assert "revision 5 was shown twice" in sentences(torn)
    mixed = watch(batches=[(4.0, ALL)])
    assert "one batch has the revisions [2, 3, 4]" in sentences(mixed)


def test_an_event_that_only_another_watch_received_is_detected_as_missing() -> None:
    more = watch(*ALL, change("z", 5))
    assert sentences(more, watch(*ALL, progress_revision=5))


def test_a_watch_that_reported_its_end_needs_no_further_events() -> None:
    assert not sentences(watch(*ALL[:2], compacted_revision=5, must_reach=4))
    assert sentences(watch(*ALL, compacted_revision=4))


def test_watch_events_with_inconsistent_versions_are_detected() -> None:
    assert sentences(watch(*ALL, change("x", 5, 4, 2)))
    assert not sentences(watch(*ALL, change("x", 5, 3, 2)))
    assert sentences(watch(*ALL, change("x", 5, 3, 5)))
    assert not sentences(watch(*ALL, gone("x", 5), change("x", 6)))
    assert sentences(watch(*ALL, gone("x", 5), change("x", 6, 2)))
    assert sentences(watch(*ALL, gone("x", 5), gone("x", 6)))


def test_a_watch_event_proves_that_a_write_with_an_unknown_outcome_was_applied() -> None:
    """The event contains the revision of the write, so the write cannot take effect again later."""
    unknown = Operation(client="u", call=Put("x", "5"), invoked=0)
    later = ok("a", 7, 8, Put("x", "6"), Result(revision=6))
    seen = watch(*ALL, change("x", 5, 3, 2), change("x", 6, 4, 2))
    history = history_of(*WRITES, unknown, later, seen)
    assert not check(history)
    again = history_of(*WRITES, unknown, later, watch(*ALL, change("x", 6, 3, 2)), seen)
    assert check(again)
