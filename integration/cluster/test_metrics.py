"""The metrics of running nodes and gateways, and the dashboard, rules and page that use them."""

import json
import os
import re
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Set
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from integration import ROOT
from integration.support.gateways import GatewayCluster
from integration.support.node_processes import NodeProcesses, last_line
from metastore import ops
from metastore.metrics.descriptions import OF_GATEWAYS, OF_NODES, OF_PROCESSES, OF_QUEUES, table
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.ports import free_ports
from metastore.testing.waiting import eventually

MONITORING = ROOT / "deploy" / "monitoring"
PAGE = ROOT / "docs/operations/metrics.md"
SUFFIXES = ("_bucket", "_count", "_sum")  # of the samples of a histogram
type Samples = Mapping[tuple[str, frozenset[tuple[str, str]]], float]


def read(url: str) -> str:
    with urllib.request.urlopen(url, timeout=10) as response:
        return str(response.read().decode())


def samples(text: str) -> Samples:
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def value(found: Samples, name: str, **labels: str) -> float:
    return found.get((name, frozenset(labels.items())), 0.0)


def names(text: str) -> Set[str]:
    """Returns the names of all metrics, also of those without a sample."""
    return set(re.findall(r"^# TYPE (\S+) ", text, re.MULTILINE))


def test_nodes_and_gateways_serve_the_documented_metrics(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    cluster = make_gateways(2)
    found = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    for node_id, url in zip(cluster.node_ids, found, strict=True):
        cluster.node_options[node_id] = (*cluster.node_options[node_id], "--metrics", url)
    cluster.start_with_gateways()
    check_examples(found[0])
    check_names(cluster, found)
    check_measurements(cluster, found)


def check_names(cluster: GatewayCluster, nodes: list[str]) -> None:
    of_nodes, of_queues, of_gateways, of_processes = (
        {one.name for one in group} for group in (OF_NODES, OF_QUEUES, OF_GATEWAYS, OF_PROCESSES)
    )
    if not hasattr(os, "eventfd"):  # prometheus_client measures a process only on Linux
        of_processes = set()

    def served(url: str) -> Set[str]:
        """The free space of the disk is known after the first second, and the findings after the
        first survey, which begins when the node has caught up and its status has been read."""

        def complete() -> str | None:
            text = read(url)
            return text if "disk_free" in text and "activity_findings" in text else None

        return names(eventually("all are served", complete))

    assert served(f"{nodes[0]}/metrics") - of_queues == of_nodes | of_processes
    gateway = served(f"{cluster.etcd_endpoints[0]}/metrics")
    assert gateway == of_nodes | of_processes | of_gateways


def check_measurements(cluster: GatewayCluster, nodes: list[str]) -> None:
    leader = cluster.leader()
    with cluster.client() as client:
        for number in range(20):
            client.put("key", str(number))
        # A node executes a write exactly once. It executes a read twice if a follower is slow.
        client.batch([ops.txn([], [ops.get("key"), ops.delete("key")])])
    url = nodes[leader - 1]
    follower = f"{cluster.others(leader)[0]:x}"
    trips = "etcd_network_peer_round_trip_time_seconds"
    requests = "metastore_request_duration_seconds"

    def measured() -> Samples | None:
        """The metrics can be older than the last reply."""
        found = samples(read(f"{url}/metrics"))
        has_puts = value(found, f"{requests}_count", kind="put") >= 20
        return found if has_puts and value(found, f"{trips}_count", To=follower) else None

    found = eventually("the puts and a round trip are measured", measured)
    assert value(found, f"{requests}_count", kind="put") == 20
    assert 0 < value(found, f"{requests}_sum", kind="put") < 20 * 10
    assert value(found, f"{trips}_sum", To=follower) > 0
    for name in ("etcd_disk_wal_fsync", "etcd_disk_backend_commit"):
        assert value(found, f"{name}_duration_seconds_count") >= 20
        assert value(found, f"{name}_duration_seconds_sum") > 0
    assert value(found, "etcd_server_is_leader") == 1
    assert value(found, "etcd_server_leader_changes_seen_total") >= 1

    def counted(name: str, **labels: str) -> float:
        return value(samples(read(f"{url}/metrics")), name, **labels)

    eventually("the transaction is counted", lambda: counted("etcd_mvcc_txn_total") == 1)
    assert counted("etcd_mvcc_range_total")
    failures = "etcd_network_peer_sent_failures_total"
    before = counted(failures, To=follower)
    cluster.kill(*cluster.others(leader))
    eventually("failed messages are counted", lambda: counted(failures, To=follower) > before)


@pytest.mark.long  # waits for a second survey
def test_only_nodes_with_a_quorum_serve_the_queue_gauges(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    cluster = make_gateways(2)
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
    for node_id, url in zip(cluster.node_ids, urls, strict=True):
        cluster.node_options[node_id] = (*cluster.node_options[node_id], "--metrics", url)
    cluster.start_with_gateways()
    with cluster.client() as client:
        client.queue("mails").put("hello")
    line = 'metastore_queue_messages{queue="mails",queue_namespace="",state="ready"} 1.0'
    eventually(
        "both nodes count the message",
        lambda: [line in read(f"{url}/metrics") for url in urls] == [True, True],
        60,
    )
    assert "mails" not in read(f"{cluster.etcd_endpoints[0]}/metrics")
    leader = cluster.leader()
    cluster.kill(*cluster.others(leader))
    eventually("the gauges are gone", lambda: "mails" not in read(f"{urls[leader - 1]}/metrics"))


def test_a_server_does_not_restart_without_its_metrics(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.kill(1)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        command = [*cluster.command(1), "--metrics", f"http://127.0.0.1:{port}"]
        assert str(port) in last_line(command, NodeExitCode.NETWORK)


def test_a_node_that_cannot_serve_its_metrics_does_not_create_a_data_directory(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    cluster = make_cluster(1)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        command = [*cluster.command(1), "--metrics", f"http://127.0.0.1:{port}"]
        assert str(port) in last_line(command, NodeExitCode.NETWORK)
    no_key = tmp_path / "key.pem"
    no_key.write_text("no key")
    command = [*cluster.command(1), "--metrics", f"https://127.0.0.1:{port}"]
    command += ["--metrics-cert-file", str(no_key), "--metrics-key-file", str(no_key)]
    assert str(no_key) in last_line(command, NodeExitCode.CONFIGURATION)
    assert not cluster.data_dir(1).exists()


def check_examples(url: str) -> None:
    (block,) = re.findall(r"^```console\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    for example in block.removeprefix("$ ").split("\n$ "):
        command, _, expected = example.strip().partition("\n")
        command = command.replace("http://127.0.0.1:7005", url).replace("curl", "curl -s")
        done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=30)
        assert done.stdout.strip() == expected, command


def test_the_metrics_page_contains_the_table_of_all_metrics() -> None:
    """`python -m metastore.metrics.descriptions` prints the current table."""
    assert PAGE.read_text().endswith(table().rstrip() + "\n")


def expressions() -> Iterator[str]:
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    for panel in dashboard["panels"]:
        assert panel["description"], panel["title"]
        yield from (target["expr"] for target in panel["targets"])
    rules = re.split(r"^ +- alert: ", (MONITORING / "alerts.yml").read_text(), flags=re.MULTILINE)
    for rule in rules[1:]:
        for annotation in ("summary", "description", "action"):
            assert f" {annotation}: " in rule, rule
        yield rule.partition("expr:")[2].partition("labels:")[0]


def test_the_dashboard_and_the_rules_use_only_metrics_that_exist() -> None:
    used = {
        name
        for expression in expressions()
        for name in re.findall(r"\b(?:etcd|metastore|process|grpc)_\w+", expression)
    }
    known = {one.name for one in (*OF_NODES, *OF_QUEUES, *OF_PROCESSES)}
    histograms = {one.name + suffix for one in OF_NODES for suffix in SUFFIXES}
    assert len(used) > 15
    assert used <= known | histograms
