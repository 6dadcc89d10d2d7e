"""A failure in a background thread is logged, and never leaves a live but idle process."""

import sys
import threading

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client
from metastore.client.leases import renewer
from metastore.testing.waiting import eventually


def test_a_leader_whose_work_calls_exit_leads_again(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    def work(_: object) -> None:
        calls.append(None)
        sys.exit(1)

    calls: list[None] = []
    with first.lead_in_background("beat", work):
        eventually("it leads again", lambda: calls[1:], WAIT_S)
    assert "SystemExit" in caplog.text


def test_a_holder_learns_of_an_unexpected_failure_of_the_renewal(
    first: Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lost = threading.Event()
    with first.lead_in_background(
        "beat", lambda own: own.lost.wait() and lost.set(), ttl_s=2
    ) as one:
        eventually("it leads", lambda: one.is_leader, WAIT_S)
        monkeypatch.setattr(renewer, "_abandon_unwanted", lambda _: 1 / 0)
        assert lost.wait(WAIT_S)
        monkeypatch.undo()
    eventually("it is logged", lambda: "ZeroDivisionError" in caplog.text)
