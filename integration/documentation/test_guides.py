"""The examples of the guides do what the guides say, against three real nodes."""

import fnmatch
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from integration import ROOT
from integration.support.node_processes import NodeProcesses
from integration.support.opened_folders import Programs, next_line
from integration.support.shared_cluster import SharedCluster
from metastore.testing.waiting import eventually

GUIDE = ROOT / "docs" / "python"
RUNNABLE_GUIDES = [
    "open",
    "client",
    "jobs",
    "queues",
    "groups-and-names",
    "locks",
    "leader-election",
    "configuration",
    "recipes",
    "state-machines",
]


def blocks(page: str, language: str) -> Iterator[tuple[int, str]]:
    """Yields (line number, text) of the fenced blocks."""
    text = (GUIDE / page).read_text("utf-8")
    for found in re.finditer(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        yield text.count("\n", 0, found.start(1)) + 1, found[1]


def transcript(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yields (command, printed lines) of a console example."""
    command = ""
    lines: list[str] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            if command:
                yield command, lines
            command, lines = line[2:], []
        else:
            lines.append(line)
    yield command, lines


def run(command: str, environment: dict[str, str]) -> list[str]:
    """Returns the printed lines, with a last line for an exit code other than 0."""
    done = subprocess.run(
        ["bash", "-c", command], env=environment, capture_output=True, text=True, timeout=60
    )
    code = [f"[exit code {done.returncode}]"] if done.returncode else []
    return [*(line.rstrip() for line in done.stdout.splitlines()), *code]


def command_environment(cluster: NodeProcesses, folder: Path) -> dict[str, str]:
    """Returns an environment in which `metastore` is a command for this cluster."""
    python = shlex.quote(sys.executable)
    script = folder / "metastore"
    script.write_text(f'#!/bin/sh\nexec {python} -m metastore.cli.main "$@"\n')
    script.chmod(0o755)
    return os.environ | {
        "METASTORE_ENDPOINTS": cluster.endpoints[0],
        "PATH": f"{folder}:{os.environ['PATH']}",
    }


def fits(lines: Sequence[str], wanted: Sequence[str]) -> bool:
    patterns = [re.sub(r"([*?[])", r"[\1]", line).replace("…", "*") for line in wanted]
    pairs = zip(lines, patterns, strict=False)
    return len(lines) == len(wanted) and all(fnmatch.fnmatchcase(*pair) for pair in pairs)


def test_two_processes_run_the_first_example_of_the_readme_unchanged(programs: Programs) -> None:
    (_, example), _ = blocks("../../README.md", "python")
    (programs.root / "demo.py").write_text(example)
    workers = [programs.start_command([sys.executable, "demo.py"]) for _ in range(2)]
    lines = [line for one in workers for line in one.communicate(timeout=60)[0].splitlines()]
    assert [one.returncode for one in workers] == [0, 0]
    assert lines.count("This runs once, ever.") == 1
    assert lines.count("One process at a time gets here.") == 2
    reports = [line for line in lines if "every second" in line]
    assert reports
    assert len(set(reports)) == len(reports)


def test_the_status_script_prints_what_the_readme_shows(shared_cluster: SharedCluster) -> None:
    def form(lines: Sequence[str]) -> list[list[str]]:
        """Leaves out the numbers, the widths of the columns, and which node leads."""
        plain = (re.sub(r"-+", "-", re.sub(r"\d[\d+]*", "0", line)) for line in lines)
        return sorted(line.split() for line in plain)

    ((_, text),) = blocks("../../README.md", "console")
    ((command, shown),) = transcript(text)
    _, script, *addresses = command.split()
    assert len(addresses) == len(shared_cluster.endpoints)
    command = shlex.join([sys.executable, str(ROOT / script), *shared_cluster.endpoints])
    assert form(run(command, os.environ | {"METASTORE_PYTHON": sys.executable})) == form(shown)


@pytest.mark.parametrize("page", RUNNABLE_GUIDES)
def test_the_examples_of_the_python_guides_run_without_an_error(
    page: str, shared_cluster: SharedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("METASTORE_URL", f"metastore://{shared_cluster.endpoints[0]}")
    names: dict[str, Any] = {}
    for number, text in blocks(f"{page}.md", "python"):
        exec(compile("\n" * (number - 1) + text, f"{page}.md", "exec"), names)
    names["store"].close()


def test_the_examples_of_rate_limits_run_without_an_error(programs: Programs) -> None:
    """They need their own process, because a Celery app changes global state."""
    code = "".join(text for _, text in blocks("rate-limits.md", "python"))
    process = programs.start(code + "send_text(7)\nwhile pages.count(): api.acquire()")
    output = process.communicate(timeout=60)[0]
    assert process.returncode == 0
    assert "sending a text" in output
    assert "fetching" in output


def test_the_first_example_of_queues_prints_its_message(programs: Programs) -> None:
    _, code = next(blocks("queues.md", "python"))
    assert programs.start(code).communicate(timeout=60)[0] == "sending a mail to ann\n"


@pytest.mark.parametrize(
    ("client", "step"),
    [
        ("metastore.open", "threading.Event().wait(0.01)"),
        ("metastore.aio.open", "await asyncio.sleep(0.01)"),
    ],
    ids=["threads", "asyncio"],
)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_lets_the_message_and_the_tick_of_a_worker_finish(
    programs: Programs, capfd: pytest.CaptureFixture[str], client: str, step: str, number: int
) -> None:
    page = (GUIDE / "workers.md").read_text("utf-8")
    workers = re.findall(r'```python title="worker.py"\n(.*?)```', page, re.DOTALL)
    (code,) = (text for text in workers if client in text)
    # Both functions work until after the signal. A look at `stop` would mean that they give up.
    done = programs.root / "done"
    work = f"while not os.path.exists({str(done)!r}): {step}"
    code = "import os, threading\n" + re.sub(
        r"print\(.*(message|tick)\..*", rf"\g<0>\n    {work}", code
    )
    (send,) = re.findall(r"python -c '(.*)'", page)
    store, process = programs.open(), programs.start(code)
    assert programs.start(send).wait(60) == 0
    eventually("the job is declared", store.job("send_report").info, 60)
    store.job("send_report").run_now()
    report, mail = sorted(next_line(process) for _ in range(2))
    assert (report.split()[0], mail) == ("reporting", "sending hello in attempt 1")

    process.send_signal(number)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.5)
    done.touch()
    assert process.wait(60) == 0
    assert store.queue("mails").count() == 0
    assert [run.outcome for run in store.job("send_report").info().runs] == ["ok"]
    assert "Traceback" not in capfd.readouterr().err


CHAT_USERS = """
from fastapi.testclient import TestClient

with TestClient(app) as client, client.websocket_connect("/chat") as ann:
    with client.websocket_connect("/chat") as bob:
        bob.send_text("hello")
        print(ann.receive_text(), bob.receive_text())
    metastore.open("~/shop-store").put("channels/chat", "from a job")
    print(ann.receive_text())
"""


def test_the_websocket_example_broadcasts_every_message(programs: Programs) -> None:
    code = (ROOT / "examples/fastapi/chat.py").read_text("utf-8") + CHAT_USERS
    process = programs.start(code.replace("~/shop-store", str(programs.folder)))
    assert process.communicate(timeout=60)[0] == "hello hello\nfrom a job\n"
    assert process.returncode == 0


@pytest.mark.long
def test_the_examples_of_the_commands_guide_print_the_documented_output(
    cluster: NodeProcesses, tmp_path: Path
) -> None:
    environment = command_environment(cluster, tmp_path)
    for number, text in blocks("../operations/commands.md", "console"):
        for command, wanted in transcript(text):
            lines = run(command, environment)
            assert fits(lines, wanted), f"line {number}: {command}: {lines}, not {wanted}"


@pytest.mark.long
def test_the_doctor_finds_what_the_monitoring_guide_shows(
    cluster: NodeProcesses, tmp_path: Path
) -> None:
    environment = command_environment(cluster, tmp_path)
    cluster.kill(2)
    cluster.leader(among=[1, 3])
    ((_, text),) = blocks("../operations/monitoring.md", "console")
    ((command, wanted),) = transcript(text)

    def is_as_shown() -> bool:
        # A busy machine can have more problems than the guide shows, for example a slow disk.
        found = run(command, environment)
        return all(any(fits([line], [shown]) for line in found) for shown in wanted[:-2])

    eventually("the doctor finds both problems", is_as_shown)
    assert run(command, environment)[-1] == wanted[-1]


@pytest.mark.long
def test_the_example_tests_of_the_testing_guide_pass(tmp_path: Path) -> None:
    """The examples run in a separate process of pytest, like the tests of a user."""
    pages = ("testing.md", "reference/testing.md")
    code = "\n\n".join(text for page in pages for _, text in blocks(page, "python"))
    (tmp_path / "test_program.py").write_text(code)
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    # Not by its entry point, because the package may not be installed.
    plugin = ["-p", "no:metastore", "-p", "metastore.testing.plugin"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *plugin, "test_program.py"],
        cwd=tmp_path,
        env={k: v for k, v in os.environ.items() if not k.startswith(("PYTEST", "COV_"))},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout
    assert f"{code.count('def test_')} passed" in done.stdout, done.stdout
