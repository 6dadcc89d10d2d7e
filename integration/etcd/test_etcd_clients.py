"""Runs unchanged client libraries of etcd against three MetaStore nodes and three etcd members, and
compares the results.

Each library runs in a separate process (client_programs/), because their generated messages have
the same names.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.etcd_tools import ask, done
from integration.support.gateways import EtcdCluster, GatewayCluster
from metastore.testing.waiting import eventually

PROGRAMS = Path(__file__).with_name("client_programs")
PYTHON = ["python_etcd3", "python_aetcd", "python_etcd3gw"]
# etcd3 passes its token to gRPC as call credentials, which gRPC now refuses without TLS.
PYTHON_WITH_USERS = ["python_aetcd", "python_etcd3gw"]
NPM_PACKAGE = "etcd3@1.1.2"
PROGRAM_S = 60
ROOT = ("root", "secret")


@pytest.fixture(scope="module")
def systems(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Yields the endpoints of MetaStore and of etcd."""
    ours = GatewayCluster(tmp_path_factory.mktemp("ours"), 3, ("--sync", "never"))
    etcds = EtcdCluster(tmp_path_factory.mktemp("etcds"))
    try:
        ours.start_with_gateways()
        eventually("all members tell their client URLs", lambda: all_report_urls(ours))
        yield [",".join(ours.etcd_endpoints), ",".join(etcds.etcd_endpoints)]
    finally:
        ours.end()
        etcds.stop()


def all_report_urls(ours: GatewayCluster) -> bool:
    """Checks the member list of each node, because some libraries must find all members in it."""
    reported = [ask(url, "member", "list")["members"] for url in ours.etcd_endpoints]
    return all(member.get("clientURLs") for members in reported for member in members)


@pytest.fixture
def systems_with_users(systems: list[str]) -> Iterator[list[str]]:
    for endpoints in systems:
        etcdctl = ("etcdctl", "--endpoints", endpoints)
        done(*etcdctl, "user", "add", ":".join(ROOT))
        done(*etcdctl, "user", "grant-role", "root", "root")
        done(*etcdctl, "auth", "enable")
    yield systems
    for endpoints in systems:
        done("etcdctl", "--endpoints", endpoints, "--user", ":".join(ROOT), "auth", "disable")
        done("etcdctl", "--endpoints", endpoints, "user", "delete", "root")


@pytest.fixture(scope="module")
def npm_modules() -> Path:
    """Returns the folder of the installed npm package, which is kept between runs. If the registry
    is not reachable, the tests are skipped with that reason.
    """
    if not (shutil.which("node") and shutil.which("npm")):
        pytest.skip("node and npm are not installed: npm's etcd3 did not run")
    folder = Path(tempfile.gettempdir()) / f"metastore-npm-{NPM_PACKAGE}-{os.getuid()}"
    folder.mkdir(mode=0o700, exist_ok=True)
    assert folder.lstat().st_uid == os.getuid(), f"{folder} belongs to another user"
    stamp = folder / "installed"
    if not stamp.exists():
        command = ["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", NPM_PACKAGE]
        installed = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=90, check=False
        )
        if installed.returncode != 0:
            pytest.skip(f"npm could not install etcd3: it did not run: {installed.stderr[-300:]}")
        stamp.touch()
    return folder / "node_modules"


def compared(systems: list[str], command: list[str], user: tuple[str, ...], **env: str) -> None:
    """Runs the program against both systems at the same time, each with an empty store. A
    difference is shown with its step.
    """
    as_user = ["--user", ":".join(user)] if user else []
    for endpoints in systems:
        done("etcdctl", "--endpoints", endpoints, *as_user, "del", "", "--prefix")
    running = [
        subprocess.Popen(
            [*command, endpoints, *user],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, **env},
        )
        for endpoints in systems
    ]
    reported = []
    for name, process in zip(("ours", "etcd"), running, strict=True):
        out, err = process.communicate(timeout=PROGRAM_S)
        assert process.returncode == 0, f"{name}: {err}"
        reported.append(json.loads(out))
    ours, etcds = reported
    assert [step for step in zip(ours, etcds, strict=False) if step[0] != step[1]] == []
    assert len(ours) == len(etcds) > 10


def run_python(systems: list[str], name: str, user: tuple[str, ...] = ()) -> None:
    # etcd3's generated code is from 2018 and needs this setting. The other libraries work with it,
    # too.
    command = [sys.executable, str(PROGRAMS / f"{name}.py")]
    compared(systems, command, user, PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python")


@pytest.mark.long
@pytest.mark.parametrize("name", PYTHON)
def test_python_libraries_for_etcd_get_the_same_results_as_from_etcd(
    systems: list[str], name: str
) -> None:
    run_python(systems, name)


@pytest.mark.long
def test_python_libraries_that_log_in_get_the_same_results_as_from_etcd(
    systems_with_users: list[str],
) -> None:
    for name in PYTHON_WITH_USERS:
        run_python(systems_with_users, name, ROOT)


def test_the_npm_package_etcd3_logs_in_and_gets_the_same_results_as_from_etcd(
    systems_with_users: list[str], npm_modules: Path
) -> None:
    command = ["node", str(PROGRAMS / "npm_etcd3.js")]
    compared(systems_with_users, command, ROOT, NODE_PATH=str(npm_modules))
