"""The examples of the page "Raft status" run, and agree with each other after a failover."""

import ast
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration import ROOT
from integration.documentation.test_guides import blocks, run, transcript
from integration.support.node_processes import BOTH_ENGINES
from metastore import Client
from metastore.cli.local import layout, processes, status
from metastore.testing.waiting import eventually

PAGE = "../operations/raft-status.md"
CLIENT, REQ_SOCKET, STORES = (text for _, text in blocks(PAGE, "python"))
ENVIRONMENT = os.environ | {"METASTORE_PYTHON": sys.executable}


def python(*arguments: object) -> list[str]:
    command = [sys.executable, *map(str, arguments)]
    return subprocess.check_output(command, env=ENVIRONMENT, text=True, timeout=120).splitlines()


@pytest.fixture
def launcher_output(tmp_path: Path, engine: str) -> Iterator[list[str]]:
    options = ("--engine", engine, "--etcd", "--detach", "--data-dir", tmp_path)
    yield python(ROOT / "scripts" / "launch_local_cluster.py", *options)
    processes.stop(layout.read(tmp_path).nodes)


def test_both_stores_print_what_the_comments_of_the_example_say() -> None:
    comments = [line.partition("# ")[2] for line in STORES.splitlines() if "print(" in line]
    for comment, line in zip(comments * 2, python("-c", STORES), strict=True):
        assert comment in line


@BOTH_ENGINES
def test_all_clients_agree_on_the_new_term_and_leader_after_the_leader_is_killed(
    launcher_output: list[str], tmp_path: Path
) -> None:
    first, second, third = layout.read(tmp_path).nodes
    with Client(first.address, timeout_s=30) as client:
        client.put("greeting", "hello")
        client.admin.move_leader(3)  # the examples ask nodes 1 and 2
        old_term = client.get_raft_status(3).term
        os.kill(third.pid, signal.SIGKILL)
        leader_id = eventually(
            "the survivors agree on a leader",
            lambda: status.agreed_leader(status.ask_all([first.status, second.status])),
        )
        assert client.get_text("greeting") == "hello"

    (line,) = python("-c", REQ_SOCKET.replace("tcp://127.0.0.1:7003", first.status))
    reply = ast.literal_eval(line)
    assert (term := reply["term"]) > old_term
    assert reply["leader_id"] == leader_id

    lines = python("-c", CLIENT.replace("127.0.0.1:7001", first.address))
    assert [f"term={term}, leader_id={leader_id}," in line for line in lines] == [True, True]

    (pasted,) = (line for line in launcher_output if "zmq_status.py" in line)
    replies = map(json.loads, run(f"{pasted} --json", ENVIRONMENT)[:2])
    assert [(one["term"], one["leader_id"]) for one in replies] == [(term, leader_id)] * 2

    if shutil.which("etcdctl") is None:
        pytest.skip("etcdctl is not installed")
    ((_, text),) = blocks(PAGE, "console")
    ((command, _),) = transcript(text)
    command = command.replace("http://127.0.0.1:7013", first.etcd).replace("table", "json")
    (endpoint,) = json.loads(run(command, ENVIRONMENT)[0])
    assert (endpoint["Status"]["raftTerm"], endpoint["Status"]["leader"]) == (term, leader_id)
