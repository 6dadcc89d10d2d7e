"""Runs the launcher as a user does, with real node processes on loopback ports."""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.cli.local import layout, processes
from metastore.cli.local.layout import ClusterLayout
from metastore.transport.encryption.secret import read_secret_file

SCRIPTS = Path(__file__).resolve().parent.parent
# The scripts use the interpreter of the tests, so that no test installs packages.
ENVIRONMENT = {**os.environ, "METASTORE_PYTHON": sys.executable, "PYTHONUNBUFFERED": "1"}


def command(script: str, *arguments: str) -> list[str]:
    return [sys.executable, str(SCRIPTS / script), *arguments]


def run(script: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    line = command(script, *arguments)
    return subprocess.run(
        line, env=ENVIRONMENT | variables, capture_output=True, text=True, check=False
    )


def recorded(directory: Path) -> ClusterLayout:
    laid = layout.read(directory)
    assert laid is not None
    return laid


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    """Returns a folder for a cluster, whose nodes are stopped after the test."""
    folder = tmp_path / "my cluster"  # the printed commands must quote this name
    yield folder
    laid = layout.read(folder)
    if laid is not None:
        processes.stop(laid.nodes)


def read_until(launcher: subprocess.Popen[str], text: str) -> str:
    """Returns the launcher's output up to and including the line that contains the text."""
    assert launcher.stdout is not None
    message = ""
    for line in launcher.stdout:
        message += line
        if text in line:
            return message
    pytest.fail(f"the launcher ended without saying {text!r}:\n{message}")


@pytest.mark.smoke
def test_the_launcher_lists_its_nodes_reports_a_killed_node_and_stops_on_ctrl_c(
    directory: Path,
) -> None:
    launcher = subprocess.Popen(
        command("launch_local_cluster.py", "--data-dir", str(directory)),
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    with launcher:
        try:
            message = read_until(launcher, "Ctrl-C stops everything")
            assert message.count(" follower ") == 2
            assert message.count(" leader ") == 1
            laid = recorded(directory)
            assert all(node.address in message and node.status in message for node in laid.nodes)
            os.kill(laid.node(2).pid, signal.SIGKILL)
            obituary = read_until(launcher, "To restart it")
            assert "node 2 was killed by signal 9" in obituary
            launcher.send_signal(signal.SIGINT)
            read_until(launcher, "Stopping")
            assert launcher.wait() == 0
        finally:
            launcher.kill()
    assert not any(processes.is_running(node) for node in laid.nodes)


def test_a_launcher_in_the_foreground_reports_no_crash_after_stop(directory: Path) -> None:
    where = ("--data-dir", str(directory))
    launcher = subprocess.Popen(
        command("launch_local_cluster.py", "--nodes", "2", "--etcd", *where),
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        text=True,
    )
    with launcher:
        try:
            read_until(launcher, "Ctrl-C stops everything")
            assert run("launch_local_cluster.py", "--stop", *where).returncode == 0
            assert "last lines" not in read_until(launcher, "All nodes have stopped")
            assert launcher.wait() == 0
        finally:
            launcher.kill()


@pytest.mark.long
def test_a_killed_node_of_a_detached_cluster_can_be_restarted_and_the_cluster_stopped(
    directory: Path,
) -> None:
    where = ("--data-dir", str(directory))
    launched = run("launch_local_cluster.py", "--detach", *where)
    assert launched.returncode == 0, launched.stderr
    laid = recorded(directory)
    assert all(processes.is_running(node) for node in laid.nodes)
    os.kill(laid.node(3).pid, signal.SIGKILL)
    os.kill(laid.node(1).pid, signal.SIGSTOP)
    started = run("launch_local_cluster.py", "--start", "3", *where)
    os.kill(laid.node(1).pid, signal.SIGCONT)
    assert started.returncode == 0, started.stderr
    again = recorded(directory)
    assert again.node(3).pid != laid.node(3).pid
    assert [node.pid for node in again.nodes[:2]] == [node.pid for node in laid.nodes[:2]]
    asked = run("zmq_status.py", "--json", *(node.address for node in again.nodes[1:]))
    assert asked.returncode == 0, asked.stdout
    answers = [json.loads(line) for line in asked.stdout.splitlines()]
    assert len({answer["leader_id"] for answer in answers}) == 1
    asked = run("zmq_status.py", "--json", again.node(1).status, again.node(2).address)
    assert [json.loads(line)["node_id"] for line in asked.stdout.splitlines()] == [1, 2]
    assert run("launch_local_cluster.py", "--stop", *where).returncode == 0
    assert not any(processes.is_running(node) for node in again.nodes)
    assert run("zmq_status.py", again.node(1).address).returncode == 1


def test_a_detached_cluster_keeps_running_if_nobody_reads_its_addresses(directory: Path) -> None:
    launcher = subprocess.Popen(
        command(
            "launch_local_cluster.py", "--nodes", "1", "--detach", "--data-dir", str(directory)
        ),
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        text=True,
    )
    with launcher:
        read_until(launcher, "Starting 1 node in")
        assert launcher.stdout is not None
        launcher.stdout.close()  # as `| head -1` does
        assert launcher.wait() != 0
    assert processes.is_running(recorded(directory).node(1))


@pytest.mark.long
def test_a_cluster_with_a_secret_uses_the_same_one_after_a_restart(directory: Path) -> None:
    where = ("--data-dir", str(directory))
    launched = run("launch_local_cluster.py", "--nodes", "1", "--secret", "--detach", *where)
    assert launched.returncode == 0, launched.stderr
    laid = recorded(directory)
    assert f"METASTORE_SECRET_FILE='{laid.secret_file}'" in launched.stdout
    secret = read_secret_file(laid.secret_file)[0].value.hex()
    assert secret not in launched.stdout + (directory / "cluster.json").read_text()
    assert run("zmq_status.py", laid.node(1).address).returncode == 1
    (pasted,) = (line for line in launched.stdout.splitlines() if "zmq_status.py" in line)
    subprocess.run(["sh", "-c", pasted], env=ENVIRONMENT, check=True)
    assert run("launch_local_cluster.py", "--stop", *where).returncode == 0
    started = run("launch_local_cluster.py", "--start", "1", *where)  # without the option --secret
    assert started.returncode == 0, started.stderr
    assert recorded(directory).secret_file == laid.secret_file


@pytest.mark.smoke
def test_a_cluster_with_gateways_prints_their_urls_and_serves_etcd_clients(directory: Path) -> None:
    place = ("--data-dir", str(directory))
    launched = run("launch_local_cluster.py", *place, "--nodes", "2", "--etcd", "--detach")
    assert launched.returncode == 0, launched.stderr
    document = json.loads((directory / "cluster.json").read_text())
    urls = sorted(node["etcd"] for node in document["nodes"])
    page = f"{document['nodes'][0]['etcd']}/dashboard/"
    assert f"Dashboard: {page}" in launched.stdout
    with urllib.request.urlopen(page, timeout=10) as answer:
        assert answer.headers.get_content_type() == "text/html"
    for url in urls:
        assert url in launched.stdout
        with urllib.request.urlopen(f"{url}/v3/cluster/member/list", b"{}", timeout=10) as answer:
            members = json.load(answer)["members"]
        assert sorted(url for member in members for url in member["clientURLs"]) == urls
    assert run("launch_local_cluster.py", *place, "--stop").returncode == 0
    # A cluster that is started again still has its gateways.
    again = run("launch_local_cluster.py", *place, "--detach")
    assert recorded(directory).nodes[0].etcd in again.stdout
    assert run("launch_local_cluster.py", *place, "--stop").returncode == 0


def test_the_launcher_ignores_a_proxy_and_an_exported_secret_and_quotes_its_paths(
    directory: Path,
) -> None:
    words = ("--data-dir", str(directory), "--nodes", "1", "--etcd", "--detach")
    exported = {
        "http_proxy": "http://127.0.0.1:1",
        "no_proxy": "",
        "METASTORE_SECRET_FILE": "other",
    }
    launched = run("launch_local_cluster.py", *words, **exported)
    assert launched.returncode == 0, launched.stderr
    assert "this cluster has no secret" in launched.stderr
    for ending in ("status", "--start", "--stop"):
        assert f"'{directory}' {ending}" in launched.stdout


def test_the_status_script_fails_if_one_of_its_addresses_is_silent(directory: Path) -> None:
    run("launch_local_cluster.py", "--data-dir", str(directory), "--nodes", "1", "--detach")
    asked = run("zmq_status.py", "127.0.0.1:1", recorded(directory).node(1).address)
    assert " leader " in asked.stdout
    assert asked.returncode == 1


def test_the_status_script_names_the_port_at_which_nobody_replied() -> None:
    asked = run("zmq_status.py", "--json", "127.0.0.1:1")
    assert asked.returncode == 1
    assert json.loads(asked.stdout)["address"] == "127.0.0.1:1"
    assert "tcp://127.0.0.1:3" in asked.stderr
    assert "base port" in asked.stderr


def test_a_missing_secret_file_is_refused(tmp_path: Path) -> None:
    refused = run("zmq_status.py", "tcp://127.0.0.1:1", "--secret-file", str(tmp_path / "none"))
    assert refused.returncode == 2
    assert "No such file" in refused.stderr


def test_the_full_status_is_refused_for_a_table() -> None:
    assert run("zmq_status.py", "127.0.0.1:1", "--full").returncode == 2
