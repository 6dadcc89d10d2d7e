"""A node counts the findings about jobs and queues for its metrics."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.activity.jobs import Record
from metastore.health.verdict import why_unhealthy
from metastore.metrics.node_metrics import of_status, to_text
from metastore.node.monitoring import activity
from metastore.node.runtime.status import details_of
from metastore.node.tests.sole_node import Bench
from metastore.transport.protocol import schema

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
    status = board.answer("status") | details_of(bench.node)
    assert not why_unhealthy(status, (), is_local=False)
    return to_text(of_status(status)).decode(), turns


def test_the_survey_runs_in_slices_and_shows_no_names(bench: Bench) -> None:
    jobs = [schema.put(b"shop/_jobs/every/secret%d" % number, STOPPED) for number in range(300)]
    bench.do(*jobs, schema.put(b"_queues/secret/#dead/1", b""))
    bench.tick()
    assert details_of(bench.node)["activity"] == {}, "nobody has read the status yet"
    text, turns = scrape(bench)
    assert 'metastore_activity_findings{rule="job_without_process"} 300.0' in text
    assert 'metastore_activity_findings{rule="queue_dead_messages"} 1.0' in text
    assert 'metastore_activity_findings{rule="job_failing"} 0.0' in text
    assert "secret" not in text
    assert turns > 10
    assert scrape(bench)[1] == 1, "the next scrape gets the same result"
    bench.environment.wait(activity.VALID_S)
    assert details_of(bench.node)["activity"] == {}


def test_keys_that_cannot_be_read_do_not_stop_the_node(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(activity, "READ_BYTES_MAX", 1000)
    bench.do(schema.put(b"_jobs/every/large", bytes(2000)))
    text, _ = scrape(bench)
    assert "metastore_activity_partial 1.0" in text
    assert "metastore_activity_findings{" not in text
