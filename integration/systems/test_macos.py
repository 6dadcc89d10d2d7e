"""Whole programs with the calls of Linux hidden (like_macos/). On a Mac, they run as they are."""

import json
import os
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration import ROOT

LIKE_MACOS = Path(__file__).with_name("like_macos")
METASTORE = (sys.executable, "-m", "metastore.cli.main")
# Tests of single modules whose code differs, or meets other behaviour of the system.
UNIT_TESTS = (
    "src/metastore/base/tests/test_system.py",
    "src/metastore/etcd/tests/listener/test_leaving.py",
    "node/tests/test_wake_queue.py",
    "node/tests/test_logs.py",
)


class Mac:
    """Runs programs in a folder. Their child processes also see no calls of Linux."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.full_syncs = folder / "full-syncs"
        self.environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join([str(LIKE_MACOS), *sys.path]),
            "FULL_SYNCS_FILE": str(self.full_syncs),
        }

    def run(self, *command: object, codes: tuple[int, ...] = (0,)) -> str:
        arguments = [str(part) for part in command]
        done = subprocess.run(
            arguments, cwd=self.folder, env=self.environment, capture_output=True, text=True
        )
        assert done.returncode in codes, done.stdout + done.stderr
        assert "Traceback" not in done.stderr, done.stderr
        return done.stdout

    def python(self, program: str) -> str:
        return self.run(sys.executable, "-c", program).strip()


@pytest.fixture(scope="module")
def mac(tmp_path_factory: pytest.TempPathFactory) -> Mac:
    return Mac(tmp_path_factory.mktemp("mac"))


@pytest.fixture(scope="module")
def node(mac: Mac) -> Iterator[dict[str, str]]:
    """The entry of cluster.json for a node with a gateway, which the launcher starts and stops."""
    local = (*METASTORE, "local", "--data-dir", "cluster")
    mac.run(*local, "--nodes", 1, "--etcd", "--detach")
    try:
        (node,) = json.loads((mac.folder / "cluster" / "cluster.json").read_text())["nodes"]
        mac.environment["METASTORE_ENDPOINTS"] = node["address"]
        yield node
    finally:
        mac.environment.pop("METASTORE_ENDPOINTS", None)
        mac.run(*local, "--stop")
    with pytest.raises(OSError, match="refused"):
        urllib.request.urlopen(f"{node['etcd']}/health")


def test_the_calls_of_linux_are_missing(mac: Mac) -> None:
    program = """
import os, pytest
with pytest.raises(FileNotFoundError):
    open("/proc/self/stat")
print(hasattr(os, "pipe2"))"""
    assert mac.python(program) == "False"


def test_the_modules_that_differ_pass_their_own_tests(mac: Mac) -> None:
    tests = [ROOT / path for path in UNIT_TESTS]
    plugins = ("--disable-plugin-autoload", "-p", "timeout", "-p", "no:cacheprovider")
    mac.run(sys.executable, "-m", "pytest", *plugins, *tests)


def test_both_clients_write_and_read(mac: Mac, node: dict[str, str]) -> None:
    program = """
import asyncio, metastore
async def put():
    async with metastore.aio.Client() as client:
        await client.put("key", "value")
asyncio.run(put())
with metastore.Client() as client:
    print(client.get("key").text)"""
    assert mac.python(program) == "value"


def test_the_gateway_serves(node: dict[str, str]) -> None:
    with urllib.request.urlopen(f"{node['etcd']}/health") as response:
        assert json.load(response)["health"] == "true"


def test_lock_runs_its_command(mac: Mac, node: dict[str, str]) -> None:
    assert mac.run(*METASTORE, "lock", "job", "--", "echo", "held") == "held\n"


def test_the_status_script_shows_a_node_that_has_raised_its_limit_of_open_files(
    mac: Mac, node: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(mac.environment, "METASTORE_PYTHON", sys.executable)
    script = ROOT / "scripts" / "zmq_status.py"
    status = json.loads(mac.run(sys.executable, script, node["address"], "--json", "--full"))
    assert 0 < status["process"]["descriptors"] < 10_240 <= status["process"]["descriptors_max"]


def test_doctor_checks_a_machine(mac: Mac) -> None:
    settings = mac.folder / "settings.toml"
    settings.write_text('data_dir = "new"\nconnections_max = 1000000\n')
    output = mac.run(*METASTORE, "doctor", "--config", settings, codes=(0, 1))
    assert "open file limit" in output


def test_a_watch_ends_with_its_reader_but_not_because_its_output_is_a_device(
    mac: Mac, node: dict[str, str]
) -> None:
    watch = [*METASTORE, "watch", "quiet/"]
    with subprocess.Popen(watch, env=mac.environment, stdout=subprocess.PIPE) as process:
        process.stdout.close()
        try:
            process.wait(60)
        finally:
            process.kill()
    program = """
import os, threading
from metastore.cli.terminal.interrupts import exit_on_closed_stdout
os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
with exit_on_closed_stdout():
    for thread in threading.enumerate():
        if thread.name == "output":
            thread.join(1)"""
    mac.python(program)


@pytest.mark.linux  # only like_macos records the syncs
@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_node_of_the_test_kit_flushes_the_cache_of_the_disk_for_each_write(
    mac: Mac, engine: str
) -> None:
    program = f"""
import os
from metastore.testing import LocalCluster
def count():
    with open(os.environ["FULL_SYNCS_FILE"]) as file:
        return sum(str(cluster.data_dir(1)) in line for line in file)
with LocalCluster(nodes=1, engine={engine!r}) as cluster:
    client = cluster.client()
    client.put("key", "first")
    before = count()
    for number in range(20):
        client.put("key", str(number))
    cluster.pause(1)
    print(count() - before)"""
    assert int(mac.python(program)) >= 20


def test_open_starts_a_node_that_frees_the_lock_of_a_dead_process_at_once(mac: Mac) -> None:
    program = """
import subprocess, sys, metastore
holder = '''
import metastore, os
store = metastore.open("folder")
with store.lock("job", ttl_s=600):
    os._exit(0)'''
with metastore.open("folder") as store:
    subprocess.run([sys.executable, "-c", holder], check=True)
    with store.lock("job", timeout_s=30):
        print("free")"""
    try:
        assert mac.python(program) == "free"
    finally:
        mac.run(*METASTORE, "--dir", "folder", "stop")
