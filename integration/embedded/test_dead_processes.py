"""The node of a folder releases the locks of a process that has ended, and of no other one.

The leases live for an hour here, so a lock that becomes free has not expired.
"""

import os
import re
import signal

import pytest

from integration.support.opened_folders import Programs, next_line, node_of
from metastore import Client
from metastore.embedded import files
from metastore.testing.waiting import eventually

HOLDER = """
    import os, sys, metastore
    store = metastore.open("data", timeout_s=30)
    {before}
    with store.lock("job", ttl_s=3600):
        {inside}
        print(os.getpid())
        sys.stdin.read()
"""


def start_holder(programs: Programs, before: str = "", inside: str = "") -> int:
    return int(next_line(programs.start(HOLDER.format(before=before, inside=inside))))


def is_free(store: Client, limit_s: float = 0) -> bool:
    return store.lock("job").acquire(timeout_s=limit_s) is not None


def wait_for_revocations(programs: Programs, store: Client) -> None:
    """Returns when the node has handled a later death, and so all events before it."""
    later = programs.start(HOLDER.format(before="", inside="").replace('"job"', '"later"'))
    next_line(later)
    later.kill()
    assert store.lock("later").acquire(timeout_s=30)


@pytest.mark.smoke
def test_a_dead_process_loses_its_locks_but_not_its_other_keys(programs: Programs) -> None:
    store = programs.open()
    keys = 'store.put("a", "", ttl_s=3600); store.put("b", "", lease=(own := store.lease(3600)))'
    os.kill(start_holder(programs, before=keys), signal.SIGKILL)
    assert is_free(store, 30)
    wait_for_revocations(programs, store)
    assert store.get("a") is not None
    assert store.get("b") is not None


def test_a_dead_process_loses_the_locks_of_all_its_leases(programs: Programs) -> None:
    store = programs.open()
    other = 'store.lock("other", ttl_s=1800).acquire()'
    os.kill(start_holder(programs, before=other), signal.SIGKILL)
    assert is_free(store, 30)
    assert store.lock("other").acquire(timeout_s=30)


@pytest.mark.parametrize("inside", ["pass", "store.close()"], ids=["attached", "disconnected"])
def test_the_last_process_loses_its_lock_if_it_dies_just_after_a_chmod(
    programs: Programs, inside: str
) -> None:
    holder = start_holder(programs, inside=inside)
    (programs.folder / files.DATA / "identity").chmod(0o600)
    os.kill(holder, signal.SIGKILL)
    log = programs.folder / files.LOG  # a client would be another user, and keep the node running
    eventually("the node reacts", lambda: re.search("was revoked|is exiting", log.read_text()))
    assert "was revoked" in log.read_text()


def test_a_process_without_its_link_keeps_its_lock_until_it_ends(programs: Programs) -> None:
    store = programs.open()
    holder = start_holder(programs, inside="store.close()")
    wait_for_revocations(programs, store)
    assert not is_free(store)
    os.kill(holder, signal.SIGKILL)
    assert is_free(store, 30)


@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all(); "])
def test_the_lock_of_a_forked_child_ends_with_the_child_and_not_with_the_parent(
    programs: Programs, patch: str
) -> None:
    store = programs.open()
    fork = f"if os.fork(): sys.stdin.read()\n    {patch}"
    parent = programs.start(HOLDER.format(before=fork, inside=""))
    child = int(next_line(parent))
    try:
        parent.kill()
        wait_for_revocations(programs, store)
        assert not is_free(store)
    finally:
        os.kill(child, signal.SIGKILL)
    assert is_free(store, 30)


def test_a_process_names_its_leases_before_it_can_take_a_lock(programs: Programs) -> None:
    """The child has its lease before its connection, and blocks gevent once it has the lock."""
    store = programs.open()
    slow_child = """if os.fork(): sys.stdin.read()
    from gevent import monkey, sleep; monkey.patch_all()
    from metastore.embedded import attachment, control_socket
    def slowly(step): return lambda argument: sleep(0.5) or step(argument)
    control_socket.connect_or_none = slowly(control_socket.connect_or_none)
    attachment._is_writable = slowly(attachment._is_writable)"""
    os.kill(start_holder(programs, before=slow_child), signal.SIGKILL)
    assert is_free(store, 30)


def test_a_new_node_learns_the_leases_again(programs: Programs) -> None:
    store = programs.open()
    holder = programs.start(
        HOLDER.format(before="", inside="print(); input(); store.put('key', 'value')")
    )
    next_line(holder)
    node_of(programs.folder).kill()
    print(file=holder.stdin, flush=True)
    next_line(holder)
    holder.kill()
    assert is_free(store, 30)


def test_the_lock_of_the_command_stays_because_its_children_may_run(programs: Programs) -> None:
    store = programs.open()
    line = programs.command_line("lock", "--ttl", "3600", "job", "--", "cat")
    command = programs.start_command(line)
    eventually("the lock is held", lambda: store.range("_locks/job/", prefix=True).count)
    command.kill()
    wait_for_revocations(programs, store)
    assert not is_free(store)


@pytest.mark.extended
def test_a_dead_process_with_eventlet_loses_its_locks(programs: Programs) -> None:
    store = programs.open()
    holder = programs.start(
        "\n    import eventlet; eventlet.monkey_patch()" + HOLDER.format(before="", inside="")
    )
    assert int(next_line(holder)) == holder.pid
    holder.kill()
    assert is_free(store, 30)
