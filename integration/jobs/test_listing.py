"""`metastore locks` and `metastore jobs` with a real node."""

import json
import os
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
import yaml
from click.testing import CliRunner

from integration.jobs.job_runs import WAIT_S, Runs, job_of, wait_for_waiters
from integration.support.hung_locks import hang_lock
from integration.support.opened_folders import Programs
from integration.support.tenants import add_token, url_of
from metastore import Client, ops
from metastore.activity.jobs import Record
from metastore.cli.main import cli
from metastore.client.activity.locks import read_locks
from metastore.client.recipes import acquisition
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

PROCESS = f"{socket.gethostname()}:{os.getpid()}"


def output_of(node: LocalCluster, *arguments: str, code: int = 0) -> str:
    """With the exit code of a finding, leaves the standard error out."""
    result = CliRunner().invoke(cli, ["--endpoints", node.endpoints[0], *arguments])
    assert result.exit_code == code, result.output
    return result.stdout if code else result.output


def rows_of(node: LocalCluster, *arguments: str, code: int = 0) -> list[list[str]]:
    lines = output_of(node, *arguments, code=code).splitlines()
    return [re.split("  +", line.strip()) for line in lines[1:]]


def test_an_empty_store_has_no_locks_and_no_jobs(node: LocalCluster) -> None:
    assert output_of(node, "locks") == "metastore: no locks are held\n"
    assert output_of(node, "jobs") == "metastore: there are no jobs\n"
    assert json.loads(output_of(node, "jobs", "-o", "json"))["jobs"] == []


def test_locks_shows_the_holders_and_the_waiters_of_each_kind(
    node: LocalCluster, first: Client
) -> None:
    first.put("plain/1f", "no entry", ttl_s=600)
    first.every(60, Runs(), name="no lock")
    of_etcd = first.lease(600)
    first.put(f"etcd/{of_etcd.id:x}", "", lease=of_etcd)
    with (
        ThreadPoolExecutor(1) as pool,
        first.election("chief", value="1234") as chief,
        first.lock("invoice/[b]\x1b") as held,
        first.semaphore("seats", 2),
        first.semaphore("seats", 2),
    ):
        pool.submit(first.semaphore("seats", 2).acquire, timeout_s=WAIT_S)
        rows = eventually("one waits", lambda: len(found := rows_of(node, "locks")) == 6 and found)
        assert [row[:4] for row in rows] == [
            ["chief", "election", "holds", PROCESS],
            ["etcd", "etcd", "holds", f"lease {of_etcd.id:x}"],
            ["invoice/[b]\\x1b", "lock", "holds", PROCESS],
            *[["seats", "semaphore", state, PROCESS] for state in ("holds", "holds", "waits")],
        ]
        assert re.fullmatch(r"\d+ s ago", rows[0][4])
        assert chief.leader().text == "1234"
        (found,) = json.loads(output_of(node, "locks", "invoice/", "-o", "json"))
        assert yaml.safe_load(output_of(node, "locks", "invoice/", "-o", "yaml")) == [found]
        (holder,) = found["holders"]
        assert (holder["pid"], holder["fencing_token"]) == (os.getpid(), held.fencing_token)
        assert time.time() - datetime.fromisoformat(holder["since"]).timestamp() < WAIT_S


def test_a_lock_that_was_waited_for_is_held_since_its_acquisition(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(acquisition, "LONG_WAIT_S", 0.01)
    waiting = second.lock("invoice")
    with ThreadPoolExecutor(1) as pool, first.lock("invoice"):
        acquiring = pool.submit(waiting.acquire, timeout_s=WAIT_S)
        (waiter,) = eventually("it waits", lambda: read_locks(first)[0].waiters)
        eventually(
            "it has waited", lambda: (datetime.now(UTC) - waiter.since).total_seconds() > 0.3
        )
    eventually("the time is new", lambda: read_locks(first)[0].holders[0].since > waiter.since)
    acquiring.result().release()


@pytest.mark.parametrize("prefix", ["", "shop", "shop/", "shop/eu:", "shop/eu:invoice/1"])
def test_the_prefix_of_a_listing_applies_to_the_namespace_and_the_name(
    first: Client, prefix: str
) -> None:
    with (
        first.lock("shop/eu:invoice/1"),
        first.namespace("shop/").semaphore("eu:invoice/2", 2),
        first.namespace("shop/eu:").election("invoice/11"),
        first.lock("shop/eu:invoice/1_locks/a", etcd_compatible=True),
    ):
        found = [(one.namespace, one.name) for one in read_locks(first, prefix.encode())]
    assert found == [
        (b"", b"shop/eu:invoice/1"),
        (b"shop/eu:", b"invoice/11"),
        (b"", b"shop/eu:invoice/1_locks/a"),
        *[(b"shop/", b"eu:invoice/2")] * (not prefix.endswith("1")),
    ]


def test_locks_and_doctor_name_the_holder_that_blocks_others(
    node: LocalCluster, first: Client
) -> None:
    hang_lock(first, "shop/_locks/invoice")
    finding = "the lock 'shop/invoice' has been held by web-1:7 for 1 h 0 min, and 1 waiter has"
    assert finding in output_of(node, "doctor", code=1)
    assert [row[2] for row in rows_of(node, "locks", code=1)] == ["holds", "waits"]


def test_locks_are_found_without_a_scan_among_many_leases(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    first.batch([ops.put(f"cache/{number}", "", ttl_s=600) for number in range(700)])
    monkeypatch.setattr("metastore.client.core.core_client.BlockingBackend.range", None)
    with first.lock("invoice"):
        assert [one.name for one in read_locks(first)] == [b"invoice"]


def test_jobs_shows_what_runs_who_waits_and_the_last_result(
    node: LocalCluster, first: Client, second: Client
) -> None:
    def send_reports(tick: object) -> None:
        if not failed:
            failed.append(tick)
            raise ConnectionError("no mail server")
        runs(tick)

    runs, failed = Runs(is_open=False), []
    first.every(0.02, send_reports)
    runs.wait_for(1)
    second.every(0.02, send_reports)
    wait_for_waiters(first)
    first.once("migration", Runs())
    first.put("_jobs/once/foreign", "no record")
    done, running, error = rows_of(node, "jobs", code=1)
    fields = json.loads(output_of(node, "jobs", "-o", "json", code=1))["jobs"][1]
    runs.gate.set()
    assert done[:4] == ["migration", "once", "done", "-"]
    assert running[:4] == ["send_reports", "every 0.02 s", "running", PROCESS]
    assert (running[5], error) == (PROCESS, ["ConnectionError: no mail server"])
    assert re.match(rf"failed \d+ s ago on {PROCESS}", running[7])
    assert datetime.fromisoformat(fields["current_run"]["tick"]) == runs.ticks[0].time
    assert (fields["leader"]["pid"], fields["last_run"]["outcome"]) == (os.getpid(), "failed")


def test_jobs_shows_a_tick_that_has_passed_as_overdue(node: LocalCluster, first: Client) -> None:
    due_ms = round(1000 * (time.time() - 3 * 3600))
    first.put(
        "_jobs/every/late", Record(writer=1, schedule="every 60 s", next_tick_ms=due_ms).encode()
    )
    assert rows_of(node, "jobs", code=1)[0][6] == "3 h overdue"


def test_a_token_sees_the_locks_and_the_jobs_below_its_prefix() -> None:
    with LocalCluster(1, secret=True) as cluster, cluster.client() as operator:
        shop = operator.namespace("shop/")
        environment = {"METASTORE_URL": url_of(cluster, add_token(operator, "shop", read="shop/"))}
        shop.once("migration", Runs())
        with shop.lock("invoice"), operator.lock("secret"):
            for command, option, name in (
                ("locks", "--", "shop/invoice"),
                ("jobs", "--namespace", "shop/migration"),
            ):
                refused = CliRunner().invoke(cli, [command], env=environment)
                assert (refused.exit_code, "you can read" in refused.output) == (1, True)
                shown = CliRunner().invoke(cli, [command, option, "shop/"], env=environment).output
                assert [line.split()[0] for line in shown.splitlines()[1:]] == [name]


def test_two_functions_with_one_name_are_reported_while_both_are_declared(
    first: Client, programs: Programs, node: LocalCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    def start(module: str) -> None:
        code = f"import metastore\nmetastore.Client({node.endpoints[0]!r}).every(3600, cleanup)"
        path = programs.root / f"{module.replace('.', '/')}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"def cleanup(): ...\n{code}")
        processes.append(programs.start(f"{setup}; import {module}; sys.stdin.read()"))
        eventually("it is a candidate", lambda: len(job_of(first).waiters) + 1 == len(processes))

    setup, processes = "import logging, sys; logging.basicConfig()", []
    start("web")
    start("shop.web")  # can be the same file
    assert first.activity().findings == ()
    start("billing")
    (finding,) = first.activity().findings
    assert finding.rule == "job_name_conflict"
    assert "runs 'web:cleanup', and never 'billing:cleanup'" in finding.text
    assert first.job("cleanup").info().declared_functions == ("web:cleanup", "billing:cleanup")
    eventually("it logs", lambda: "ERROR:metastore.jobs:job 'cleanup'" in capfd.readouterr().err)
    processes[-1].communicate()
    eventually("the finding clears", lambda: not first.activity().findings)
