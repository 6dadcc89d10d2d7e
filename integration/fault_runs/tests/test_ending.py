"""The checks at the end of a run with faults detect each kind of error."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from integration.fault_runs.ending import check_guarded, check_logs
from integration.fault_runs.locks import (
    FencedRegister,
    Holding,
    StaleToken,
    check_holdings,
    check_locks,
)
from integration.fault_runs.monitor import (
    MORE_MAX,
    SAMPLES_MIN,
    WARM_UP_SHARE,
    Monitor,
    Sample,
    check_terms,
    term_bound,
    trends,
)

LED = "2026 [info ] new leader   leader={node} leaderless_s=1.2 node_id=1 previous=0 term={term}\n"


class Logs:
    """Replaces the machines of a run."""

    def __init__(self, **logs: str) -> None:
        self._logs = {int(name.removeprefix("node")): text for name, text in logs.items()}
        self.node_ids = sorted(self._logs)

    def logs(self, node_id: int) -> str:
        return self._logs[node_id]

    def log_path(self, node_id: int) -> Path:
        return Path(f"node-{node_id}.log")


def status(node_id: int, term: int, state: str = "follower") -> dict[str, Any]:
    about = {"log": {"first_index": 1, "last_index": 0}, "store": {"key_count": 0}}
    return {"node_id": node_id, "term": term, "state": state, **about}


def monitor_of(*statuses: dict[str, Any]) -> Any:
    monitor = Monitor(SimpleNamespace(pids={}), {})  # type: ignore[arg-type]
    for one in statuses:
        monitor._take(one, 0.0)
    return monitor


def check(monitor: Any, logs: Logs, faults: int = 1) -> str:
    problems, _ = check_terms(monitor, logs, faults)  # type: ignore[arg-type]
    return "\n".join([*monitor.problems, *problems])


def test_one_leader_per_term_is_accepted_and_elections_are_counted() -> None:
    logs = Logs(node1=LED.format(node=1, term=2), node2=LED.format(node=2, term=3))
    monitor = monitor_of(status(1, 2, "leader"), status(2, 3, "leader"))
    assert not check(monitor, logs)
    assert check_terms(monitor, logs, 1)[1] == 2  # type: ignore[arg-type]


def test_two_leaders_in_one_term_are_detected_in_statuses_and_in_logs() -> None:
    both = monitor_of(status(1, 2, "leader"), status(2, 2, "leader"))
    assert "two leaders in term 2" in check(both, Logs(node1=""))
    logs = Logs(node1=LED.format(node=1, term=2), node2=LED.format(node=2, term=2))
    assert "two leaders in term 2" in check(monitor_of(), logs)


def test_a_decreasing_term_is_detected_unless_the_node_was_replaced() -> None:
    assert "from term 3 to 2" in check(monitor_of(status(1, 3), status(1, 2)), Logs(node1=""))
    monitor = monitor_of(status(1, 3))
    monitor.replaced(1)
    monitor._take(status(1, 1), 0.0)
    monitor._take(status(1, 0), 0.0)  # before the node has read its log
    assert not check(monitor, Logs(node1=""))


@pytest.mark.parametrize("more", [0, 1])
def test_a_term_above_the_allowed_maximum_is_detected(more: int) -> None:
    monitor = monitor_of(status(1, term_bound(3) + more))
    assert bool(check(monitor, Logs(node1=""), 3)) == bool(more)


@pytest.mark.parametrize("line", ["Traceback (most recent call last):", "an invariant is broken"])
def test_tracebacks_and_broken_invariants_in_logs_are_detected(line: str) -> None:
    logs: Any = Logs(node1="fine\n", node2=f"fine\n{line}\n")
    found = list(check_logs(logs))
    assert found == [f"node-2.log:2: {line}"]


def test_missing_and_extra_increments_under_the_lock_are_detected() -> None:
    counts = {"guarded increments": 5, "guarded unknown": 2}
    assert [bool(check_guarded(found, counts)) for found in (4, 5, 7, 8)] == [
        True,
        False,
        False,
        True,
    ]


@pytest.mark.parametrize(
    ("holding", "problem"),
    [
        (Holding("c", 8, 2.5, 2.6), "another holder"),
        (Holding("c", 9, 5.0, 6.0), "given twice"),
        (Holding("c", 6, 5.0, 6.0), "after the token 9"),
        (Holding("paused since it got the lock", 6, 2.5, 2.5), ""),
        (Holding("lost before its first check", 10, 0.0, 0.0), ""),
    ],
)
def test_overlapping_holders_and_wrong_tokens_are_detected(holding: Holding, problem: str) -> None:
    good = [Holding("a", 5, 0.5, 2.0), Holding("b", 7, 2.0, 3.0), Holding("a", 9, 4.0, 4.0)]
    assert [problem in one for one in check_holdings([*good, holding])] == [True] * bool(problem)


def test_the_register_refuses_old_tokens_and_a_lost_update_is_detected(tmp_path: Path) -> None:
    register = FencedRegister(tmp_path)
    assert register.access(1) == register.access(2) == 0
    with pytest.raises(StaleToken):
        register.access(1, 7)
    register.access(2, 1)
    assert not check_locks(tmp_path, increments=1)
    assert check_locks(tmp_path, increments=2)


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
