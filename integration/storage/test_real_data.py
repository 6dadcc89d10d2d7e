"""Writes the list of all installed packages to a running cluster while its leader is killed
twice."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

FIELDS = ("Package", "Version", "Architecture", "Section", "Installed-Size", "binary:Summary")
PACKAGES_WANTED = 12_000  # the list is repeated with other names to reach this length


def installed_packages() -> list[dict[str, str]]:
    """Returns the packages that dpkg lists. Without dpkg, returns the files of the standard
    library.
    """
    form = "\\t".join(f"${{{field}}}" for field in FIELDS) + "\\n"
    try:
        command = ["dpkg-query", "-W", f"-f={form}"]
        output = subprocess.run(command, capture_output=True, check=True).stdout.decode()
        rows = [line.split("\t") for line in output.splitlines()]
    except FileNotFoundError:
        rows = [
            [p.name, "0", "all", "python", str(p.stat().st_size), str(p)]
            for p in sorted(Path(os.__file__).parent.glob("*.py"))
        ]
    lines = []
    for copy in range(-(-PACKAGES_WANTED // len(rows))):
        for row in rows:
            value = json.dumps(dict(zip(FIELDS, row, strict=True)), ensure_ascii=False)
            lines.append({"key": f"packages/{copy}/{row[0]}:{row[2]}", "value": value})
    return lines


def metastore(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "metastore.cli.main", *arguments]


def lines_of(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster() as three:
        yield three


@pytest.mark.long
def test_the_load_command_writes_all_records_although_the_leader_is_killed_twice(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    lines = installed_packages()
    data = "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in lines).encode()
    acknowledged = tmp_path / "acknowledged"
    load_through_two_kills(cluster, data, acknowledged)

    cluster.leader()
    with cluster.client() as client:
        stored = {
            kv.key.decode(): kv.value.decode() for kv in client.scan("packages/", "packages0")
        }
    assert stored == {line["key"]: line["value"] for line in lines}
    assert {json.loads(line)["key"] for line in lines_of(acknowledged)} == set(stored)

    first = dumps_of_all_nodes(cluster)
    assert len(set(first)) == 1
    again = subprocess.run(
        metastore("--endpoints", ",".join(cluster.endpoints), "load", "-"),
        input=data,
        capture_output=True,
        check=False,
    )
    assert again.returncode == 0, again.stderr.decode()
    assert dumps_of_all_nodes(cluster) == first


def load_through_two_kills(cluster: LocalCluster, data: bytes, acknowledged: Path) -> None:
    """Loads the lines in three parts. After each of the first two parts, the leader is killed and
    restarted.
    """
    endpoints = ",".join(cluster.endpoints)
    load = subprocess.Popen(
        metastore("--endpoints", endpoints, "load", "-", "--acknowledged", str(acknowledged)),
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    if load.stdin is None or load.stderr is None:
        raise RuntimeError("the pipes are missing")
    third = len(data) // 3
    for part in (data[:third], data[third : 2 * third]):
        before = len(lines_of(acknowledged))
        load.stdin.write(part)
        load.stdin.flush()
        wait_for_more_than(before, acknowledged)
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.start(leader)
    load.stdin.write(data[2 * third :])
    load.stdin.close()
    assert load.wait(120) == 0, load.stderr.read().decode()


def wait_for_more_than(count: int, acknowledged: Path) -> None:
    eventually("more keys are acknowledged", lambda: len(lines_of(acknowledged)) > count)


def dumps_of_all_nodes(cluster: LocalCluster) -> list[bytes]:
    """Returns the data of each node after all nodes have applied the same entries."""

    cluster.settle()
    return [
        subprocess.run(
            metastore("dump", "--node", endpoint), capture_output=True, check=True
        ).stdout
        for endpoint in cluster.endpoints
    ]
