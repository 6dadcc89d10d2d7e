"""When a process ends in any way, its reaper ends the processes and deletes the folders that it
guards. Each test runs a separate program.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from metastore.testing.reaper import Reaper, end_group
from metastore.testing.waiting import eventually

pytestmark = pytest.mark.extended  # starts processes

SLEEPER = (sys.executable, "-c", "import signal; signal.pause()")
PROGRAM = """
import os, signal, subprocess, sys, threading, time
from metastore.testing.reaper import REAPER
one = subprocess.Popen({sleeper!r}, start_new_session=True)
REAPER.register_group(one.pid)
REAPER.register_folder({folder!r})
{more}
print(one.pid, REAPER._process.pid if REAPER._process else 0, flush=True)
while True:  # signal.pause() would miss a SIGINT that arrives just before it
    time.sleep(0.05)
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    path = tmp_path / "temporary"
    path.mkdir()
    (path / "data").write_text("much")
    return path


@pytest.fixture
def started() -> Iterator[list[subprocess.Popen[str]]]:
    programs: list[subprocess.Popen[str]] = []
    yield programs
    for program in programs:
        program.kill()
        program.communicate()


def run(started: list[subprocess.Popen[str]], folder: Path, more: str = "") -> list[int]:
    """Returns process ids: of the program, those printed by `more`, of the started process, and of
    the reaper.
    """
    text = PROGRAM.format(sleeper=SLEEPER, folder=str(folder), more=more)
    program = subprocess.Popen([sys.executable, "-c", text], stdout=subprocess.PIPE, text=True)
    started.append(program)
    assert program.stdout is not None
    return [program.pid, *map(int, program.stdout.readline().split())]


def is_there(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGINT])
def test_the_reaper_removes_processes_and_folders_when_their_program_is_ended_by_a_signal(
    started: list[subprocess.Popen[str]], folder: Path, number: int
) -> None:
    program, sleeper, reaper = run(started, folder)
    os.kill(program, number)
    eventually("all is gone", lambda: not (is_there(sleeper) or is_there(reaper)))
    assert not folder.exists()


def test_the_reaper_keeps_processes_and_folders_that_were_released(
    started: list[subprocess.Popen[str]], folder: Path
) -> None:
    more = f"REAPER.unregister_group(one.pid); REAPER.unregister_folder({str(folder)!r})"
    program, sleeper, reaper = run(started, folder, more)
    os.kill(program, signal.SIGKILL)
    eventually("the reaper is gone", lambda: not is_there(reaper))
    assert is_there(sleeper)
    assert folder.exists()
    end_group(sleeper)


def test_a_process_registered_by_an_ended_thread_is_still_guarded(
    started: list[subprocess.Popen[str]], folder: Path
) -> None:
    more = """
def other():
    two = subprocess.Popen(one.args, start_new_session=True)
    REAPER.register_group(two.pid)
    print(two.pid, end=" ")
thread = threading.Thread(target=other)
thread.start()
thread.join()
"""
    program, theirs, ours, _ = run(started, folder, more)
    assert is_there(theirs)
    os.kill(program, signal.SIGKILL)
    eventually("both are gone", lambda: not (is_there(theirs) or is_there(ours)))


def test_a_forked_child_does_not_end_the_guarded_processes_of_its_parent(
    started: list[subprocess.Popen[str]], folder: Path
) -> None:
    more = """
child = os.fork()
if child == 0:
    REAPER.unregister_group(one.pid)  # of its parent: not known here
    two = subprocess.Popen(one.args, start_new_session=True)
    REAPER.register_group(two.pid)
    REAPER.close()
    os._exit(0 if two.wait() == -signal.SIGKILL else 1)
assert os.waitpid(child, 0)[1] == 0
assert one.poll() is None
"""
    program, sleeper, reaper = run(started, folder, more)
    assert is_there(sleeper)
    os.kill(program, signal.SIGKILL)
    eventually("all of the parent is gone", lambda: not (is_there(sleeper) or is_there(reaper)))


def test_a_forked_child_does_not_keep_the_reaper_from_closing(
    started: list[subprocess.Popen[str]], folder: Path
) -> None:
    more = """
reader, writer = os.pipe()
if os.fork() == 0:
    os.close(writer)
    os.read(reader, 1)  # returns when the parent has exited
    os._exit(0)
REAPER.close()
"""
    run(started, folder, more)
    assert not folder.exists()


def test_a_killed_reaper_is_replaced_by_a_reaper_of_the_same_processes_and_folders(
    started: list[subprocess.Popen[str]], folder: Path
) -> None:
    more = """
os.kill(REAPER._process.pid, signal.SIGKILL)
REAPER._process.wait()
REAPER.register_folder("/nowhere/at/all")
"""
    program, sleeper, _ = run(started, folder, more)
    os.kill(program, signal.SIGKILL)
    eventually("all is gone", lambda: not (is_there(sleeper) or folder.exists()))


def test_closing_a_reaper_removes_everything_and_the_reaper_can_be_used_again(
    folder: Path,
) -> None:
    reaper = Reaper()
    for _ in range(2):
        folder.mkdir(exist_ok=True)
        with subprocess.Popen(SLEEPER, start_new_session=True) as sleeper:
            reaper.register_group(sleeper.pid)
            reaper.register_folder(str(folder))
            reaper.close()
            assert sleeper.wait(30) == -signal.SIGKILL
        assert not folder.exists()
        assert reaper._process is None
