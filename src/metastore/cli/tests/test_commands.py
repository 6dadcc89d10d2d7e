"""The `metastore` command with scripted nodes: output, files and exit codes."""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from metastore import __version__
from metastore.cli import bulk
from metastore.cli.terminal.json_lines import encode_line
from metastore.client.cluster.status_client import STATUS_TIMEOUT_S
from metastore.client.tests.fake_cluster import use_real_state
from metastore.transport.addresses import NodeAddress

type Run = Callable[..., Result]


def lines_of(pairs: list[tuple[bytes, bytes]]) -> bytes:
    return b"".join(encode_line(key, value) + b"\n" for key, value in pairs)


def test_put_get_and_del(run: Run) -> None:
    assert run("put", "a", "1").stdout == "revision 2\n"
    assert run("put", "b", "-", input=b"\xff\n").exit_code == 0
    assert run("get", "a").stdout == "1\n"
    assert run("get", "b").stdout_bytes == b"\xff\n\n"
    assert run("get", "a", "--raw").stdout == "1"
    assert json.loads(run("get", "a", "-o", "json").stdout) == {
        "key": "a",
        "value": "1",
        "version": 1,
        "create_revision": 2,
        "mod_revision": 2,
        "lease": "0",
    }
    assert run("get", "", "--prefix", "--keys-only").stdout == "a\nb\n"
    assert run("get", "a", "--range-end", "b").stdout == "a\t1\n"
    assert "--yes" in run("del", "", "--prefix").stderr
    assert run("del", "", "--prefix", "--yes").stdout == "deleted 2\n"


def test_get_and_del_exit_with_1_if_the_key_does_not_exist(run: Run) -> None:
    found = run("get", "a")
    assert (found.exit_code, found.stdout) == (1, "")
    assert "'a' not found" in found.stderr
    assert run("del", "a").exit_code == 1


def test_commands_exit_with_1_and_a_one_line_error_if_a_request_is_refused(run: Run) -> None:
    refused = run("put", "", "1")
    assert (refused.exit_code, refused.stderr) == (
        1,
        "metastore: key is not provided\n",
    )


def test_the_version_is_printed_without_a_cluster(run: Run) -> None:
    done = run("--version")
    assert (done.exit_code, done.stdout) == (0, f"metastore {__version__}\n")


@pytest.mark.extended
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no full device")
@pytest.mark.usefixtures("run")  # for the endpoint in the environment
def test_a_write_error_on_the_standard_output_is_reported_in_one_line() -> None:
    command = [sys.executable, "-m", "metastore.cli.main"]
    with open("/dev/full", "w") as full:
        done = subprocess.run([*command, "put", "a", "1"], stdout=full, stderr=subprocess.PIPE)
    assert done.returncode == 74
    assert done.stderr.decode().splitlines() == [
        "metastore: cannot read or write: [Errno 28] No space left on device"
    ]


def test_commands_exit_with_3_if_the_cluster_is_unavailable(run: Run, unused_address: str) -> None:
    for arguments in (["get", "a"], ["put", "a", "1"]):
        found = run("--endpoints", unused_address, "--timeout", "0.2", *arguments)
        assert found.exit_code == 3
        assert unused_address in found.stderr
        assert len(found.stderr.splitlines()) == 1


def test_status_without_any_answer_prints_all_addresses_and_a_verdict(
    run: Run, unused_address: str
) -> None:
    others = "tcp://127.0.0.1:1,tcp://127.0.0.1:2"
    found = run("--endpoints", f"{unused_address},{others}", "--timeout", "0.2", "status")
    assert found.exit_code == 3
    problem, verdict = found.stdout.splitlines()
    assert f"tried {unused_address}, tcp://127.0.0.1:1, tcp://127.0.0.1:2" in problem
    assert "DNS" in problem
    assert verdict.startswith("unavailable: no node")


def test_put_exits_with_4_if_the_outcome_is_unknown(run: Run, cluster: Any) -> None:
    cluster.leader.default_act = "outcome_unknown"
    found = run("--timeout", "0.3", "put", "a", "1")
    assert found.exit_code == 4
    assert "read the keys" in found.stderr


def test_commands_read_the_endpoints_from_a_cluster_file(
    run: Run, cluster: Any, tmp_path: Path
) -> None:
    node = {"node_id": 1, "address": cluster.leader.address, "status": "tcp://127.0.0.1:1"}
    (tmp_path / "cluster.json").write_text(json.dumps({"cluster_id": "x", "nodes": [node]}))
    environment = {"METASTORE_ENDPOINTS": None}
    assert run("put", "a", "1", env=environment).exit_code == 0
    assert run("--cluster", str(tmp_path), "get", "a", env=environment).stdout == "1\n"
    # --cluster has precedence over the variables that the shell exports.
    other = {"METASTORE_ENDPOINTS": "tcp://127.0.0.1:1", "METASTORE_SECRET_FILE": "/nowhere"}
    assert run("--cluster", str(tmp_path), "get", "a", env=other).stdout == "1\n"
    (tmp_path / "cluster.json").write_text("{}")
    found = run("get", "a", env=environment)
    assert found.exit_code == 2
    assert "is not a cluster file" in found.stderr


def test_status_keeps_the_known_address_of_a_stopped_member_that_has_registered_none(
    make_cluster: Any, run: Run
) -> None:
    """After a restore with only the ids, the nodes know the address from their settings."""
    cluster = make_cluster(2, leader_id=2)
    cluster.infos = [cluster.members()[0]._replace(status=""), cluster.members()[1]]
    cluster[1].stop()
    shown = run("--endpoints", cluster[2].address, "--timeout", "0.4", "status")
    row = shown.stdout.splitlines()[1].split()
    assert (row[1], row[-1]) == ("no_reply", cluster[1].status_address)


def test_status_lists_every_node_and_reports_nodes_that_do_not_answer(
    make_cluster: Any, run: Run
) -> None:
    cluster = make_cluster(2, leader_id=2)
    endpoints = ("--endpoints", cluster[2].address, "--timeout", "0.4")
    cluster[1].stop()
    # A node of a parallel test could get the stopped node's ports, and reply with its own members.
    cluster[1].client_address, cluster[1].status_address = "tcp://127.0.0.1:2", "tcp://127.0.0.1:3"
    cluster.infos = [cluster.members()[0]._replace(role="learner"), cluster.members()[1]]
    shown = run(*endpoints, "status")
    assert shown.exit_code == 1
    rows = [line.split() for line in shown.stdout.splitlines()]
    assert rows[1][:2] == ["1", "no_reply"]
    first, second = (str(NodeAddress(*member[3:7])) for member in cluster.infos)
    assert rows[2] == ["2", "leader", "7", "2", "12", "12", "voter", second]
    assert rows[1][-2:] == ["learner", first]
    verdict = "needs attention: node 1 is not responding"
    assert shown.stdout.splitlines()[-1] == verdict
    reported = json.loads(run(*endpoints, "status", "-o", "json").stdout)
    assert reported["nodes"]["2"]["state"] == "leader"
    assert (reported["health"], reported["verdict"], len(reported["findings"])) == (
        "degraded",
        verdict,
        1,
    )


def test_status_also_queries_members_that_are_missing_in_the_cluster_file(
    make_cluster: Any, run: Run, tmp_path: Path
) -> None:
    cluster = make_cluster(2)
    known = {"node_id": 1, "address": "127.0.0.1:1", "status": cluster[1].status_address}
    gone = {"node_id": 9, "address": "127.0.0.1:1", "status": "tcp://127.0.0.1:1"}
    (tmp_path / "cluster.json").write_text(json.dumps({"nodes": [known, gone]}))
    shown = run("--cluster", str(tmp_path), "status")
    assert (
        shown.stdout.splitlines()[-1]
        == "healthy: node 1 is the leader, all 2 members are reachable"
    )


@pytest.mark.extended
def test_status_does_not_wait_for_stopped_nodes_one_after_the_other(
    make_cluster: Any, run: Run
) -> None:
    cluster = make_cluster(5)
    for node_id in (2, 3, 4, 5):
        cluster[node_id].stop()
    started = time.monotonic()
    assert run("--endpoints", cluster[1].address, "status").exit_code == 1
    # Sequential requests would take longer.
    assert time.monotonic() - started < 4 * STATUS_TIMEOUT_S


def test_status_exits_with_3_if_the_cluster_has_no_leader(make_cluster: Any, run: Run) -> None:
    cluster = make_cluster(1, leader_id=0)
    found = run("--endpoints", cluster[1].address, "status")
    assert found.exit_code == 3
    assert found.stdout.splitlines()[-1] == "unavailable: no node has a leader"


def test_dump_prints_loaded_data_byte_for_byte(run: Run, tmp_path: Path) -> None:
    pairs = [(b"%04d" % number, bytes([number % 256]) * 9) for number in range(700)]
    data = lines_of([*pairs, (b"\xff\x00", b"")])
    loaded = run("load", "-", "--acknowledged", "acknowledged", input=data)
    assert loaded.exit_code == 0
    assert loaded.stderr.startswith("loaded 701 keys in 6 requests")
    assert run("dump").stdout_bytes == data
    assert run("dump", "--prefix", "000").stdout_bytes == lines_of(pairs[:10])
    keys = (tmp_path / "acknowledged").read_bytes().splitlines()
    assert keys == [encode_line(key, None) for key, _ in [*pairs, (b"\xff\x00", b"")]]


def test_load_reports_the_number_of_a_bad_line_and_does_not_send_its_batch(
    run: Run, cluster: Any
) -> None:
    data = lines_of([(b"%d" % number, b"v") for number in range(130)]) + b"\nnonsense\n"
    found = run("load", "-", input=data)
    assert found.exit_code == 1
    assert "line 132: not JSON" in found.stderr
    assert "loaded 128 keys" in found.stderr
    assert len(cluster.applied) == 128


def test_load_reports_the_line_number_of_a_refused_pair(run: Run, cluster: Any) -> None:
    cluster.leader.script.append("invalid")
    found = run("load", "-", input=lines_of([(b"a", b"1")]))
    assert found.exit_code == 1
    too_large = lines_of([(b"a", b"1"), (b"b", bytes(1600 * 1024))])
    found = run("load", "-", input=too_large)
    assert found.exit_code == 1
    assert "line 2: " in found.stderr


@pytest.mark.parametrize("act", ["outcome_unknown", "hang_up", "serve_and_hang_up"])
def test_load_stores_a_batch_with_an_unknown_outcome_only_once(
    run: Run, cluster: Any, act: str
) -> None:
    cluster.leader.script.extend(["serve", act])
    pairs = [(b"%04d" % number, b"v") for number in range(400)]
    loaded = run("load", "-", input=lines_of(pairs))
    assert loaded.exit_code == 0
    assert "loaded 400 keys in 4 requests" in loaded.stderr
    assert sorted(cluster.data) == [key for key, _ in pairs]
    assert len(cluster.applied) == len(pairs)


def test_a_batch_repeated_by_load_does_not_overwrite_later_lines(run: Run, cluster: Any) -> None:
    cluster.leader.script.append("outcome_unknown")
    pairs = [(b"%04d" % number, b"v") for number in range(128)]
    loaded = run("load", "-", input=lines_of([(b"x", b"old"), *pairs, (b"x", b"new")]))
    assert loaded.exit_code == 0
    assert cluster.data[b"x"][1] == b"new"


def test_load_exits_with_4_if_the_outcome_stays_unknown(run: Run, cluster: Any) -> None:
    cluster.leader.default_act = "outcome_unknown"
    found = run("--timeout", "0.3", "load", "-", "--retry-for", "0", input=lines_of([(b"a", b"1")]))
    assert found.exit_code == 4
    assert "safe to run" in found.stderr


def test_load_limits_the_size_of_a_batch_in_bytes() -> None:
    value = b"v" * (bulk.BATCH_BYTES_MAX // 2)
    lines = lines_of([(b"%d" % number, value) for number in range(4)]).splitlines(keepends=True)
    batches = list(bulk.read_batches(lines))
    assert [batch.line_numbers for batch in batches] == [[1], [2], [3], [4]]
    assert batches[-1].end_bytes == sum(map(len, lines))


def test_dump_of_one_node_reads_only_from_that_node(make_cluster: Any, run: Run) -> None:
    cluster = make_cluster(2, leader_id=1)
    run("--endpoints", cluster[1].address, "put", "a", "1")
    dumped = run("dump", "--node", cluster[2].address)
    assert dumped.stdout == '{"key":"a","value":"1"}\n'
    assert [level for level, _ in cluster[2].requests] == [2]
    refused = run("--endpoints", cluster[2].address, "dump", "--endpoint-only")
    assert refused.exit_code == 3
    assert "the leader is node 1" in refused.stderr


def run_python(*arguments: str, **options: Any) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([sys.executable, *arguments], capture_output=True, timeout=60, **options)


@pytest.mark.extended
def test_help_does_not_import_rich_the_client_or_the_node() -> None:
    script = (
        "import sys\n"
        "from metastore.cli.main import cli\n"
        "cli(['--help'], standalone_mode=False)\n"
        "heavy = {'rich', 'metastore.client.core.base_client', 'metastore.node'}\n"
        "loaded = heavy & set(sys.modules)\n"
        "sys.exit(f'loaded {loaded}' if loaded else 0)\n"
    )
    done = run_python("-c", script)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.extended
@pytest.mark.parametrize("command", ["get", "txn", "dump", "status", "backup"])
def test_a_short_command_does_not_import_jobs_queues_or_recipes(command: str) -> None:
    script = (
        "import sys\n"
        "from metastore.cli.main import cli\n"
        f"cli([{command!r}, '--help'], standalone_mode=False)\n"
        "names = {f'metastore.client.{name}' for name in ('jobs', 'queues', 'runs', 'machines')}\n"
        "sys.exit(str(names & set(sys.modules)) if names & set(sys.modules) else 0)\n"
    )
    done = run_python("-c", script)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.extended
def test_the_client_does_not_import_the_node_or_the_engines() -> None:
    script = (
        "import sys, metastore as c\n"
        "c.Client, c.Pipeline\n"
        "from metastore.cli import bulk, keys\n"
        "from metastore.cli.cluster import status\n"
        "others = ('metastore.node', 'metastore.engines')\n"
        "loaded = [module for module in sys.modules if module.startswith(others)]\n"
        "sys.exit(f'loaded {loaded}' if loaded else 0)\n"
    )
    done = run_python("-c", script)
    assert (done.returncode, done.stderr) == (0, b"")


def test_load_skips_keys_that_had_a_lease_unless_told_to_keep_them(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    run("lease", "grant", "60", "--id", "5f")
    run("put", "a", "1", "--lease", "5f")
    data = run("dump").stdout + '{"key":"b","value":"2","lease":"0"}\n'
    run("del", "a")
    assert "skipped 1 keys" in run("load", "-", input=data).stderr
    assert list(cluster.data) == [b"b"]
    assert "skipped" not in run("load", "-", "--keep-leased", input=data).stderr
    assert sorted(cluster.data) == [b"a", b"b"]


def test_load_reports_keys_that_are_ordered_by_old_revisions(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    done = run("load", "-", input='{"key":"stock/#log/commands/7","value":""}')
    assert (done.exit_code, "state machine" in done.stderr, cluster.data) == (1, True, {})
    done = run("load", "-", input='{"key":"_queues/mails/#ready/7","value":"0"}')
    assert (done.exit_code, "can overtake" in done.stderr) == (0, True)


def test_empty_endpoints_do_not_select_another_cluster(run: Run) -> None:
    done = run("--endpoints", "", "get", "a")
    assert (done.exit_code, "--endpoints is empty" in done.stderr) == (2, True)
