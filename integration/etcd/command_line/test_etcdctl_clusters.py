"""Tests of etcdctl with a cluster that loses its leader, grows, is full, or is copied to another
one.
"""

import re
import subprocess
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from integration.etcd.command_line.cluster_scenarios import FULL
from integration.etcd.command_line.runs import Run, StepOutput, steps_of
from integration.etcd.command_line.systems import GrowingEtcd, GrowingNodes, NamedNodes
from integration.support.etcd_process import EtcdProcess
from integration.support.etcd_tools import BINARIES, all_keys, done, run
from integration.support.gateways import GatewayCluster, is_healthy
from integration.support.node_processes import LOOPBACK
from metastore.testing.waiting import eventually

NOT_IN_SYNC = "can only promote a learner member which is in sync with leader"
QUOTA_BYTES = 4 << 20


def table_of(printed: str) -> list[dict[str, str]]:
    """Returns the rows of a printed table. Each row maps the names of the columns to the cells."""
    rows = [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in printed.splitlines()
        if line.startswith("|")
    ]
    return [dict(zip(rows[0], row, strict=True)) for row in rows[1:]]


def from_nodes(cluster: GatewayCluster, *node_ids: int) -> list[tuple[str, ...]]:
    statuses = [cluster.status(node_id) for node_id in node_ids]
    return [
        (
            f"{one['node_id']:x}",
            str(one["leader_id"] == one["node_id"]).lower(),
            *(str(one[name]) for name in ("term", "commit", "applied")),
        )
        for one in statuses
    ]


def from_etcdctl(printed: str) -> list[tuple[str, ...]]:
    columns = ("ID", "IS LEADER", "RAFT TERM", "RAFT INDEX", "RAFT APPLIED INDEX")
    return [tuple(row[name] for name in columns) for row in table_of(printed)]


def same_status(cluster: GatewayCluster, *node_ids: int) -> int:
    """Waits until etcdctl and the nodes report the same status, and returns the term. Tries again
    if an entry was committed in between.
    """

    def agreed() -> int:
        before = from_nodes(cluster, *node_ids)
        printed = status(cluster, *node_ids).stdout
        after = from_nodes(cluster, *node_ids)
        if before != after or sorted(from_etcdctl(printed)) != sorted(before):
            return 0
        return int(before[0][2])

    return eventually("etcdctl shows what the nodes say of themselves", agreed)


def status(cluster: GatewayCluster, *node_ids: int) -> subprocess.CompletedProcess[str]:
    at = ",".join(cluster.urls[node_id] for node_id in node_ids)
    to = ("etcdctl", "--endpoints", at, "--dial-timeout=1s", "--command-timeout=2s")
    return run(*to, "endpoint", "status", "-w", "table")


@pytest.mark.long
def test_the_status_shows_the_real_leader_term_and_indexes_before_and_after_a_failover(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    cluster = make_gateways(3)
    cluster.start_with_gateways()
    leader = cluster.leader()
    done("etcdctl", "--endpoints", cluster.urls[leader], "put", "a", "1")
    term = same_status(cluster, *cluster.node_ids)
    cluster.kill(leader)
    left = cluster.others(leader)
    assert cluster.leader(among=left) != leader
    done("etcdctl", "--endpoints", cluster.urls[left[0]], "put", "a", "2")
    assert same_status(cluster, *left) > term
    seen = status(cluster, *cluster.node_ids)
    assert seen.returncode == 1
    assert f"Failed to get the status of endpoint {cluster.urls[leader]}" in seen.stderr
    cluster.start(leader)
    cluster.wait_for_gateways(leader)
    cluster.leader()
    same_status(cluster, *cluster.node_ids)


@pytest.fixture(params=["etcd", "ours"])
def growing(
    request: Any, tmp_path: Path, make_gateways: Callable[..., GatewayCluster]
) -> Iterator[GrowingNodes | GrowingEtcd]:
    system = GrowingEtcd(tmp_path) if request.param == "etcd" else GrowingNodes(make_gateways(3))
    yield system
    system.close()


@pytest.mark.long
def test_a_learner_is_added_started_promoted_and_removed(
    growing: GrowingNodes | GrowingEtcd,
) -> None:
    at = ("etcdctl", "--endpoints", ",".join(growing.endpoints))
    done(*at, "put", "a", "1")
    add = (*at, "member", "add", "m3", f"--peer-urls={growing.peer_url}", "--learner")
    # An etcd waits until its members have been connected for 5 s.
    added = eventually("a member may be added", lambda: run(*add).stdout)
    member = re.findall(r"Member\s+([0-9a-f]+) added to cluster", added)[0]
    assert f"m3={growing.peer_url}" in added
    early = run(*at, "member", "promote", member)
    assert early.returncode == 1
    assert NOT_IN_SYNC in early.stderr
    url = growing.join(int(member, 16))

    def promoted() -> str:
        again = run(*at, "member", "promote", member)
        assert not again.returncode or NOT_IN_SYNC in again.stderr, again
        return again.stdout

    # etcdctl writes an id that begins with a zero with a space instead.
    reported = eventually("it has caught up", promoted)
    assert reported.startswith(f"Member {member:>16} promoted in")
    row = f"{member}, started, m3, {growing.peer_url}, {url}, false"
    eventually("it is a member as any", lambda: row in done(*at, "member", "list"))
    eventually("it serves", lambda: is_healthy(url))
    assert done("etcdctl", "--endpoints", url, "get", "a") == "a\n1\n"
    removed = done(*at, "member", "remove", member)
    assert removed.startswith(f"Member {member:>16} removed from")
    assert member not in done(*at, "member", "list")


@pytest.mark.long
def test_etcdctl_reports_and_frees_a_full_store_in_the_same_way_as_with_etcd(
    tmp_path: Path,
) -> None:
    ours = NamedNodes(
        tmp_path, 1, ("--quota-bytes", str(QUOTA_BYTES), "--auto-compact-revisions", "0")
    )
    etcd = EtcdProcess(tmp_path, ["--quota-backend-bytes", str(QUOTA_BYTES)])
    try:
        ours.start_with_gateways()
        reported, expected = (
            play_full(endpoint, tmp_path / endpoint.rpartition(":")[2])
            for endpoint in (*ours.etcd_endpoints, f"http://{LOOPBACK}:{etcd.port}")
        )
    finally:
        etcd.stop()
        ours.end()
    for one, other in zip(reported, expected, strict=True):
        assert one == other


def play_full(endpoint: str, folder: Path) -> list[StepOutput]:
    folder.mkdir()
    to = ("etcdctl", "--endpoints", endpoint)
    number = 0
    while not run(*to, "put", f"full/fill/{number}", text="x" * 1_000_000).returncode:
        number += 1
        assert number < 20
    place = urllib.parse.urlsplit(endpoint).netloc
    return list(Run("3.5", "full/", [place], folder).play(steps_of(FULL)))


@pytest.mark.long
def test_an_etcdctl_mirror_copies_keys_between_metastore_and_etcd_in_both_directions(
    make_gateways: Callable[..., GatewayCluster], tmp_path: Path
) -> None:
    ours = make_gateways(1)
    ours.start_with_gateways()
    etcd = EtcdProcess(tmp_path)
    (here,), there = ours.etcd_endpoints, f"http://{LOOPBACK}:{etcd.port}"
    try:
        copies(here, there)
        copies(there, here)
    finally:
        etcd.stop()


def copies(source: str, target: str) -> None:
    """Checks that a mirror copies the existing keys, and the changes while it runs."""
    name = urllib.parse.urlsplit(source).port
    at, to = ("etcdctl", "--endpoints", source), urllib.parse.urlsplit(target).netloc
    for number in range(20):
        done(*at, "put", f"{name}/{number:02}", f"value {number}")
    command = [str(BINARIES / "etcdctl"), "--endpoints", source, "make-mirror"]
    with subprocess.Popen([*command, f"--prefix={name}/", to]) as mirror:
        try:
            eventually("all is copied", lambda: contents(source, name) == contents(target, name))
            done(*at, "txn", text=f"\nput {name}/a 1\nput {name}/b 2\ndel {name}/07\n\n\n")
            done(*at, "put", f"{name}/a", "again")
            eventually("changes, too", lambda: contents(source, name) == contents(target, name))
        finally:
            mirror.terminate()


def contents(endpoint: str, name: object) -> list[tuple[bytes, bytes]]:
    prefix = f"{name}/".encode()
    return [(one.key, one.value) for one in all_keys(endpoint) if one.key.startswith(prefix)]
