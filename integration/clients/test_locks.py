"""The guarantees of locks, and those that only the protected resource can give.

The resource is a register that two clients increment. The test can delay a client between its read
and its write, like a paused process.
"""

import signal
import subprocess
import threading
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from integration.simulator.simulated import SimulatedCluster
from integration.support.etcd_tools import BINARIES
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from metastore import Acquisition, LeaseLost
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

TTL_S = 2
NAME = "register"


class StaleToken(Exception):
    """The resource has already seen the token of a later holder."""


class Register:
    """A resource outside the cluster: a number, and the highest token that it has seen."""

    def __init__(self, *, enforces_tokens: bool) -> None:
        self.value = 0
        self._enforces_tokens = enforces_tokens
        self._token = 0
        self._lock = threading.Lock()  # only makes each single access atomic

    def read(self, token: int) -> int:
        with self._lock:
            self._look_at(token)
            return self.value

    def write(self, token: int, value: int) -> None:
        with self._lock:
            self._look_at(token)
            self.value = value

    def _look_at(self, token: int) -> None:
        if self._enforces_tokens and token < self._token:
            raise StaleToken(f"{token} after {self._token}")
        self._token = max(self._token, token)


def increment(register: Register, lock: Acquisition) -> None:
    """Increments the register while the lock is held, like a program that trusts the lock."""
    lock.check()
    token = lock.fencing_token
    register.write(token, register.read(token) + 1)


def run_into_a_pause(
    register: Register, cluster: NodeProcesses | SimulatedCluster
) -> tuple[int, bool]:
    """Delays a holder between its read and its write until its lease has expired and another holder
    has incremented the register.

    Returns the number of successful increments, and whether the delayed write was accepted.
    """
    with cluster.client(timeout_s=20) as paused, cluster.client(timeout_s=20) as other:
        # A paused process sends no keep-alives.
        lease = paused.lease(TTL_S, keep_alive=False)
        holder = paused.lock(NAME, lease=lease).acquire()
        assert holder is not None
        holder.check()
        token = holder.fencing_token
        seen = register.read(token)

        with other.lock(NAME, ttl_s=60) as lock:
            assert lock.fencing_token > token
            increment(register, lock)

        done = 1
        try:
            register.write(token, seen + 1)
            done += 1
        except StaleToken:
            pass
        with pytest.raises(LeaseLost):
            holder.check()
        with pytest.raises(LeaseLost):
            holder.release()
        return done, done == 2


def test_a_paused_lock_holder_causes_a_lost_update_if_the_resource_ignores_tokens() -> None:
    """The lost increment cannot be prevented. lock.py documents this limit."""
    register = Register(enforces_tokens=False)
    with SimulatedCluster(1) as cluster:
        done, _ = run_into_a_pause(register, cluster)
    assert (done, register.value) == (2, 1), "expected one of the two increments to be lost"


@pytest.mark.long
@BOTH_ENGINES
def test_no_update_is_lost_where_the_resource_enforces_tokens(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start()
    cluster.leader()
    register = Register(enforces_tokens=True)
    done, was_written = run_into_a_pause(register, cluster)
    assert not was_written
    assert register.value == done

    # The same with several clients, while the leader is killed.
    finished: list[int] = []

    def work() -> None:
        with cluster.client(timeout_s=30) as client:
            for _ in range(10):
                with client.lock(NAME, ttl_s=30) as lock:
                    increment(register, lock)
                    finished.append(1)

    workers = [threading.Thread(target=work, daemon=True) for _ in range(3)]
    for worker in workers:
        worker.start()
    eventually("some are done", lambda: len(finished) > 3)
    leader = cluster.leader()
    cluster.kill(leader)
    for worker in workers:
        worker.join(60)
    assert len(finished) == 30
    assert register.value == done + 30


def test_locks_of_etcdctl_and_of_the_python_client_exclude_each_other() -> None:
    with LocalCluster(1, etcd=True) as cluster, cluster.client() as client:

        def waiting_count() -> int:
            return client.range(f"{NAME}/", f"{NAME}0", count_only=True).count

        mine = client.lock(NAME, etcd_compatible=True)
        held = mine.acquire()
        assert held is not None
        # etcdctl prints the key once it holds the lock, and releases the lock when it is
        # interrupted.
        command = [BINARIES / "etcdctl", "--endpoints", cluster.etcd_endpoints[0], "lock", NAME]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as other, ExitStack() as stack:
            stack.callback(other.kill)
            eventually("etcdctl waits", lambda: waiting_count() == 2)
            held.release()
            assert other.stdout is not None
            key = other.stdout.readline().strip()
            assert client.get(key) is not None
            client.put(f"{NAME}/last-run", "a plain key")
            assert not mine.acquire(timeout_s=0.2)
            other.send_signal(signal.SIGINT)
            assert mine.acquire(timeout_s=20)
