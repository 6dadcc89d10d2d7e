"""The page names a consumer whose threads hang after their time limit, until its process ends."""

import subprocess
import sys

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

WORKER = """
import sys, threading, metastore
from metastore.client.queues import consumer
from metastore.client.runs import hang_report

hang_report.REPORT_TTL_S, consumer.HANG_GRACE_S = 3, 0.1
queue = metastore.Client(sys.argv[1]).queue("pdf", retry_delay_s=3600)
queue.consume(lambda message: threading.Event().wait(), time_limit_s=0.1)
threading.Event().wait()
"""


def test_a_stalled_consumer_is_a_problem_until_its_process_is_gone(
    one_node: LocalCluster, open_page: Open
) -> None:
    for _ in range(5):
        one_node.client().queue("pdf").put("")
    with subprocess.Popen([sys.executable, "-c", WORKER, one_node.endpoints[0]]) as worker:
        try:
            page = open_page(one_node.etcd_endpoints[0], "jobs")
            findings, row = page.locator("#jobs-findings"), page.locator("#list-of-queues tbody")
            api.expect(findings).to_contain_text("has 3 abandoned calls that are still running on")
            api.expect(findings).to_contain_text(f":{worker.pid} after up to")
            api.expect(findings).to_contain_text("has stopped taking messages")
            api.expect(row).to_contain_text(f":{worker.pid}3 calls hang")
            api.expect(row).to_contain_text("takes no messages")
        finally:
            worker.kill()
    api.expect(page.locator("#jobs .headline")).to_have_text("No problems in 1 queue.")
    api.expect(row).not_to_contain_text("hang")
