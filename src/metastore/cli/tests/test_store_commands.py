"""The commands for the store and their options, tested with scripted nodes."""

from collections.abc import Callable
from typing import Any

import pytest
from click.testing import Result

from metastore.cli.cluster.check import HASH_ROUNDS_MAX
from metastore.client.tests.fake_cluster import use_real_state
from metastore.transport.protocol.operations import (
    Compact,
    Flag,
    Hash,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    ListLeases,
    Put,
)
from metastore.transport.protocol.results import Code

type Run = Callable[..., Result]


def test_the_get_command_supports_ranges_sorting_limits_counts_and_revisions(
    run: Run, cluster: Any
) -> None:
    use_real_state(cluster)
    for key in ("b", "a", "c"):
        run("put", key, "v" + key)
    assert run("get", "a", "--range-end", "z", "--limit", "2").stdout == "a\tva\nb\tvb\n"
    ordered = run("get", "a", "--range-end", "z", "--sort-by", "create", "--order", "descend")
    assert ordered.stdout == "c\tvc\na\tva\nb\tvb\n"
    assert run("get", "a", "--range-end", "z", "--sort-by", "create", "--limit", "1").stdout == (
        "b\tvb\n"
    )
    assert run("get", "", "--prefix", "--count-only").stdout == "3\n"
    assert run("get", "x", "--count-only").stdout == "0\n"
    assert run("get", "a", "--rev", str(cluster.revision)).stdout == "va\n"
    run("compact", str(cluster.revision))
    old = run("get", "a", "--rev", "1")
    assert (old.exit_code, "has been compacted" in old.stderr) == (1, True)


def test_put_and_del_print_previous_values_and_put_accepts_a_lease(run: Run, cluster: Any) -> None:
    run("put", "a", "1", "--lease", "ff")
    assert cluster.data[b"a"][5] == 255
    assert run("put", "a", "2", "--prev").stdout == "revision 3\na\t1\n"
    assert run("del", "a", "--prev").stdout == "deleted 1\na\t2\n"
    assert run("put", "a", "--ignore-value").exit_code == 0
    assert run("put", "a", "1", "--ignore-lease").exit_code == 0
    flags = [operation.flags for operation in cluster.applied if type(operation) is Put]
    assert flags[-2:] == [Flag.IGNORE_VALUE, Flag.IGNORE_LEASE]


def test_txn_prints_the_executed_branch_and_its_results(run: Run, cluster: Any) -> None:
    use_real_state(cluster)
    first = ("txn", "--if", "create a = 0", "--then", "put a 1", "--else", "get a")
    done = run(*first)
    assert (done.exit_code, done.stdout) == (0, "succeeded\nrevision 2\n")
    done = run(*first)
    assert (done.exit_code, done.stdout) == (1, "failed\na\t1\n")
    done = run("txn", input="if create a = 2\nthen get a\nthen del a\n")
    assert (done.exit_code, done.stdout) == (0, "succeeded\na\t1\ndeleted 1\n")
    wrong = run("txn", input="then put a 1\nnonsense\n")
    assert (wrong.exit_code, "line 2: " in wrong.stderr) == (2, True)


def test_the_lease_commands_use_hexadecimal_ids(run: Run, cluster: Any) -> None:
    cluster.answers.update(
        {
            LeaseGrant: lambda op: [0, 1, op.lease or 0x5F, max(op.ttl_s, 2)],
            LeaseRevoke: [0, 1],
            LeaseKeepAlive: [0, 1, 60],
            ListLeases: [0, 1, [0x5F, 0xFF]],
            LeaseTimeToLive: [0, 1, 42, 60, [b"a", b"b"]],
        }
    )
    assert run("lease", "grant", "60").stdout == "5f\n"
    short = run("lease", "grant", "1", "--id", "ff")
    assert (short.stdout, short.stderr) == ("ff\n", "metastore: granted with a TTL of 2 s\n")
    assert run("lease", "list").stdout == "5f\nff\n"
    assert run("lease", "ttl", "5f", "--keys").stdout == "5f 42 of 60\na\nb\n"
    assert run("lease", "keep-alive", "5f", "--once").stdout == "5f 60\n"
    assert run("lease", "revoke", "5f").stdout == "revoked 5f\n"


def test_the_lease_commands_exit_with_1_if_the_lease_has_ended(run: Run, cluster: Any) -> None:
    cluster.answers.update(
        {
            LeaseRevoke: [Code.NOT_FOUND, "LEASE_NOT_FOUND"],
            LeaseKeepAlive: [0, 1, 0],
            LeaseTimeToLive: [0, 1, -1, 0, []],
        }
    )
    for command in ("revoke", "keep-alive", "ttl"):
        found = run("lease", command, "5f")
        assert found.exit_code == 1
        assert "lease" in found.stderr


def test_compact_prints_the_compacted_revision(run: Run, cluster: Any) -> None:
    asked: list[Any] = []

    def compact(operation: Any) -> Any:
        asked.append(operation)
        return [0, 9]

    cluster.answers[Compact] = compact
    assert run("compact", "7", "--physical").stdout == "compacted 7\n"
    assert asked[0] == Compact(7, True)


def answer_hashes(cluster: Any, hashes: list[Any]) -> None:
    """Sets the answers to HASH, in the order of the requests. The last answer is repeated."""
    cluster.answers[Hash] = lambda _: hashes.pop(0) if len(hashes) > 1 else hashes[0]


def test_check_hash_compares_every_node_at_one_revision(make_cluster: Any, run: Run) -> None:
    cluster = make_cluster(2, leader_id=1)
    endpoints = ("--endpoints", cluster[1].address)
    behind = [Code.OUT_OF_RANGE, "FUTURE_REVISION"]
    answer_hashes(cluster, [[0, 9, 0xAB, -1, 9], behind, [0, 9, 0xAB, -1, 9]])
    found = run(*endpoints, "check", "--hash")
    assert found.exit_code == 0
    assert "all 2 nodes agree at revision 9" in found.stdout
    assert found.stdout.count("000000ab") == 2
    assert {operations[0] for _, operations in cluster[2].requests} == {Hash(9)}


def test_check_hash_exits_with_1_if_nodes_differ_and_with_3_if_a_node_was_not_compared(
    make_cluster: Any, run: Run
) -> None:
    cluster = make_cluster(2, leader_id=1)
    endpoints = ("--endpoints", cluster[1].address, "--timeout", "0.3")
    answer_hashes(cluster, [[0, 9, 1, -1, 9], [0, 9, 2, -1, 9]])
    found = run(*endpoints, "check", "--hash", "--rev", "9")
    assert (found.exit_code, "the nodes differ at revision 9" in found.stderr) == (1, True)
    answer_hashes(cluster, [[Code.OUT_OF_RANGE, "FUTURE_REVISION"]])
    found = run(*endpoints, "check", "--hash", "--rev", "9")
    assert (found.exit_code, "has not reached revision 9" in found.stderr) == (3, True)
    answer_hashes(cluster, [[Code.OUT_OF_RANGE, "COMPACTED"]])
    assert run(*endpoints, "check", "--hash", "--rev", "9").exit_code == 1
    answer_hashes(cluster, [[0, 9, 1, -1, 9]])
    cluster[2].stop()
    found = run(*endpoints, "check", "--hash", "--rev", "9")
    assert (found.exit_code, "node 2 was not compared" in found.stderr) == (3, True)


@pytest.mark.parametrize("compacted", [[0, 9, 2, 5, 9], [Code.OUT_OF_RANGE, "COMPACTED"]])
@pytest.mark.parametrize(("rounds", "code"), [(1, 0), (HASH_ROUNDS_MAX, 3)])
def test_check_hash_repeats_a_round_during_which_the_cluster_compacts(
    make_cluster: Any, run: Run, compacted: list[Any], rounds: int, code: int
) -> None:
    cluster = make_cluster(2, leader_id=1)
    same = [0, 9, 1, -1, 9]
    answer_hashes(cluster, [same, same, compacted] * rounds + [same])
    assert run("--endpoints", cluster[1].address, "check", "--hash").exit_code == code
