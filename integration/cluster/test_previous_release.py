"""A rolling upgrade from a released wheel to the working tree, and a rollback, under load (I3).

The wheel is built from the git revision in UPGRADE_FROM. The default is the latest release tag, or
HEAD if there is no tag.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import metastore
from integration import ROOT
from integration.support.node_processes import NodeProcesses
from integration.support.opened_folders import Programs
from integration.support.replicas import (
    details,
    wait_for_same_hash,
    write_past_the_log,
)
from integration.support.workloads import application
from metastore import Client
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually

OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")
NAMES = ("previous", "current")  # of the applications


class Release(NamedTuple):
    version: str
    prefix: Sequence[str]  # makes a Python command import this release


CURRENT = Release(metastore.__version__, ())


def revision() -> str:
    latest_tag = ["git", "-C", str(ROOT), "describe", "--tags", "--abbrev=0", "--match=v[0-9]*"]
    tag = subprocess.run(latest_tag, capture_output=True, text=True).stdout.strip()
    return os.environ.get("UPGRADE_FROM") or tag or "HEAD"


@pytest.fixture
def previous(tmp_path: Path) -> Release:
    """Builds and installs the wheel, without its dependencies. Its version gets a suffix, which
    proves that a process has imported the wheel, even if the revision has the current version."""
    if not (ROOT / ".git").exists():
        pytest.skip("not a git checkout")
    source, installed = tmp_path / "source", tmp_path / "installed"
    source.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", revision()])
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    init = source / "src" / "metastore" / "__init__.py"
    (version,) = re.findall(r'__version__ = "(.*)"', text := init.read_text())
    init.write_text(text.replace(f'__version__ = "{version}"', f'__version__ = "{version}+wheel"'))
    subprocess.run([sys.executable, "-m", "build", "--wheel", "--no-isolation", source], check=True)
    (wheel,) = source.glob("dist/*.whl")
    shutil.unpack_archive(wheel, installed, "zip")  # this installs a wheel of pure Python
    return Release(f"{version}+wheel", ("/usr/bin/env", f"PYTHONPATH={installed}"))


def wait_for_progress(client: Client) -> None:
    """Waits until both applications have completed a round that began after this call."""

    def rounds() -> list[int]:
        return [client.range(f"written/{name}/", prefix=True).count for name in NAMES]

    before = rounds()
    eventually(
        "both applications make progress",
        lambda: all(now >= then + 2 for now, then in zip(rounds(), before, strict=True)),
    )


def roll(cluster: NodeProcesses, client: Client, release: Release, order: Sequence[int]) -> None:
    """Changes the release of one node at a time. The first node receives a snapshot from the other
    release, and then becomes the leader, so that each release also follows the other."""
    for node_id in order:
        is_first, others = node_id == order[0], cluster.others(node_id)
        cluster.signal(signal.SIGTERM, node_id)
        assert cluster.wait_until_gone(node_id) == NodeExitCode.OK
        if is_first:
            client.put("stopped", str(node_id))  # commits every entry that the node may have
            last_index = cluster.status(cluster.leader(among=others))["commit"]
            write_past_the_log(cluster, client, last_index, others)
        cluster.around[node_id] = release.prefix
        cluster.start(node_id)
        cluster.leader()
        status = cluster.settle()[node_id]
        assert status["version"] == release.version
        if is_first:
            assert status["counters"]["snapshots.received"]
            cluster.move_leader(client, node_id)
        wait_for_progress(client)
        wait_for_same_hash(cluster, client.put("changed", str(node_id)).revision)


def check_nothing_is_lost(client: Client, reports: Sequence[dict[str, Any]]) -> None:
    counts = [report["rounds"] for report in reports]
    sent = sorted(
        f"{name}/{n}" for name, count in zip(NAMES, counts, strict=True) for n in range(count)
    )
    written = {item.key.decode(): item.text for item in client.range("written/", prefix=True)}
    assert written == {f"written/{one}": one.partition("/")[2] for one in sent}
    assert client.get_text("counter") == str(len(sent))
    assert client.range("alive/", prefix=True).count == 0
    taken, queue = [text for report in reports for text in report["taken"]], client.queue("work")
    while len(taken) < len(sent) and (message := queue.take(30)) is not None:
        with message:
            taken.append(message.text)
    assert sorted(taken) == sent


@pytest.mark.long
def test_an_upgrade_from_the_previous_wheel_and_a_rollback_lose_nothing(
    previous: Release, make_cluster: Callable[..., NodeProcesses], programs: Programs
) -> None:
    cluster = make_cluster(3, OPTIONS)
    if find_spec("rocksdict"):
        cluster.node_options[2] = (*OPTIONS, "--engine", "rocksdb")
    cluster.around = dict.fromkeys(cluster.node_ids, previous.prefix)
    cluster.start()
    cluster.leader()
    assert {details(cluster, n)["version"] for n in cluster.node_ids} == {previous.version}
    releases = (previous, CURRENT)
    applications = [
        programs.start_command(
            [*release.prefix, sys.executable, "-P", application.__file__, name, *cluster.endpoints]
        )
        for name, release in zip(NAMES, releases, strict=True)
    ]
    with cluster.client(timeout_s=30) as client:
        wait_for_progress(client)
        roll(cluster, client, CURRENT, (1, 2, 3))
        roll(cluster, client, previous, (2, 3, 1))
        outputs = [process.communicate()[0] for process in applications]
        assert [process.returncode for process in applications] == [0, 0]
        reports = [json.loads(output) for output in outputs]
        assert [report["version"] for report in reports] == [one.version for one in releases]
        check_nothing_is_lost(client, reports)
        wait_for_same_hash(cluster, client.put("last", "").revision)
