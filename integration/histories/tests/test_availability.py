"""Each bound of availability.py, just kept and just broken."""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from integration.histories.availability import Promise, Sample, Write, violations
from metastore.health.verdict import Health

SOUND = Promise(election_timeout_s=1.0, sync_s=0.0, failovers=0)
FAILOVER = replace(SOUND, failovers=1)
PROMPT = [Write(second, second + 0.1) for second in range(40)]


def broken(
    promise: Promise = SOUND,
    writes: Sequence[Write] = PROMPT,
    **fields: Callable[[int], object],
) -> list[str]:
    """Returns the names of the broken bounds. `fields` give the samples' values by the second."""
    samples = [
        replace(Sample(at_s, 1, Health.HEALTHY), **{k: of(at_s) for k, of in fields.items()})
        for at_s in range(40)
    ]
    return [text.partition(":")[0] for text in violations(promise, writes, samples)]


def test_a_write_may_take_ten_election_timeouts() -> None:
    assert not broken(writes=[Write(1, 11), Write(-50, 10), Write(30)])
    assert broken(writes=[Write(1, 11.1)]) == ["progress"]
    assert broken(writes=[]) == ["progress"]
    assert broken(writes=[Write(28)]) == ["progress"]


def test_a_slow_majority_gets_more_time() -> None:
    slow = replace(SOUND, sync_s=1.0)
    assert not broken(slow, [Write(1, 20)])
    assert broken(slow, [Write(1, 30)]) == ["progress"]


def test_only_the_truth_is_promised_without_a_majority() -> None:
    lost = replace(SOUND, sync_s=math.inf)
    assert broken(lost, [Write(1)], term=lambda at_s: min(at_s, 30), useless=lambda _: {1}) == [
        "truth"
    ]


def test_a_term_needs_a_cause() -> None:
    assert broken(term=lambda at_s: min(at_s, 1)) == ["calm"]
    assert not broken(FAILOVER, term=lambda at_s: min(at_s, 1))
    assert broken(FAILOVER, term=lambda at_s: min(at_s, 9)) == ["calm"]


def test_only_a_hiccup_explains_a_late_term() -> None:
    def late(at_s: int) -> int:
        return at_s // 30

    assert broken(FAILOVER, term=late) == ["calm"]
    assert not broken(term=late, hiccups=late)


def test_a_useless_voter_must_show_in_the_verdict_after_a_while() -> None:
    assert not broken(useless=lambda at_s: {at_s // 15})
    assert not broken(useless=lambda _: {2}, health=lambda _: Health.DEGRADED)
    assert broken(useless=lambda _: {2}) == ["truth"]


def test_the_verdict_is_unavailable_only_while_writes_wait() -> None:
    def health(at_s: int) -> Health:
        return Health.UNAVAILABLE if 20 <= at_s <= 22 else Health.HEALTHY

    assert broken(health=health) == ["truth"]
    assert not broken(health=health, term=lambda at_s: at_s // 22, hiccups=lambda at_s: at_s // 22)
    assert not broken(writes=[*PROMPT, Write(15, 22)], health=health)
