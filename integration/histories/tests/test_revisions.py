"""The check of revisions over all keys detects replies that cannot come from a single store."""

from dataclasses import replace

from integration.histories.history import (
    Change,
    Completion,
    Delete,
    Existed,
    Get,
    Operation,
    Put,
    Result,
    Txn,
    Watch,
)
from integration.histories.revisions import FINDINGS_MAX, check_revisions
from integration.histories.tests.short_histories import (
    found,
    history_of,
    ok,
)


def put(at: float, key: str, value: str, revision: int) -> Operation:
    return ok("a", at, at + 0.5, Put(key, value), Result(revision=revision))


def get(at: float, key: str, value: str | None, revision: int, mod: int | None = None) -> Operation:
    return ok("b", at, at + 0.5, Get(key), found(value, mod_revision=mod, revision=revision))


def sentences(*operations: Operation) -> list[str]:
    return [finding.sentence for finding in check_revisions(history_of(*operations))]


def test_replies_with_consistent_revisions_are_valid() -> None:
    both = Txn((), (Put("x", "3"), Put("y", "3"), Get("x")))
    reported = found("3", mod_revision=4, revision=4).answers
    assert not sentences(
        put(0, "x", "1", 2),
        put(1, "y", "1", 3),
        get(2, "x", "1", 3, 2),
        ok("a", 3, 3.5, both, Result((None, None, *reported), True, 4)),
        get(4, "y", "3", 4, 4),
        ok("a", 5, 5.5, Delete("x"), Result((Existed(True),), revision=5)),
        ok("a", 6, 6.5, Delete("x"), Result((Existed(False),), revision=5)),
        get(7, "x", None, 5),
    )


def test_two_writes_do_not_share_a_revision() -> None:
    assert "two writes got the revision 2" in sentences(put(0, "x", "1", 2), put(0, "y", "1", 2))
    gone = ok("a", 0, 1, Delete("x"), Result((Existed(True),), revision=2))
    assert "two writes got the revision 2" in sentences(gone, put(0, "y", "1", 2))
    nothing = ok("a", 0, 1, Delete("x"), Result((Existed(False),), revision=2))
    assert not sentences(nothing, put(0, "y", "1", 2))


def test_a_revision_that_decreases_between_requests_for_different_keys_is_a_violation() -> None:
    assert sentences(get(0, "x", None, 5), get(1, "y", None, 4)) == [
        "revision 4 was reported after 5"
    ]
    assert sentences(put(0, "x", "1", 5), get(1, "y", None, 4)) == [
        "revision 4 was reported after 5"
    ]
    assert sentences(get(0, "x", None, 5), put(1, "y", "1", 5)) == [
        "revision 5 was reported after 5"
    ]
    assert not sentences(get(0, "x", None, 5), get(0.2, "y", None, 4))
    assert not sentences(get(0, "x", None, 5), get(1, "y", None, 5), put(2, "y", "1", 6))


def test_a_local_read_may_be_of_an_earlier_revision() -> None:
    local = Operation(
        client="c", call=Get("y"), invoked=1, returned=2, outcome=Completion.OK,
        result=found(None, revision=4), is_linearizable=False,
    )  # fmt: skip
    assert not sentences(get(0, "x", None, 5), local)


def test_a_read_shows_the_last_change_up_to_its_revision() -> None:
    writes = (put(0, "x", "1", 2), put(1, "x", "2", 3))
    assert sentences(*writes, get(2, "x", "1", 3, 2)) == [
        "at revision 3 it was '2', and was read as of 2"
    ]
    assert not sentences(*writes, get(0.7, "x", "1", 2, 2))


def test_a_local_read_also_shows_the_last_change_up_to_its_revision() -> None:
    local = Operation(
        client="c", call=Get("x"), invoked=9, returned=10, outcome=Completion.OK,
        result=found("1", mod_revision=2, revision=3), is_linearizable=False,
    )  # fmt: skip
    assert sentences(put(0, "x", "1", 2), put(1, "x", "2", 3), local) == [
        "at revision 3 it was '2', and was read as of 2"
    ]


def read_as_absent(revision: int) -> Operation:
    return replace(get(9, "x", None, revision), is_linearizable=False)


def test_a_local_read_finds_a_key_between_its_put_and_its_deletion() -> None:
    gone = ok("a", 1, 2, Delete("x"), Result((Existed(True),), revision=4))
    writes = (put(0, "x", "1", 2), gone)
    assert sentences(*writes, read_as_absent(3)) == [
        "at revision 3 it was '1', and was read as absent"
    ]
    assert not sentences(*writes, read_as_absent(1), read_as_absent(4))


def test_a_delete_with_an_unknown_outcome_explains_an_absence_only_if_it_can_precede_it() -> None:
    written, unknown = put(0, "x", "1", 2), Operation(client="c", call=Delete("x"), invoked=1)
    assert not sentences(written, unknown, read_as_absent(3))
    assert sentences(written, unknown, read_as_absent(2)) == [
        "at revision 2 it was '1', and was read as absent"
    ]
    assert sentences(written, replace(unknown, invoked=20), read_as_absent(3)) == [
        "at revision 3 it was '1', and was read as absent"
    ]
    assert sentences(written, replace(unknown, call=Delete("y")), read_as_absent(3)) == [
        "at revision 3 it was '1', and was read as absent"
    ]
    assert sentences(written, replace(unknown, outcome=Completion.FAILED), read_as_absent(3)) == [
        "at revision 3 it was '1', and was read as absent"
    ]


def test_a_read_of_a_change_after_the_revision_of_the_store_is_a_violation() -> None:
    assert sentences(get(0, "x", "1", 3, 4)) == ["a change at 4 was read of a store at 3"]


def test_different_contents_of_a_key_at_the_same_revision_are_a_violation() -> None:
    assert sentences(put(0, "x", "1", 2), get(1, "x", "2", 2, 2)) == [
        "at revision 2 it was '2', and '1'"
    ]
    one = ok("b", 0, 1, Get("x"), found("1", mod_revision=2, version=1))
    other = ok("b", 0, 1, Get("x"), found("1", mod_revision=2, version=2))
    assert sentences(one, other) == ["at revision 2 it was '1' (version 2), and '1' (version 1)"]
    assert not sentences(one, one)
    gone = ok("a", 0, 1, Delete("x"), Result((Existed(True),), revision=2))
    assert sentences(gone, get(1, "x", "1", 2, 2)) == ["at revision 2 it was '1', and deleted"]


def test_a_version_that_contradicts_the_revisions_of_its_key_is_a_violation() -> None:
    def seen(mod: int, create: int, version: int) -> Operation:
        result = found("1", mod_revision=mod, create_revision=create, version=version)
        return ok("b", 0, 1, Get("x"), result)

    assert not sentences(seen(2, 2, 1))
    assert not sentences(seen(4, 2, 3))
    assert not sentences(seen(4, 2, 2))
    wrong = [(2, 2, 2), (4, 2, 1), (4, 2, 4), (2, 3, 1), (2, 2, 0)]
    assert [len(sentences(seen(*numbers))) for numbers in wrong] == [1] * len(wrong)


def test_a_difference_between_a_watch_event_and_a_reply_is_a_violation() -> None:
    change = Change(key="x", value="2", mod_revision=2)
    watch = Watch(watcher="w", batches=[(1.0, (change,))])
    findings = check_revisions(history_of(put(0, "x", "1", 2), watch))
    assert "watcher w" in "\n".join(findings[0].lines)


def test_a_write_changes_only_its_own_keys() -> None:
    assert sentences(put(0, "x", "1", 2), get(1, "y", "1", 2, 2)) == [
        "y changed at revision 2, of another write"
    ]


def test_the_number_of_reported_violations_is_limited() -> None:
    many = [get(1, "x", "2", 2, 2) for _ in range(1000)]
    assert len(sentences(put(0, "x", "1", 2), *many)) == FINDINGS_MAX
