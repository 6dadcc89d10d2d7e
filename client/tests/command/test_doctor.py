"""`metastore doctor`: the risks of a cluster that works, the order of the findings, and the exit
codes. node/diagnosis/tests contains the tests of the checks on this machine."""

import json
import os
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from certificates import Authority
from click.testing import Result
from stored_backups import write_backup

from metastore.client.cluster.outlook import certificate_risk_or_none, risks

Run = Callable[..., Result]
LIMIT_S = 0.5
MIB = 1 << 20


def cluster_of(voters: int, alive: int, **changes: Any) -> dict[int, dict[str, Any]]:
    """Returns the answers of a cluster. Node 1 leads, and `alive` of the voters answer. `n2={...}`
    changes the answer of node 2."""
    ids = list(range(1, voters + 1))
    answers: dict[int, dict[str, Any]] = {
        node_id: {"node_id": node_id, "state": "follower", "term": 1} for node_id in ids[:alive]
    }
    answers |= {node_id: {"error": {"code": "no_answer"}} for node_id in ids[alive:]}
    answers[1] |= {"state": "leader", "alive": ids[:alive], "configuration": {"voters": ids}}
    for name, change in changes.items():
        answers[int(name.removeprefix("n"))] |= change
    return answers


def texts(answers: dict[int, dict[str, Any]]) -> list[str]:
    return [risk.text for risk in risks(answers, LIMIT_S)]


@pytest.mark.parametrize(
    ("voters", "alive", "expected"),
    [
        (1, 1, []),
        (2, 2, ["if node 1 or 2 fails, nothing can be written"]),
        (3, 3, []),
        (3, 2, ["if node 1 or 2 fails as well, nothing can be written"]),
        (5, 4, []),
        (5, 3, ["if node 1, 2 or 3 fails as well, nothing can be written"]),
    ],
)
def test_the_last_spare_voter_is_reported(voters: int, alive: int, expected: list[str]) -> None:
    assert texts(cluster_of(voters, alive)) == expected


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (
            {"counters": {"disk.free_bytes": 900 * MIB}},
            ["the disk of node 2 has only 900 MiB left"],
        ),
        ({"counters": {"disk.free_bytes": 2000 * MIB}}, []),
        # The node itself reports this, and `judge` repeats it.
        ({"counters": {"disk.free_bytes": 10 * MIB}}, []),
        (
            {"sync_latency_ms": {"p99": 250.0}},
            ["the disk of node 2 is slow: one sync in a hundred takes 250 ms"],
        ),
        (
            {
                "sync_latency_ms": {"p99": 250.0},
                "alarms": ["slow syncs of the log took 9 s; check the disk of this node"],
            },
            [],
        ),
        (
            {"process": {"time_s": 0.0, "descriptors": 900, "descriptors_max": 1024}},
            ["node 2 has 900 open file descriptors of at most 1024"],
        ),
        ({"process": {"time_s": 0.0, "descriptors": 100, "descriptors_max": 1024}}, []),
        ({"process": {"time_s": 0.0, "descriptors": 100, "descriptors_max": -1}}, []),
    ],
)
def test_disks_and_descriptors_near_their_limits_are_reported(
    change: dict[str, Any], expected: list[str]
) -> None:
    assert texts(cluster_of(3, 3, n2=change)) == expected


def test_clocks_that_differ_more_than_the_answers_can_are_reported() -> None:
    def clocks(*times: float) -> dict[int, dict[str, Any]]:
        changes = {f"n{n}": {"process": {"time_s": time_s}} for n, time_s in enumerate(times, 1)}
        return cluster_of(3, 3, **changes)

    assert texts(clocks(100.0, 100.4, 101.4)) == []
    (text,) = texts(clocks(100.0, 100.1, 40.0))
    assert text.endswith("differ by 1 min 0 s, most of all that of node 3")


def test_a_certificate_is_reported_a_month_before_its_end() -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    assert certificate_risk_or_none("https://a:1", now + timedelta(days=31), now) is None
    soon = certificate_risk_or_none("https://a:1", now + timedelta(days=9), now)
    assert soon is not None
    assert soon.text == "the certificate of https://a:1 ends on 2026-01-10"
    past = certificate_risk_or_none("https://a:1", now - timedelta(days=1), now)
    assert past is not None
    assert "ended on 2025-12-31" in past.text


@pytest.fixture
def gateway_url(tmp_path: Path) -> Iterator[str]:
    """Returns the URL of a TLS server whose certificate ends in nine days."""
    end = datetime.now(UTC) + timedelta(days=9, hours=1)
    certificate, key = Authority(tmp_path).issue(tmp_path, "gateway", end=end)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve_one() -> None:
            connection, _ = server.accept()
            with suppress(OSError):
                context.wrap_socket(connection, server_side=True).close()

        thread = threading.Thread(target=serve_one, daemon=True)
        thread.start()
        yield f"https://127.0.0.1:{server.getsockname()[1]}"
        thread.join(10)


def test_the_certificates_of_running_gateways_are_checked(
    run: Run, cluster: Any, gateway_url: str
) -> None:
    (member,) = cluster.members()
    urls = f"{gateway_url},http://127.0.0.1:1,https://127.0.0.1:1"  # nobody listens at port 1
    cluster.infos = [member._replace(client_urls=urls)]
    done = run("doctor")
    assert done.exit_code == 1
    assert done.stdout.startswith(f"warning  the certificate of {gateway_url} ends on ")
    assert done.stdout.endswith("1 warning\n")


def test_the_doctor_of_a_healthy_cluster_finds_nothing(run: Run) -> None:
    done = run("doctor")
    assert (done.exit_code, done.stdout) == (0, "the cluster with 1 member: no problems found\n")


def test_the_doctor_repeats_the_problems_of_status_and_exits_with_the_same_code(
    make_cluster: Any, run: Run, unused_address: str
) -> None:
    cluster = make_cluster(2)
    cluster[2].stop()
    endpoints = ("--endpoints", cluster[1].address, "--timeout", "0.4")
    status = json.loads(run(*endpoints, "status", "-o", "json").stdout)
    done = run(*endpoints, "doctor", "-o", "json")
    (finding,) = json.loads(done.stdout)["findings"]
    assert finding["severity"] == "warning"
    assert [f"{finding['text']}; {finding['advice']}"] == status["problems"]
    assert done.exit_code == 1
    nowhere = run("--endpoints", unused_address, "--timeout", "0.2", "doctor")
    assert nowhere.exit_code == 3
    assert nowhere.stdout.startswith("error    no node answered")


def test_errors_come_first_and_each_finding_has_its_advice(run: Run, tmp_path: Path) -> None:
    (tmp_path / "backups").mkdir()
    done = run("doctor", str(tmp_path / "nothing"), "--backups", "backups")
    assert done.exit_code == 3
    assert done.stdout.splitlines() == [
        f"error    {tmp_path}/nothing could not be checked: {tmp_path}/nothing is not a directory",
        "         name the data_dir of a node, and run the command as its user",
        "warning  there is no backup in backups",
        "         make one with `metastore backup FILE`",
        f"{tmp_path}/nothing: 1 error, 1 warning",
    ]


def test_an_old_backup_is_reported(run: Run, tmp_path: Path) -> None:
    folder = tmp_path / "backups"
    folder.mkdir()
    write_backup(folder / "monday")
    (folder / "notes.txt").write_text("no backup")
    changed_s = time.time() - 50 * 3600
    os.utime(folder / "monday", (changed_s, changed_s))
    assert run("doctor", "--backups", str(folder), "--backup-age", "51").exit_code == 0
    done = run("doctor", "--backups", str(folder))
    assert done.exit_code == 1
    assert f"the newest backup, {folder}/monday, is 2 d 2 h old" in done.stdout


def test_settings_are_checked_with_the_options_of_serve(run: Run, tmp_path: Path) -> None:
    done = run("doctor", "--node-id", "0", "--data-dir", str(tmp_path), "-o", "json")
    (finding,) = json.loads(done.stdout)["findings"]
    assert (done.exit_code, finding["severity"]) == (3, "error")
    assert finding["text"].startswith("flag: node_id = '0': expected a whole number")
