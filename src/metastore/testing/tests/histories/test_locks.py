"""The check of locks detects simultaneous holders, wrong fencing tokens and lost updates."""

from metastore.testing.histories import Access, History, Holding
from metastore.testing.histories.locks import check_locks


def held(
    holder: str, asked: float, acquired: float, until: float, token: int | None = None
) -> Holding:
    return Holding(
        lock="l", holder=holder, asked=asked, acquired=acquired, until=until, token=token
    )


def wrote(holder: str, value: str, token: int | None = None, *, accepted: bool = True) -> Access:
    return Access(
        resource="r", holder=holder, writes=True, value=value, token=token, accepted=accepted
    )


def read(holder: str, value: str, token: int | None = None) -> Access:
    return Access(resource="r", holder=holder, writes=False, value=value, token=token)


def sentences(*entries: Holding | Access) -> list[str]:
    return [finding.sentence for finding in check_locks(History.of(*entries))]


def test_consecutive_lock_holders_are_valid() -> None:
    assert not sentences(held("a", 0, 1, 3, 5), held("b", 0, 3, 4, 6), held("a", 5, 6, 7, 9))


def test_two_lock_holders_at_the_same_time_are_a_violation() -> None:
    assert sentences(held("a", 0, 1, 3), held("b", 0, 2, 4)) == ["two were sure of holding it"]
    assert sentences(held("a", 0, 1, 9), held("b", 0, 2, 3), held("c", 0, 4, 5))
    elsewhere = Holding(lock="m", holder="b", asked=0, acquired=2, until=4)
    assert not sentences(held("a", 0, 1, 3), elsewhere)


def test_a_lock_that_was_held_for_zero_seconds_overlaps_no_other_holder() -> None:
    assert not sentences(held("a", 0, 1, 3), held("b", 0, 2, 2))


def test_a_fencing_token_lower_than_that_of_an_earlier_holder_is_a_violation() -> None:
    assert sentences(held("a", 0, 1, 2, 7), held("b", 3, 4, 5, 6)) == ["token 6 after 7"]
    assert sentences(held("a", 0, 1, 2, 7), held("b", 0.5, 4, 5, 6)) == []


def test_a_fencing_token_that_two_holders_received_is_a_violation() -> None:
    assert sentences(held("a", 0, 1, 2, 7), held("b", 0, 4, 5, 7)) == ["token 7 was given twice"]


def test_a_resource_that_accepts_an_outdated_fencing_token_is_a_violation() -> None:
    assert not sentences(wrote("a", "1", 5), wrote("b", "2", 6), wrote("a", "3", 5, accepted=False))
    assert sentences(wrote("a", "1", 5), wrote("b", "2", 6), wrote("a", "3", 5)) == [
        "token 5 was let in after 6"
    ]
    assert sentences(read("b", "0", 6), wrote("a", "3", 5)) == ["token 5 was let in after 6"]


def test_a_resource_that_refuses_the_highest_fencing_token_is_a_violation() -> None:
    assert sentences(wrote("a", "1", 5), wrote("b", "2", 6, accepted=False)) == [
        "token 6 was refused, the highest so far"
    ]


def test_a_lost_update_is_found_without_tokens() -> None:
    good = [read("a", "0"), wrote("a", "1"), read("b", "1"), wrote("b", "2")]
    assert not sentences(*good)
    lost = [read("a", "0"), read("b", "0"), wrote("b", "1"), wrote("a", "1")]
    assert sentences(*lost) == ["the update of b was lost"]


def test_a_refused_write_is_not_a_lost_update() -> None:
    fenced = [read("a", "0", 5), read("b", "0", 6), wrote("b", "1", 6)]
    assert not sentences(*fenced, wrote("a", "1", 5, accepted=False))


def test_several_writes_of_one_holder_after_one_read_are_not_a_lost_update() -> None:
    assert not sentences(read("a", "0"), wrote("a", "1"), wrote("a", "2"))
    assert sentences(read("a", "0"), wrote("a", "1"), wrote("b", "2"), wrote("a", "3"))


def test_a_resource_that_does_not_return_the_last_write_is_a_violation() -> None:
    assert sentences(wrote("a", "1"), read("b", "0")) == [
        "what was read is not what was written last"
    ]
