"""The commands in the runbook for a failing queue print what it shows, and end each incident."""

import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.documentation.test_guides import ROOT, command_environment, fits, run, transcript
from metastore import ConsumedMessage, DoNotRetry, ops
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

PAGE = ROOT / "docs" / "operations" / "runbooks" / "failing-queue.md"
SHOWN_ID = "12070000"
CRASHING_WORKER = """
import os, sys, threading, metastore
metastore.Client(sys.argv[1]).queue("pictures", ttl_s=2).consume(lambda message: os._exit(9))
threading.Event().wait()
"""


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        monkeypatch.chdir(tmp_path)
        yield started


def examples_of(heading: str) -> list[str]:
    section = PAGE.read_text("utf-8").partition(f"## {heading}")[2].partition("\n## ")[0]
    return re.findall(r"^```console\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def play(cluster: LocalCluster, example: str) -> None:
    environment = command_environment(cluster, Path.cwd())
    for command, wanted in transcript(example):
        lines = run(command, environment)
        assert fits(lines, wanted), "\n".join([command, *lines])


def test_an_outage_of_a_downstream_service(cluster: LocalCluster) -> None:
    def deliver(message: ConsumedMessage) -> None:
        if not is_up.is_set():
            raise ConnectionError("HTTP 503")

    pause, resume = examples_of("A downstream service")
    is_up = threading.Event()
    client = cluster.client()
    client.batch([ops.enqueue("webhooks", "")] * 30)
    queue = client.queue("webhooks", retry_delay_s=900)
    with queue.consume(deliver):
        eventually("all have failed", lambda: len(list(queue.messages("delayed"))) == 30)
        play(cluster, pause)
        is_up.set()
        play(cluster, resume)
        eventually("all are delivered", lambda: not queue.count())
    assert not queue.dead_letters()


def test_a_poison_message(cluster: LocalCluster) -> None:
    queue = cluster.client().queue("pictures")
    message_id = queue.put("huge.png")
    queue.put("small.png")
    assert subprocess.call([sys.executable, "-c", CRASHING_WORKER, cluster.endpoints[0]]) == 9
    eventually("the lease has expired", lambda: queue.message(message_id).state == "ready")
    for example in examples_of("A poison message"):
        play(cluster, example.replace(SHOWN_ID, message_id))
    assert json.loads(Path("poison.json").read_text())["body"] == "huge.png"
    with queue.take(0) as message:
        assert message.text == "small.png"


def test_a_bad_deployment(cluster: LocalCluster) -> None:
    client = cluster.client()
    mails = client.queue("mails", retry_delay_s=900)
    for reason in [DoNotRetry()] * 2 + ["KeyError"] * 3:
        mails.put("")
        mails.take().fail(reason)
    client.batch([ops.enqueue("reports", ""), ops.enqueue("reports", "", delay_s=900)] * 250)
    for example in examples_of("A bad deployment"):
        play(cluster, example)
    assert Path("dead.jsonl").read_text().count("\n") == 2
    assert Path("reports.jsonl").read_text().count("\n") == 500
    mails.done_many(mails.take_many(5, 0))
    assert client.activity().queues == ()
