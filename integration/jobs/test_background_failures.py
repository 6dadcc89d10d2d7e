"""A failure in a background thread is logged, and never leaves a live but idle process."""

import asyncio
import math
import sys
import threading
from datetime import UTC, datetime

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client, ClientMisused, aio
from metastore.activity.findings import judge_lock
from metastore.client.activity.locks import read_locks
from metastore.client.leases.lease_state import LeaseState
from metastore.client.recipes import leader
from metastore.testing import LocalCluster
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


def test_a_leader_whose_work_raises_a_base_exception_leads_again(first: Client) -> None:
    class Timeout(BaseException):
        """Like gevent's."""

    def work(_: object) -> None:
        calls.append(None)
        raise Timeout

    calls: list[None] = []
    with first.lead_in_background("beat", work):
        eventually("it leads again", lambda: calls[1:], WAIT_S)


def test_a_leader_can_be_stopped_without_a_time_limit(first: Client) -> None:
    started = first.lead_in_background("beat", lambda own: own.lost.wait())
    eventually("it leads", lambda: started.is_leader, WAIT_S)
    assert started.stop(math.inf)


def test_a_repeated_failure_of_a_leader_function_is_logged_once_with_its_reason(
    first: Client, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work(_: object) -> None:
        if reasons:
            raise ValueError(reasons.pop(0))
        has_recovered.set()

    monkeypatch.setattr(leader, "RETRY_S", 0.02)
    reasons, has_recovered = ["full", "full", "full", "other"], threading.Event()
    with first.lead_in_background("beat", work):
        assert has_recovered.wait(WAIT_S)
    assert [one.getMessage() for one in caplog.records if one.exc_info] == [
        "leader function failed: name='beat' error=ValueError: full",
        "leader function failed: name='beat' error=ValueError: other",
    ]


def test_a_leader_function_that_keeps_raising_is_a_finding_until_it_stops(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader, "RETRY_S", 0.02)
    monkeypatch.setattr(leader, "REPORT_MARGIN_S", 1)
    with first.namespace("shop/").lead_in_background("feed", lambda _: int("url")):
        (finding,) = eventually("it is found", lambda: second.activity().findings, WAIT_S)
        (election,) = read_locks(second, b"shop/feed")
    assert (finding.namespace, finding.name, finding.rule) == ("shop/", "feed", "leader_failing")
    assert "ValueError" in finding.text
    assert [one.rule for one in judge_lock(election, datetime.now(UTC))] == ["leader_failing"]
    eventually("no key is left", lambda: not second.range("", prefix=True), WAIT_S)


def test_an_asyncio_leader_is_a_finding_only_after_its_third_failure(
    node: LocalCluster, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader, "RETRY_S", 0.02)

    def findings_after(count: int) -> list[str]:
        def is_reported() -> bool:
            found = second.get("_elections/feed/#failing")
            return found is not None and found.version == count

        eventually("the failure is reported", is_reported, WAIT_S)
        return [one.rule for one in second.activity().findings]

    async def main() -> list[list[str]]:
        failures, found = asyncio.Queue[Exception](), []

        async def work(_: object) -> None:
            raise await failures.get()

        async with aio.Client(node.endpoints) as client, client.lead_in_background("feed", work):
            for count in (1, 2, 3):
                failures.put_nowait(KeyError())
                found.append(await asyncio.to_thread(findings_after, count))
        return found

    assert asyncio.run(main()) == [[], [], ["leader_failing"]]


def test_a_stop_from_another_event_loop_succeeds_only_if_the_leader_has_ended(
    node: LocalCluster,
) -> None:
    async def start() -> aio.Leader:
        started = client.lead_in_background("feed", lambda own: own.lost.wait())
        await asyncio.to_thread(eventually, "it leads", lambda: started.is_leader)
        return started

    client = node.aio_client(timeout_s=WAIT_S)
    with asyncio.Runner() as own_loop:
        leading = own_loop.run(start())
        with pytest.raises(ClientMisused, match="another event loop"):
            own_loop.run(asyncio.to_thread(asyncio.run, leading.stop()))
        assert not asyncio.run(leading.stop())  # its own loop is paused
        own_loop.run(asyncio.to_thread(eventually, "it resigns", lambda: not leading.is_leader))
        own_loop.run(client.close())
    assert asyncio.run(leading.stop())


def test_a_holder_learns_of_an_unexpected_failure_of_the_renewal(
    first: Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lost = threading.Event()
    with first.lead_in_background(
        "beat", lambda own: own.lost.wait() and lost.set(), ttl_s=2
    ) as one:
        eventually("it leads", lambda: one.is_leader, WAIT_S)
        monkeypatch.setattr(LeaseState, "release_unwanted", lambda _: 1 / 0)
        assert lost.wait(WAIT_S)
        monkeypatch.undo()
    eventually("it is logged", lambda: "ZeroDivisionError" in caplog.text)
