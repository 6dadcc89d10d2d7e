"""How nodes without data find their cluster, and that two clusters with data never merge."""

import re
import shutil
from collections.abc import Callable

import pytest
from click.testing import CliRunner

from integration.support.node_processes import NodeProcesses
from integration.support.opened_folders import Programs, free_address
from integration.support.replicas import details, findings_of
from metastore import Client
from metastore.cli.main import cli
from metastore.cli.stop import stop_node
from metastore.embedded.files import read_last_start
from metastore.node.storage.identity import IDENTITY_FILE, read_identity
from metastore.testing.waiting import eventually

type MakeCluster = Callable[..., NodeProcesses]


def voters(client: Client) -> dict[int, int]:
    """Returns the data directories of the voters, by id."""
    return {m.node_id: m.directory_id for m in client.admin.members() if m.state == "member"}


def test_a_new_cluster_waits_for_its_last_member_and_says_so(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    cluster.start(1, 2)
    reason = f"a new cluster requires {cluster.endpoint(3)}"
    eventually(
        "both say why",
        lambda: all(reason in details(cluster, n).get("waits_for", "") for n in (1, 2)),
    )
    shown = CliRunner().invoke(cli, ["--endpoints", cluster.endpoint(1), "status"])
    assert "start node 3" in shown.output
    cluster.start(3)
    cluster.leader()


def join(programs: Programs, name: str) -> Client:
    """Starts a node at a new address, which joins the node of the default folder."""
    first = read_last_start(programs.folder)
    address = free_address()
    return programs.open(name, address=address, join=first.address, secret_file=first.secret_file)


def test_the_cluster_numbers_new_nodes_and_no_healthy_join_logs_a_failure(
    programs: Programs,
) -> None:
    client = programs.open(address=free_address())
    for node_id in range(2, 5):
        join(programs, str(node_id))
        eventually("the new node votes", lambda n=node_id: n in voters(client))
        identity = read_identity(programs.root / str(node_id) / "node" / IDENTITY_FILE)
        assert identity.node_id == node_id
    logs = "".join(path.read_text() for path in programs.root.glob("*/node.log"))
    assert not re.findall(r"\[(?:warning|error).*(?:bootstrap|refuse|failed|data_dir).*", logs)


def test_a_node_with_an_empty_disk_and_another_address_comes_back_by_its_id(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = programs.open(address=free_address())
    join(programs, "2")
    eventually("two vote", lambda: len(voters(client)) == 2)
    monkeypatch.setenv("METASTORE_NODE_ID", "3")
    with join(programs, "3"):
        eventually("all vote", lambda: len(voters(client)) == 3)
    stop_node(programs.root / "3")
    lost = voters(client)[3]
    shutil.rmtree(programs.root / "3")
    join(programs, "3")
    eventually("it votes again", lambda: voters(client).get(3, lost) != lost)


def test_a_node_that_began_alone_reports_its_list_until_it_names_the_others(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.join(2)
    alarm = "node 1 lists only 1 of the 2 voters"
    eventually("it is reported", lambda: alarm in findings_of(cluster, 1))
    cluster.initial_members = [1, 2]
    cluster.start(1)
    cluster.leader()
    assert "`members` setting" not in findings_of(cluster, 1)
