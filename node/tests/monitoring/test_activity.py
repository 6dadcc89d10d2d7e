"""A node counts the findings about jobs and queues for its metrics."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.activity import jobs as stored_jobs
from metastore.activity import queues as stored_queues
from metastore.activity.jobs import Record
from metastore.health.verdict import why_unhealthy
from metastore.metrics.node_metrics import of_status, to_text
from metastore.node.monitoring import activity
from metastore.node.runtime.status import details_of
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.detailed_status import ActivitySummary

STOPPED = Record(writer=1, schedule="every 60 s").encode()


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    made.node.monitoring.readiness.on_registered()
    made.run_until(lambda: made.tick() or not made.node.waits_for())
    yield made
    made.loop.end()


def scrape(bench: Bench) -> tuple[str, int]:
    """Returns the metrics after the survey that a first scrape starts, and the turns of it."""
    board, turns = bench.node.status_board, 1
    board.answer("status")
    while bench.node.monitoring.activity.continue_work():
        turns += 1
    board.publish(details_of(bench.node))
    status = board.status()
    assert not why_unhealthy(status, (), is_local=False)
    return to_text(of_status(status)).decode(), turns


def test_the_survey_runs_in_slices_and_shows_no_names(bench: Bench) -> None:
    jobs = [schema.put(b"shop/_jobs/every/secret%d" % number, STOPPED) for number in range(300)]
    bench.do(*jobs, schema.put(b"_queues/secret/#dead/1", b""))
    bench.tick()
    assert details_of(bench.node).activity == ActivitySummary(), (
        "the survey must not run before the status is first read"
    )
    text, turns = scrape(bench)
    assert 'metastore_activity_findings{rule="job_without_process"} 300.0' in text
    assert 'metastore_activity_findings{rule="queue_dead_letters"} 1.0' in text
    assert 'metastore_activity_findings{rule="job_failing"} 0.0' in text
    assert "secret" not in text
    assert turns > 10
    assert scrape(bench)[1] == 1, "the second scrape must use the cached survey"
    bench.environment.wait(activity.VALID_S)
    assert details_of(bench.node).activity == ActivitySummary()


def test_keys_that_cannot_be_read_do_not_stop_the_node(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(activity, "SURVEY_BYTES_MAX", 1000)
    bench.do(schema.put(b"_jobs/every/large", bytes(2000)))
    text, _ = scrape(bench)
    assert "metastore_activity_partial 1.0" in text
    assert "metastore_activity_findings{" not in text


def test_long_keys_and_huge_values_do_not_hide_other_jobs(bench: Bench) -> None:
    for number in range(4):
        key = b"_jobs/every/a%d" % number + b"_queues/" * rules.KEY_BYTES_MAX
        bench.do(schema.put(key[: rules.KEY_BYTES_MAX], STOPPED))
        bench.do(schema.put(b"_jobs/every/b%d" % number, STOPPED + b" " * 1_200_000 + b"]"))
    bench.do(schema.put(b"_jobs/every/c", STOPPED))
    text, _ = scrape(bench)
    # The truncated values are still valid records.
    assert 'metastore_activity_findings{rule="job_without_process"} 9.0' in text
    assert "metastore_activity_partial 1.0" in text


def test_a_turn_parses_only_one_slow_value(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    parse, parsed = stored_jobs.parse_json, []

    def slowly(value: bytes) -> object:
        bench.environment.wait(2 * activity.SLICE_S)
        parsed.append(value)
        return parse(value)

    for module in (stored_jobs, stored_queues):
        monkeypatch.setattr(module, "parse_json", slowly)
    keys = (b"_jobs/every/%d", b"_queues/q/#ready/%d", b"_queues/q/#consumers/%d@consumer,h,1,1")
    bench.do(*(schema.put(key % number, b"{}") for key in keys for number in range(3)))
    bench.node.status_board.answer("status")
    counts, has_more = [], True
    while has_more:
        has_more = bench.node.monitoring.activity.continue_work()
        counts.append(len(parsed))
        parsed.clear()
    assert (max(counts), sum(counts)) == (1, 9)
