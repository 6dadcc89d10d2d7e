"""The pool of threads for regular functions."""

import threading
from functools import partial

import pytest

from metastore.client.process.callbacks import noop
from metastore.client.runs import threads
from metastore.testing.waiting import eventually

WAIT_S = 20


def occupy(pool, count):
    """Runs tasks that end only once all of them have begun. Returns their threads."""
    barrier, ended = threading.Barrier(count), []
    for _ in range(count):
        pool.run(partial(barrier.wait, WAIT_S), lambda: ended.append(threading.current_thread()))
    eventually("all tasks have run at once", lambda: len(ended) == count, 10)
    return set(ended)


def test_every_task_gets_a_thread_and_idle_threads_come_first(monkeypatch):
    monkeypatch.setattr(threads, "LINGER_S", WAIT_S)
    pool = threads.Threads()
    first = occupy(pool, 20)
    eventually("they are idle", lambda: len(pool._idle) == 20)
    assert first < occupy(pool, 30)


def test_no_task_is_lost_while_idle_threads_exit(monkeypatch):
    monkeypatch.setattr(threads, "LINGER_S", 0.0001)
    pool, used = threads.Threads(), set()
    for count in [1, 5, 2] * 20:
        used |= occupy(pool, count)
    eventually("all threads have exited", lambda: not any(one.is_alive() for one in used))


def test_a_task_for_which_no_thread_can_start_never_runs(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    pool, ran = threads.Threads(), []
    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(RuntimeError):
        pool.run(partial(ran.append, "refused"), noop)
    monkeypatch.undo()
    occupy(pool, 2)
    assert ran == []
