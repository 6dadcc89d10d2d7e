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
from etcd_tools import BINARIES
from node_processes import BOTH_ENGINES, NodeProcesses, eventually

from metastore import Client, LeaseLost, Lock, ops
from metastore.testing import LocalCluster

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


def increment(register: Register, lock: Lock) -> None:
    """Increments the register while the lock is held, like a program that trusts the lock."""
    lock.check()
    token = lock.fencing_token
    register.write(token, register.read(token) + 1)


def run_into_a_pause(register: Register, cluster: NodeProcesses) -> tuple[int, bool]:
    """Delays a holder between its read and its write until its lease has expired and another holder
    has incremented the register.

    Returns the number of successful increments, and whether the delayed write was accepted.
    """
    with cluster.client(timeout_s=20) as paused, cluster.client(timeout_s=20) as other:
        # A paused process sends no keep-alives.
        lease = paused.lease(TTL_S, keep_alive=False)
        holder = paused.lock(NAME, lease=lease)
        assert holder.acquire()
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


def test_a_paused_lock_holder_causes_a_lost_update_if_the_resource_ignores_fencing_tokens(
    cluster: NodeProcesses,
) -> None:
    """The lost increment cannot be prevented. lock.py documents this limit."""
    register = Register(enforces_tokens=False)
    done, _ = run_into_a_pause(register, cluster)
    assert (done, register.value) == (2, 1), "two increments were done and one of them is lost"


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


def test_a_lock_waiter_whose_lease_was_revoked_gets_an_error_instead_of_the_lock(
    cluster: NodeProcesses,
) -> None:
    with cluster.client() as client, cluster.client() as other:
        held = client.lock(NAME, ttl_s=60)
        assert held.acquire()
        lease = other.lease(60)
        waiting = other.lock(NAME, lease=lease)
        caught: list[BaseException | None] = []

        def wait() -> None:
            try:
                waiting.acquire()
                caught.append(None)
            except LeaseLost as error:
                caught.append(error)

        waiter = threading.Thread(target=wait, daemon=True)
        waiter.start()
        key = f"{NAME}/{lease.id:x}-1@"
        eventually("it stands in line", lambda: client.range(key, prefix=True).count == 1)
        revoke(client, lease.id)  # the waiting client still assumes that its lease is valid
        assert client.range(key, prefix=True).count == 0
        held.release()
        waiter.join(30)
        assert [type(error) for error in caught] == [LeaseLost]
        assert not waiting.is_held
        with other.lock(NAME) as lock:  # the waiting client has left no key behind
            lock.check()


def test_locks_of_etcdctl_and_of_the_python_client_exclude_each_other() -> None:
    with LocalCluster(1, etcd=True) as cluster, cluster.client() as client:

        def waiting_count() -> int:
            return client.range(f"{NAME}/", f"{NAME}0", count_only=True).count

        mine = client.lock(NAME)
        assert mine.acquire()
        # etcdctl prints the key once it holds the lock, and releases the lock when it is
        # interrupted.
        command = [BINARIES / "etcdctl", "--endpoints", cluster.etcd_endpoints[0], "lock", NAME]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as other, ExitStack() as stack:
            stack.callback(other.kill)
            eventually("etcdctl waits", lambda: waiting_count() == 2)
            mine.release()
            assert other.stdout is not None
            key = other.stdout.readline().strip()
            assert client.get(key) is not None
            client.put(f"{NAME}/last-run", "a plain key")
            assert not mine.acquire(timeout_s=0.2)
            other.send_signal(signal.SIGINT)
            assert mine.acquire(timeout_s=20)


def revoke(client: Client, lease_id: int) -> None:
    client.batch([ops.lease_revoke(lease_id)])


def test_the_next_waiter_gets_the_lock_when_the_lease_of_the_holder_expires(
    cluster: NodeProcesses,
) -> None:
    with cluster.client(timeout_s=20) as client, cluster.client(timeout_s=20) as other:
        # The lease gets no keep-alives, like that of a killed process.
        lease = client.lease(TTL_S, keep_alive=False)
        held = client.lock(NAME, lease=lease)
        assert held.acquire()
        # The key has the layout of etcd's recipe: the name, a slash, and the lease id in
        # hexadecimal. A number and a label follow. The key is attached to the lease.
        (kv,) = client.range(f"{NAME}/", f"{NAME}0").items
        assert kv.key.startswith(f"{NAME}/{lease.id:x}-1@lock,".encode())
        assert (kv.lease, kv.create_revision) == (lease.id, held.fencing_token)
        following = other.lock(NAME, lease=other.lease(60))
        assert not following.acquire(timeout_s=0.05), "two held it at a time"
        assert client.range(f"{NAME}/", f"{NAME}0").count == 1, "who gave up still stands in line"
        assert following.acquire(timeout_s=60)
        assert not lease.is_alive
        assert following.fencing_token > kv.create_revision
        following.release()
