"""The checks of locks and of resource growth accept valid records and detect each kind of error."""

from pathlib import Path

import pytest
from fault_runs.checks.growth import MORE_MAX, SAMPLES_MIN, WARM_UP_SHARE, Sample, trends
from fault_runs.checks.locks import Holding, check_lock
from fault_runs.clients.fenced_register import Access, FencedRegister, StaleToken, accesses

GOOD = [Holding("a", 5, 0.0, 1.0), Holding("b", 7, 2.0, 3.0), Holding("a", 9, 4.0, 4.0)]


def access(token: int, kind: str, value: int, *, accepted: bool = True) -> Access:
    return Access("holder", token, kind, value, accepted, 0.0)


def problems(*some: Access) -> str:
    return "\n".join(check_lock("lock", [], some))


def test_consecutive_lock_holders_are_accepted() -> None:
    assert not check_lock("lock", GOOD, [])


def test_two_lock_holders_at_the_same_time_are_detected() -> None:
    assert "two were sure" in check_lock("lock", [*GOOD, Holding("c", 8, 2.5, 2.6)], [])[0]


def test_a_fencing_token_that_two_holders_received_is_detected() -> None:
    assert "given twice" in check_lock("lock", [*GOOD, Holding("c", 9, 5.0, 6.0)], [])[0]


def test_a_fencing_token_lower_than_that_of_an_earlier_holder_is_detected() -> None:
    assert "token 6 after 9" in check_lock("lock", [*GOOD, Holding("c", 6, 5.0, 6.0)], [])[0]


def test_a_holder_that_resumes_after_a_pause_may_have_an_old_token() -> None:
    assert not check_lock("lock", [*GOOD, Holding("c", 6, 5.0, 5.0)])


def test_an_accepted_outdated_fencing_token_is_detected() -> None:
    good = (access(1, "read", 0), access(1, "write", 1), access(2, "read", 1))
    assert not problems(*good, access(1, "write", 2, accepted=False), access(2, "write", 2))
    assert "token 1 was let in after 2" in problems(*good, access(1, "write", 2))


def test_the_register_refuses_a_token_that_is_too_old(tmp_path: Path) -> None:
    register = FencedRegister(tmp_path / "register")
    assert register.read("a", 1) == 0
    assert register.read("b", 2) == 0
    with pytest.raises(StaleToken):
        register.write("a", 1, 1)
    register.write("b", 2, 1)
    assert not check_lock("lock", [], accesses(tmp_path / "register"))


def test_a_lost_update_of_a_register_that_ignores_fencing_tokens_is_detected(
    tmp_path: Path,
) -> None:
    register = FencedRegister(tmp_path / "register", enforces_tokens=False)
    for holder, token in (("a", 1), ("b", 2)):
        register.read(holder, token)
    register.write("b", 2, 1)
    register.write("a", 1, 1)
    found = check_lock("lock", [], accesses(tmp_path / "register"))
    assert any("the update of b was lost" in problem for problem in found)


@pytest.mark.parametrize("measure", MORE_MAX)
@pytest.mark.parametrize("share", [0.5, 2.0])
def test_resource_growth_is_detected_only_after_the_warm_up(measure: str, share: float) -> None:
    """`share` is the growth in proportion to the allowed growth."""
    count = SAMPLES_MIN * 8
    more = MORE_MAX[measure] * share

    def need(number: int) -> float:
        if number < count * WARM_UP_SHARE:
            return 0.0
        return 5000.0 + (more if number > count * 0.6 else 0.0)

    samples = [Sample("node", number, {measure: need(number)}) for number in range(count)]
    (trend,) = trends(samples)
    assert bool(trend.problems) == (share > 1)
    (trend,) = trends(samples[:20])
    assert not trend.is_judged
