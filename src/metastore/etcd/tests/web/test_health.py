"""The pages for the version, the health, and the probes."""

import asyncio
from typing import Any

import pytest

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.tests.web.web_serving import Served
from metastore.transport.protocol.envelope import ReadLevel

TIMED_OUT = "etcdserver: request timed out"
LATE = ApiError(Status.UNAVAILABLE, TIMED_OUT)
NOSPACE, CORRUPT = "NOSPACE", "CORRUPT"


def reported(one: Served) -> dict[str, Any]:
    assert one.node.scripted_status is not None
    return one.node.scripted_status


async def health_of(one: Served, path: str = "/health") -> tuple[int, str, str]:
    answer = await one.get(path)
    return answer.status, answer.value["health"], answer.value["reason"]


async def test_without_a_leader_a_node_is_healthy_only_for_serializable_reads(one: Served) -> None:
    reported(one)["leader_id"] = 0
    one.node.linearizable_fault = LATE
    assert await health_of(one) == (503, "false", "RAFT NO LEADER")
    assert await health_of(one, "/health?serializable=true") == (200, "true", "")
    assert one.node.reads == [ReadLevel.LOCAL]


async def test_a_read_that_times_out_makes_the_node_unhealthy(one: Served) -> None:
    one.node.fault = LATE
    for path in ("/health", "/health?serializable=true"):
        assert await health_of(one, path) == (503, "false", f"RANGE ERROR:{TIMED_OUT}")


async def test_a_node_that_does_not_answer_is_unhealthy(one: Served) -> None:
    one.node.scripted_status = None
    assert (await health_of(one))[:2] == (503, "false")
    assert (await health_of(one, "/health?serializable=true"))[:2] == (503, "false")


@pytest.mark.parametrize(
    ("alarms", "query", "reason"),
    [
        ([NOSPACE], "", "ALARM NOSPACE"),
        ([CORRUPT], "", "ALARM CORRUPT"),
        ([NOSPACE], "?exclude=NOSPACE", ""),
        ([NOSPACE, CORRUPT], "?exclude=NOSPACE", "ALARM CORRUPT"),
        ([NOSPACE, CORRUPT], "?exclude=NOSPACE&exclude=CORRUPT", ""),
        ([NOSPACE], "?exclude=nospace&exclude=", "ALARM NOSPACE"),
        (["99"], "", ""),
    ],
)
async def test_an_alarm_makes_the_node_unhealthy_unless_it_is_excluded(
    one: Served, alarms: list[str], query: str, reason: str
) -> None:
    reported(one)["alarms"] = alarms
    status, is_healthy, found = await health_of(one, f"/health{query}")
    assert (status, is_healthy) == ((503, "false") if reason else (200, "true"))
    assert found == reason


@pytest.mark.parametrize(("quarantined", "reason"), [([255], "ALARM CORRUPT"), ([7], "")])
async def test_only_the_quarantined_member_itself_is_unhealthy(
    one: Served, quarantined: list[int], reason: str
) -> None:
    reported(one)["quarantined"] = quarantined
    assert (await health_of(one))[2] == reason
    assert (await one.get("/readyz")).status == (503 if reason else 200)
    assert (await health_of(one, "/health?exclude=CORRUPT"))[2] == ""


async def test_probes_return_ok_and_list_their_checks_on_request(one: Served) -> None:
    for root in ("/livez", "/readyz"):
        assert (await one.get(root)).body == b"ok\n"
    expected = b"[+]serializable_read ok\nok\n"
    assert (await one.get("/livez?verbose")).body == expected
    assert (await one.get("/readyz?verbose")).body == (
        b"[+]data_corruption ok\n[+]serializable_read ok\n"
        b"[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    )


async def test_a_node_without_a_quorum_is_live_but_not_ready(one: Served) -> None:
    one.node.linearizable_fault = LATE
    assert (await one.get("/livez")).status == 200
    answer = await one.get("/readyz")
    assert answer.status == 503
    assert f"[-]linearizable_read failed: {TIMED_OUT}\n".encode() in answer.body
    assert b"[+]serializable_read ok\n" in answer.body
    excluded = "/readyz?exclude=linearizable_read&exclude=nothing"
    assert (await one.get(excluded)).body == b"ok\n"
    assert (await one.get("/readyz/linearizable_read")).status == 503
    assert (await one.get("/readyz/serializable_read")).status == 200
    assert (await one.get("/livez/linearizable_read")).status == 404


async def test_a_node_whose_entries_wait_is_live_but_neither_ready_nor_healthy(one: Served) -> None:
    reported(one)["symptoms"] = {"stalled_s": 9.0}
    assert await health_of(one) == (503, "false", "writes have waited at least 9 s for node 255")
    assert (await one.get("/readyz")).status == 503
    for path in ("/livez", "/health?serializable=true"):
        assert (await one.get(path)).status == 200
    reported(one)["age_s"] = 60.0
    assert b"its main loop has not run" in (await one.get("/livez")).body


async def test_a_corrupt_node_or_a_learner_is_live_but_not_ready(one: Served) -> None:
    reported(one)["alarms"] = [CORRUPT]
    reported(one)["configuration"]["learners"] = [255]
    answer = await one.get("/readyz")
    assert answer.status == 503
    assert b"[-]data_corruption failed: alarm activated: CORRUPT\n" in answer.body
    assert b"[-]non_learner failed: not supported for learner\n" in answer.body
    assert (await one.get("/livez")).status == 200


async def test_an_unexpected_exception_fails_only_its_own_request_and_is_logged(
    one: Served, caplog: pytest.LogCaptureFixture
) -> None:
    one.node.scripted_status = {}
    answer = await one.get("/health")
    assert (answer.status, answer.headers["Content-Type"]) == (500, "text/plain; charset=utf-8")
    assert (await one.get("/version")).status == 200
    assert [one.levelname for one in caplog.records if one.levelno > 20] == ["ERROR"]


async def test_probes_fail_if_the_node_does_not_answer(one: Served) -> None:
    one.node.scripted_status, one.node.fault = None, LATE
    for path in ("/livez", "/readyz", "/readyz/non_learner", "/readyz/data_corruption"):
        answer = await one.get(path)
        assert answer.status == 503
        assert TIMED_OUT.encode() in answer.body


async def test_the_checks_of_a_probe_wait_for_a_paused_node_at_the_same_time(
    one: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    all_wait = asyncio.Barrier(4)

    async def time_out(*_: object, **__: object) -> None:
        await all_wait.wait()
        raise LATE

    for name in ("status", "execute_on_own_node"):
        monkeypatch.setattr(one.node, name, time_out)
    assert (await one.get("/readyz")).body.count(TIMED_OUT.encode()) == 4
