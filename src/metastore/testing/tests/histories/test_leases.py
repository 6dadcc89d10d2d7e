"""The check of leases detects leases that end too early or too late, or that exist again after
their end.
"""

import pytest

from metastore.testing.histories import History, Lease, LeaseBounds, Look, Span
from metastore.testing.histories.leases import check_leases


def lease(**fields: object) -> Lease:
    made = Lease(name="7", ttl_s=10.0, granted=Span(0, 1))
    for name, value in fields.items():
        setattr(made, name, value)
    return made


def sentences(one: Lease, bounds: LeaseBounds | None = None) -> list[str]:
    return [finding.sentence for finding in check_leases(History.of(one), bounds)]


def gone(asked: float, answered: float) -> list[Look]:
    return [Look(asked, answered, False)]


def there(asked: float, answered: float) -> list[Look]:
    return [Look(asked, answered, True)]


def test_a_lease_must_not_end_before_its_ttl_is_over() -> None:
    assert not sentences(lease(looks=gone(9, 10)))
    assert sentences(lease(looks=gone(8, 9.9))) == [
        "gone at 9.900000, and promised until 10.000000"
    ]


def test_a_renewal_extends_a_lease_from_the_time_of_its_request() -> None:
    renewed = [Span(5, 8)]
    assert not sentences(lease(renewals=renewed, looks=gone(14, 15)))
    assert sentences(lease(renewals=renewed, looks=gone(13, 14.9)))


def test_a_renewal_with_an_unknown_outcome_does_not_extend_the_guaranteed_time() -> None:
    assert not sentences(lease(maybe_renewals=[Span(5)], looks=gone(10, 11)))


def test_a_successful_renewal_of_an_expired_lease_is_a_violation() -> None:
    assert sentences(lease(looks=gone(11, 12), renewals=[Span(13, 14)]))


def test_a_revoked_lease_may_end_early_and_must_end_with_the_revocation() -> None:
    assert not sentences(lease(revoked=Span(2), looks=gone(3, 4)))
    assert sentences(lease(revoked=Span(5), looks=gone(3, 4)))
    assert sentences(lease(revoked=Span(2, 3), looks=there(4, 5))) == [
        "still there after it was revoked"
    ]
    assert not sentences(lease(revoked=Span(2, 5), looks=there(4, 5)))


def test_a_lease_may_end_early_by_the_configured_clock_error() -> None:
    assert not sentences(lease(looks=gone(8, 9.9)), LeaseBounds(early_s=0.2))


def test_a_late_end_of_a_lease_is_a_violation_only_if_a_limit_is_configured() -> None:
    late = lease(looks=there(16.1, 17))
    assert not sentences(late)
    assert sentences(late, LeaseBounds(late_s=5))
    assert not sentences(lease(looks=there(15.9, 17)), LeaseBounds(late_s=5))


def test_every_possible_renewal_allows_a_lease_to_end_later() -> None:
    late = there(16.1, 17)
    assert not sentences(lease(maybe_renewals=[Span(5)], looks=late), LeaseBounds(late_s=5))
    assert not sentences(lease(renewals=[Span(5, 6)], looks=late), LeaseBounds(late_s=5))


@pytest.mark.parametrize("first", [there(14, 15), gone(14, 15)])
def test_a_lease_that_exists_again_after_its_end_is_a_violation(first: list[Look]) -> None:
    again = lease(looks=[*gone(11, 12), *first])
    assert bool(sentences(again)) == first[0].is_there
    beside = lease(looks=[*gone(11, 12), *there(11, 12)])
    assert not sentences(beside)
