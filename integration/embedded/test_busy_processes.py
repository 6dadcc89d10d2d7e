"""A live process keeps its work on a folder with one node, although it renews no lease.

The simulator tests the rules (test_protected_leases.py). These tests need the real kernel.
"""

import os
import signal
import subprocess
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from integration.support.opened_folders import Programs, free_address, next_line, node_of
from metastore import Client
from metastore.base import file_locks
from metastore.embedded import files
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import create_secret_file

TTL_S = 2
# `block` keeps the GIL until the test sends a line. Under gevent, it also stops all greenlets.
PRELUDE = """
import ctypes, os, sys, threading, metastore
store, losses = metastore.open("data", timeout_s=60), []
lock = store.lock("job", ttl_s=2, on_lost=lambda: losses.append(1))
def block(library=ctypes.PyDLL(None)):
    line = b"%d\\n" % os.getpid()
    library.write(1, line, len(line))
    library.read(0, ctypes.create_string_buffer(1), 1)
def hold(*library):
    try:
        with lock as held:
            block(*library)
            held.check()
        print("kept" if not losses else "reported")
    except metastore.LeaseLost:
        print("lost")
"""
GEVENT = "from gevent import monkey; monkey.patch_all()"


def start(programs: Programs, code: str, first: str = "") -> tuple[subprocess.Popen[str], int]:
    """Returns the program, and the ID of its process that blocks."""
    program = programs.start(first + PRELUDE + textwrap.dedent(code))
    return program, int(next_line(program))


def finish(program: subprocess.Popen[str]) -> str:
    print(file=program.stdin, flush=True)
    return next_line(program)


def wait_until_silent(store: Client) -> str:
    """Returns the finding, which proves that the node has found the lease overdue."""

    def finding() -> str:
        found = (one for status in store.admin.status().values() for one in status.findings)
        return next((one.text for one in found if one.rule == "silent_process"), "")

    return eventually("the node reports a silent process", finding, 60)


def is_free(store: Client, limit_s: float = 0) -> bool:
    return store.lock("job").acquire(timeout_s=limit_s) is not None


@contextmanager
def longer_than_ttl(programs: Programs) -> Iterator[None]:
    """Takes as long as a lease in another store needs to expire."""
    clock = programs.open("clock")
    yield
    clock.put("key", "", ttl_s=TTL_S + 1)
    eventually("the time has passed", lambda: clock.get("key") is None, 60)


@pytest.mark.parametrize(("first", "library"), [("", ""), (GEVENT, "ctypes.CDLL(None)")])
def test_a_blocked_holder_keeps_its_lock_and_doctor_names_it(
    programs: Programs, first: str, library: str
) -> None:
    store = programs.open()
    program, pid = start(programs, f"hold({library})", first)
    wait_until_silent(store)
    report = programs.command("doctor").stdout
    assert f":{pid} is alive" in report
    assert "holds the lock 'job'" in report
    assert not is_free(store)
    assert finish(program) == "kept"


def test_a_coroutine_that_has_blocked_its_loop_can_check_its_lock_at_once(
    programs: Programs,
) -> None:
    code = """
    import asyncio, metastore.aio
    async def main():
        async with metastore.aio.open("data", timeout_s=60) as client:
            async with client.lock("job", ttl_s=2) as held:
                block()
                held.check()
                print("kept" if held.is_held else "lost")
    sys.setswitchinterval(60)  # so that the renewer does not end the doubt before the check
    asyncio.run(main())
    """
    store = programs.open()
    program, _ = start(programs, code)
    wait_until_silent(store)
    assert finish(program) == "kept"


def test_a_status_that_a_token_can_read_names_no_lock(programs: Programs) -> None:
    store = programs.open(address=free_address())
    assert programs.command("token", "create", "tenant", "--write", "tenant/").returncode == 0
    start(programs, "hold()")
    assert wait_until_silent(store).endswith("holds a lock")


@pytest.mark.parametrize(
    ("code", "held"),
    [
        ("store.once('o', lambda: block(), ttl_s=2)", "the job 'o'"),
        ("store.every(0.1, lambda: block(), name='e', ttl_s=2); WAIT", "the job 'e'"),
        ("queue.put('m'); message = queue.take(); block()", "a message of the queue 'q'"),
        ("queue.put('m'); queue.consume(lambda _: block()); WAIT", "a message of the queue 'q'"),
    ],
)
def test_jobs_and_messages_protect_their_lease(programs: Programs, code: str, held: str) -> None:
    store = programs.open()
    code = code.replace("WAIT", "threading.Event().wait()")
    start(programs, f"queue = store.queue('q', ttl_s=2); {code}")
    assert wait_until_silent(store).endswith(f"holds {held}")


def test_a_call_is_protected_only_until_its_time_limit(programs: Programs) -> None:
    queue = programs.open().queue("q")
    queue.put("message")
    consume = "store.queue('q', ttl_s=2).consume(lambda _: block(), time_limit_s=3)"
    start(programs, f"{consume}; threading.Event().wait()")
    message = queue.take(timeout_s=60)
    assert message is not None
    message.done()


def test_a_job_between_its_runs_protects_nothing(programs: Programs) -> None:
    store = programs.open()
    code = """
        store.every(3600, lambda: None, name="e", ttl_s=2)
        from metastore.testing.waiting import eventually
        eventually("it leads", lambda: store.activity().jobs, 60)
        store.job("e").run_now()
        eventually("it has run", lambda: store.activity().jobs[0].last_run, 60)
        store.get("key")
        block()
    """
    start(programs, code)
    eventually("the job has no leader", lambda: not store.activity().jobs[0].leader, 60)


def test_a_holder_keeps_its_lock_when_all_processes_are_stopped(programs: Programs) -> None:
    store = programs.open()
    program, pid = start(programs, "hold(ctypes.CDLL(None))")
    node = node_of(programs.folder)
    with longer_than_ttl(programs):
        os.kill(pid, signal.SIGSTOP)
        node.suspend()
    node.resume()
    wait_until_silent(store)
    os.kill(pid, signal.SIGCONT)
    assert finish(program) == "kept"


def test_a_holder_and_a_waiter_outlast_a_slow_restart(programs: Programs) -> None:
    holder, _ = start(programs, "hold(ctypes.CDLL(None))")
    waiter = programs.start(PRELUDE.replace("60", "1") + "lock.acquire(); print('acquired')")
    with programs.open() as store:
        eventually("it waits", lambda: store.range("_locks/", prefix=True).count == 2, 60)
    # The next node cannot start while this process has the lock of the folder.
    descriptor, node = os.open(programs.folder, os.O_RDONLY), node_of(programs.folder)
    with longer_than_ttl(programs):
        for program in (holder, waiter):
            program.send_signal(signal.SIGSTOP)
        node.kill()
        file_locks.lock(descriptor)
        for program in (holder, waiter):
            program.send_signal(signal.SIGCONT)
    os.close(descriptor)
    assert finish(holder) == "kept"
    assert next_line(waiter) == "acquired"


def test_a_child_protects_its_own_lock_and_not_that_of_its_parent(programs: Programs) -> None:
    code = """
        store.lock("parent", ttl_s=2).acquire()
        if os.fork():
            threading.Event().wait()
        hold()
    """
    parent, child = start(programs, code)
    try:
        # No node sees the parent's death, so only its record lock could keep the lease.
        parent.send_signal(signal.SIGSTOP)
        node_of(programs.folder).kill()
        parent.kill()
        store = programs.open()
        assert store.lock("parent").acquire(timeout_s=60)
        assert f":{child} is alive" in wait_until_silent(store)
        assert finish(parent) == "kept"
    finally:
        os.kill(child, signal.SIGKILL)


def test_closing_a_second_client_leaves_the_protection_of_the_first(programs: Programs) -> None:
    store = programs.open()
    start(programs, "lock.acquire(); metastore.open('./data/../data').close(); block()")
    wait_until_silent(store)


@pytest.mark.parametrize(
    "code",
    [
        "with lock: store.close(); block()",
        "lock.acquire(); open('data/alive').close(); block()",
    ],
)
def test_a_closed_client_or_a_dropped_record_lock_protects_nothing(
    programs: Programs, code: str
) -> None:
    store = programs.open()
    start(programs, code)
    assert is_free(store, 60)


def test_the_node_replaces_a_deleted_file(programs: Programs) -> None:
    store = programs.open()
    (programs.folder / files.ALIVE).unlink()
    eventually("the file is back", (programs.folder / files.ALIVE).exists)
    start(programs, "hold()")
    wait_until_silent(store)


def test_a_silent_holder_learns_that_its_store_was_restored(programs: Programs) -> None:
    program, _ = start(programs, "hold()")
    with programs.open() as store:
        wait_until_silent(store)
    assert programs.command("backup", "saved").returncode == 0
    programs.command("stop")
    (programs.folder / "node").rename(programs.root / "old")
    assert programs.command("restore", "saved").returncode == 0
    assert finish(program) == "lost"


def test_a_silent_holder_loses_its_lock_when_the_store_grows_to_three_nodes(
    programs: Programs, tmp_path: Path
) -> None:
    program, _ = start(programs, "hold()")
    wait_until_silent(programs.open())
    members = [free_address() for _ in range(3)]
    create_secret_file(tmp_path / "secret")
    options = {"members": members, "secret_file": tmp_path / "secret"}
    for name, address in zip(("data", "second", "third"), members, strict=True):
        store = programs.open(name, address=address, **options)
    assert is_free(store, 60)
    assert finish(program) == "lost"


def test_a_frozen_worker_does_not_hold_up_a_rate_limit(programs: Programs) -> None:
    code = """
        api = store.rate_limit("api", 1, per_s=3600)
        api._ttl_s = 2
        with lock, api:
            print(os.getpid(), flush=True)
            print(api.acquire(), flush=True)
    """
    worker, _ = start(programs, code)
    store, counter = programs.open(), "_rate_limits/permits/api"
    eventually("it was refused", lambda: store.get(counter).version > 1, 60)
    worker.send_signal(signal.SIGSTOP)
    store.delete(counter)
    is_granted = store.rate_limit("api", 100, per_s=1).acquire(timeout_s=20)
    worker.send_signal(signal.SIGCONT)
    assert is_granted
    assert next_line(worker) == "True"
