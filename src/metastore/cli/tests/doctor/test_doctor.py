"""`metastore doctor`: its output and its exit codes."""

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
from click.testing import Result

from integration.support.certificates import Authority
from metastore.client.tests.stored_backups import write_backup
from metastore.testing.waiting import eventually

type Run = Callable[..., Result]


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
    assert done.stdout.startswith(f"warning  node 1: the certificate of {gateway_url} expires on ")
    assert done.stdout.endswith("1 warning\n")


def test_the_doctor_of_a_healthy_cluster_finds_nothing(run: Run) -> None:
    done = run("doctor")
    assert (done.exit_code, done.stdout) == (0, "the cluster with 1 member: no problems found\n")


def test_the_doctor_repeats_the_problems_of_status_and_exits_with_the_same_code(
    make_cluster: Any, run: Run, unused_address: str
) -> None:
    cluster = make_cluster(2)
    cluster[2].stop()
    port = int(cluster[2].status_address.rpartition(":")[2])

    def is_refused() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    # ZeroMQ closes in the background. Until then, the advice would be about a failed handshake.
    eventually("the port is closed", is_refused)
    endpoints = ("--endpoints", cluster[1].address, "--timeout", "0.4")
    status = json.loads(run(*endpoints, "status", "-o", "json").stdout)
    done = run(*endpoints, "doctor", "-o", "json")
    (finding,) = json.loads(done.stdout)["findings"]
    assert finding["severity"] == "warning"
    assert [finding] == status["findings"]
    assert done.exit_code == 1
    nowhere = run("--endpoints", unused_address, "--timeout", "0.2", "doctor")
    assert nowhere.exit_code == 3
    assert nowhere.stdout.startswith("error    no node replied")


def test_errors_come_first_and_each_finding_has_its_advice(run: Run, tmp_path: Path) -> None:
    (tmp_path / "backups").mkdir()
    done = run("doctor", str(tmp_path / "nothing"), "--backups", "backups")
    assert done.exit_code == 3
    assert done.stdout.splitlines() == [
        f"error    {tmp_path}/nothing could not be checked: {tmp_path}/nothing is not a directory",
        "         specify a node's data_dir, and run the command as the node's user",
        "warning  there is no backup in backups",
        "         create one with `metastore backup FILE`",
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


@pytest.mark.parametrize("kept_bytes", [0, 20, -3])
def test_a_damaged_backup_is_reported_unless_it_is_still_being_written(
    run: Run, tmp_path: Path, kept_bytes: int
) -> None:
    folder = tmp_path / "backups"
    folder.mkdir()
    write_backup(folder / "monday")
    os.utime(folder / "monday", (time.time() - 60,) * 2)
    (folder / ".lock").touch()
    unfinished = folder / "tuesday.0123abcd.unfinished"
    unfinished.write_bytes((folder / "monday").read_bytes()[:kept_bytes])
    assert run("doctor", "--backups", str(folder)).exit_code == 0
    unfinished.rename(folder / "tuesday")
    done = run("doctor", "--backups", str(folder))
    assert done.exit_code == 1
    assert f"the newest backup, {folder}/tuesday, is damaged" in done.stdout


def test_neither_a_zeroed_start_nor_a_wrong_date_hides_damage(run: Run, tmp_path: Path) -> None:
    (folder := tmp_path / "backups").mkdir()
    write_backup(folder / "monday")
    os.utime(folder / "monday", (time.time() + 1e7,) * 2)
    (folder / "tuesday").write_bytes(bytes(4096) + b"the rest")
    done = run("doctor", "--backups", str(folder))
    assert f"{folder}/monday is dated in the future" in done.stdout
    assert f"the newest backup, {folder}/tuesday, is damaged" in done.stdout


def test_settings_are_checked_with_the_options_of_serve(run: Run, tmp_path: Path) -> None:
    done = run("doctor", "--node-id", "0", "--data-dir", str(tmp_path), "-o", "json")
    (finding,) = json.loads(done.stdout)["findings"]
    assert (done.exit_code, finding["severity"]) == (3, "error")
    assert finding["text"].startswith("flag: node_id = '0': expected an integer")


def test_a_mistyped_host_name_is_a_finding(run: Run) -> None:
    for node_id in (1, 2):
        own = (f"--node-id={node_id}", "--data-dir=data", "--insecure")
        done = run("doctor", *own, "--members=127.0.0.1,a..b")
        assert "a..b" in done.stdout, done.exception
