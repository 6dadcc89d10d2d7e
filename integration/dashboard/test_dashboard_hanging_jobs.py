"""The page shows a job's hang until it has ended, with real processes that freeze and die."""

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

WORKER = """
import sys, threading, metastore
from metastore.client.jobs import periodic
from metastore.client.runs import hang_report

hang_report.REPORT_TTL_S, periodic.LATE_MS_MIN = 3, 100
endpoint, namespace, mode = sys.argv[1:]

def export():
    if mode != "works":
        threading.Event().wait()

store = metastore.Client(endpoint).namespace(namespace)
store.every(0.1, export, ttl_s=2, time_limit_s=0.1 if mode == "times out" else None)
threading.Event().wait()
"""

type Start = Callable[[str, str], subprocess.Popen[bytes]]


@pytest.fixture
def start(one_node: LocalCluster) -> Iterator[Start]:
    def start_(namespace: str, mode: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-c", WORKER, one_node.endpoints[0], namespace, mode]
        process = stack.enter_context(subprocess.Popen(command))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start_


def test_a_paused_job_hangs_until_the_process_of_its_timed_out_runs_is_gone(
    one_node: LocalCluster, open_page: Open, start: Start
) -> None:
    job, hung = one_node.client().namespace("a/").job("export"), start("a/", "times out")
    eventually("it withdraws", lambda: (info := job.info()) and info.failures_count == 3)
    job.pause()
    page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=a/")
    findings = page.locator("#jobs-findings")
    api.expect(findings).to_contain_text("has 3 abandoned runs that are still running on")
    api.expect(findings).to_contain_text(f":{hung.pid} ")
    api.expect(page.locator("#jobs .state")).to_have_text("hanging")
    api.expect(page.get_by_role("button", name="Remove")).to_have_count(0)
    hung.kill()
    api.expect(page.locator("#jobs .headline")).to_have_text("No problems in 1 job.")


def test_a_paused_job_needs_attention_after_a_standby_has_replaced_its_frozen_process(
    one_node: LocalCluster, open_page: Open, start: Start
) -> None:
    job, hung = one_node.client().namespace("b/").job("export"), start("b/", "hangs")
    eventually("it runs", lambda: (info := job.info()) and info.current_run)
    standby = start("b/", "works")
    eventually("the standby waits", lambda: job.info().waiters)
    job.pause()
    page = open_page(one_node.etcd_endpoints[0], "jobs?prefix=b/")
    findings, state = page.locator("#jobs-findings"), page.locator("#jobs .state")
    api.expect(findings).to_contain_text(f":{hung.pid} and is probably hung")

    hung.send_signal(signal.SIGSTOP)
    api.expect(state).to_have_text("no result")
    api.expect(findings).to_contain_text(f":{hung.pid}, which started")

    hung.send_signal(signal.SIGCONT)
    api.expect(state).to_have_text("hanging")
    api.expect(findings).to_contain_text(f":{hung.pid} after")
    api.expect(page.locator("#list-of-jobs")).to_contain_text(f":{standby.pid}, paused")

    hung.kill()
    api.expect(state).to_have_text("no result")
    page.get_by_role("button", name="Resume").click()
    api.expect(page.locator("#jobs .headline")).to_have_text("No problems in 1 job.")
