"""A candidate that is stopped on its way into a queue must not keep the others waiting."""

import threading
from typing import Any

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client
from metastore.client.recipes.contender import Contender
from metastore.client.recipes.waiter import Waiter
from metastore.testing.waiting import eventually

TTL_S = 3600  # so that no keep-alive finds a stray key during the test


def start_job(client: Client) -> Any:
    return client.every(TTL_S, lambda: None, name="job", ttl_s=TTL_S)


def start_leader(client: Client) -> Any:
    return client.lead_in_background("job", lambda one: one.lost.wait(), ttl_s=TTL_S)


@pytest.mark.parametrize("start", [start_job, start_leader])
@pytest.mark.parametrize("step", ["start", "write", "wait"])
def test_a_candidate_that_is_stopped_before_any_step_leaves_no_key(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, start: Any, step: str
) -> None:
    leader = start(first)
    eventually("the first one leads", lambda: leader.is_leader)
    reached, stopped, ended = threading.Event(), threading.Event(), threading.Event()
    take, keep, watch = Contender._take, second._renewer.keep, Waiter.watch

    def before(name: str) -> None:
        if name == step:
            reached.set()
            assert stopped.wait(WAIT_S)
            second._renewer.shared_lease(TTL_S).report_losses()  # the renewer's thread is faster

    async def take_and_report(*arguments: Any, **options: Any) -> bool:
        before("start")
        try:
            return await take(*arguments, **options)
        finally:
            ended.set()

    monkeypatch.setattr(Contender, "_take", take_and_report)
    monkeypatch.setattr(second._renewer, "keep", lambda lease: before("write") or keep(lease))
    monkeypatch.setattr(Waiter, "watch", lambda *given: before("wait") or watch(*given))
    candidate = start(second)
    assert reached.wait(WAIT_S)
    candidate.stop(timeout_s=0)
    stopped.set()

    eventually("the candidate gives up", ended.is_set)
    eventually(
        "only the leader has a key",
        lambda: sum(item.lease != 0 for item in first.range("", prefix=True).items) == 1,
    )
