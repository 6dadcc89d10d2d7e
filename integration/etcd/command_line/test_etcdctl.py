"""Runs all commands of an unchanged etcdctl. Their output must be the same as with a real etcd.

The scenarios are in the three files *_scenarios.py. They share one
cluster of three nodes for each engine, and one cluster of real etcd members.
"""

import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from integration.etcd.command_line.access_scenarios import ACCESS
from integration.etcd.command_line.cluster_scenarios import CLUSTER
from integration.etcd.command_line.key_scenarios import KEYS
from integration.etcd.command_line.runs import PROGRAMS, Run, StepOutput, made_by, steps_of
from integration.etcd.command_line.systems import NamedNodes
from integration.etcd.etcd_starts import post
from integration.support.etcd_tools import done, run
from integration.support.gateways import EtcdCluster
from metastore.testing.waiting import eventually

SCENARIOS = KEYS | CLUSTER | ACCESS
# Each etcdctl runs with at least one engine.
PAIRS = [
    pytest.param(
        engine,
        version,
        marks=pytest.mark.skipif(
            not PROGRAMS[version].exists(), reason=f"no etcdctl {version} (Debian: etcd-client)"
        ),
    )
    for engine, version in itertools.product(("memory", "rocksdb"), PROGRAMS)
    if (engine, version) != ("rocksdb", "3.4")
]
EACH = pytest.mark.parametrize(("nodes", "version"), PAIRS, indirect=["nodes"], scope="module")


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    started = EtcdCluster(tmp_path_factory.mktemp("etcd"))
    yield started
    started.stop()


@pytest.fixture(scope="module")
def nodes(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamedNodes]:
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    cluster = NamedNodes(tmp_path_factory.mktemp("ctl"), engine=request.param)
    try:
        cluster.start_with_gateways()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture(scope="module")
def of_etcd() -> dict[tuple[str, str], list[StepOutput]]:
    """Returns the stored replies of etcd, so that the second engine does not need another run."""
    return {}


def wait_until_members_may_be_added(cluster: EtcdCluster) -> None:
    """etcd refuses new members until the existing members have been connected for 5 s."""
    at = ("etcdctl", "--endpoints", ",".join(cluster.etcd_endpoints), "member")
    add = ("add", "m9", "--peer-urls=http://127.0.0.1:45995", "--learner")
    added = eventually("a member may be added", lambda: run(*at, *add).stdout)
    done(*at, "remove", made_by(added))


def play(cluster: Any, version: str, scenario: str, folder: Path) -> list[StepOutput]:
    folder.mkdir()
    endpoints = [url.removeprefix("http://") for url in cluster.etcd_endpoints]
    prefix = f"{version}/{scenario.replace(' ', '-')}/"
    return list(Run(version, prefix, endpoints, folder).play(steps_of(SCENARIOS[scenario])))


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS)
@EACH
def test_etcdctl_prints_the_same_output_as_with_etcd(
    etcd: EtcdCluster,
    nodes: NamedNodes,
    of_etcd: dict[tuple[str, str], list[StepOutput]],
    version: str,
    scenario: str,
    tmp_path: Path,
) -> None:
    with ThreadPoolExecutor() as side_by_side:
        ours = side_by_side.submit(play, nodes, version, scenario, tmp_path / "ours")
        if (version, scenario) not in of_etcd:
            if scenario == "members":
                wait_until_members_may_be_added(etcd)
            of_etcd[version, scenario] = play(etcd, version, scenario, tmp_path / "etcd")
        reported, expected = ours.result(), of_etcd[version, scenario]
    differing = [
        f"{one}\nof an etcd:\n{other}"
        for one, other in zip(reported, expected, strict=True)
        if one != other
    ]
    assert not differing, "\n\n".join(["", *differing])
    wait_until_all_hold_the_same(nodes)


def wait_until_all_hold_the_same(nodes: NamedNodes) -> None:
    endpoints = [url.removeprefix("http://") for url in nodes.etcd_endpoints]

    def is_so() -> bool:
        reported = [post(at, "/v3/maintenance/hashkv", {}) for at in endpoints]
        return len({(one["header"]["revision"], one["hash"]) for one in reported}) == 1

    eventually("all members hold the same", is_so)
