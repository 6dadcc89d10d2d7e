"""One real node for the tests of each file."""

from collections.abc import Iterator

import pytest

from integration.jobs.job_runs import WAIT_S, Runs
from metastore import Client, ops
from metastore.client.jobs import periodic
from metastore.client.runs import dispatcher, hang_report
from metastore.testing import LocalCluster


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(periodic, "REPEAT_DELAY_S", 0.02)


@pytest.fixture(scope="module")
def running() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, settings={"sync": "never"}) as cluster:
        yield cluster


@pytest.fixture
def node(running: LocalCluster) -> Iterator[LocalCluster]:
    """Returns a cluster without keys and leases. Closes its clients after the test."""
    with running.client(timeout_s=WAIT_S) as client:
        revocations = [ops.lease_revoke(lease) for lease in client.admin.leases()]
        client.batch([*revocations, ops.delete("", prefix=True)], return_errors=True)
    yield running
    running.close_clients()


@pytest.fixture
def first(node: LocalCluster) -> Client:
    return node.client(timeout_s=WAIT_S)


@pytest.fixture
def second(node: LocalCluster) -> Client:
    return node.client(timeout_s=WAIT_S)


@pytest.fixture
def quick_hang_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hang_report, "POLL_S", 0.02)
    monkeypatch.setattr(dispatcher, "BACKOFF_S_MIN", 0.02)


@pytest.fixture
def hung() -> Iterator[Runs]:
    """Returns a function whose runs hang until its gate opens, at the latest after the test."""
    runs = Runs(is_open=False)
    yield runs
    runs.gate.set()
