"""The actions of `client.job`, as they change the stored record."""

import json
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, InvalidRequest, RequestRefused
from metastore.client.activity.job_control import Job, JobControl
from metastore.transport.protocol.operations import Txn

KEY, RECENT = "_jobs/every/digest", "_jobs/recent/every/digest/#runs/1"
RECORD = {"writer": 1, "schedule": "every 60 s", "next_tick_ms": 5, "of_a_later_version": [1]}


def overtaken(client: Client, write: Callable[[], object]) -> Job:
    """Returns a job whose first transaction comes directly after the write of another client."""
    backend, writes = client._make_backend(), [write]

    class Requests:
        async def perform(self, operations: Sequence[Any]) -> list[Any]:
            if isinstance(operations[0], Txn) and writes:
                writes.pop()()
            return await backend.perform(operations)

    return Job(JobControl(Requests(), b"", "digest"))


def test_an_action_changes_only_its_own_fields(simulated: SimulatedCluster) -> None:
    shop = simulated.client().namespace("shop/")
    shop.put(KEY, json=RECORD)
    job = shop.job("digest")
    for action, changed in (
        (job.resume, {}),
        (job.pause, {"is_paused": True}),
        (job.run_now, {"is_paused": True, "is_requested": True}),
        (job.resume, {"is_paused": False, "is_requested": True, "next_tick_ms": 5}),
    ):
        action()
        stored, expected = shop.get(KEY).json(dict), RECORD | changed
        assert {name: stored[name] for name in expected} == expected


def test_an_action_keeps_a_result_that_arrives_meanwhile(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.put(KEY, json=RECORD)
    overtaken(client, lambda: client.put(KEY, json=RECORD | {"runs_count": 9})).pause()
    info = client.job("digest").info()
    assert (info.state, info.runs_count) == ("paused", 9)


def test_a_job_is_removed_only_while_no_process_has_it(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    neighbour, lease = f"{KEY}/daily", client.lease(600)
    for key in (KEY, RECENT, neighbour):
        client.put(key, json=RECORD)
    entry = f"{KEY}/{lease.id:x}-1@job,web,7,1"
    with pytest.raises(RequestRefused, match="web:7 still declares"):
        overtaken(client, lambda: client.put(entry, "", lease=lease)).remove()
    lease.revoke()
    client.job("digest").remove()
    assert [item.key.decode() for item in client.range("_jobs/", prefix=True)] == [neighbour]


def test_an_impossible_action_says_why_and_changes_nothing(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.put(KEY, "of another program")
    revision = client.put("_jobs/once/digest", json.dumps({"writer": 1})).revision
    assert client.job("other").info() is None
    for job, error, text in (
        (client.job("other"), RequestRefused, "there is no job 'other'"),
        (client.job("digest"), InvalidRequest, "specify the kind"),
        (client.job("digest", kind="once"), RequestRefused, "remove it"),
        (client.job("digest", kind="every"), RequestRefused, "not contain a job record"),
    ):
        with pytest.raises(error, match=text):
            job.run_now()
    assert client.range(KEY).revision == revision
