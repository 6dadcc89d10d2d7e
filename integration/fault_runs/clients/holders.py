"""Workers that hold something for a while: leases with keys, and a lock that protects a
register."""

import json
import time
from typing import Any

from fault_runs.clients.fenced_register import FencedRegister, StaleToken
from fault_runs.clients.workers import Worker

from metastore import Lease, Lock, create_revision, ops
from metastore.client.errors import ClientMisused, LeaseLost, MetastoreError, OutcomeUnknown

LEASES = "l/"
GUARDED = "g/number"
LOCK = "guard"
TTL_S = 4
ACCESSES_MAX = 4


class Leases(Worker):
    """Grants a lease and attaches a key to it. Checks that the key exists while the lease is valid.
    Then revokes the lease or lets it expire.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._count = 0

    def step(self) -> None:
        self._count += 1
        key = f"{LEASES}{self.name}/{self._count}"
        keeps = self.chance.random() < 0.7
        try:
            lease = self.client.lease(self.chance.randint(3, 6), keep_alive=keeps, timeout_s=3)
        except MetastoreError as error:
            self._count_error("grant", error)
            return
        try:
            self.client.put(key, "here", lease=lease, timeout_s=3)
            self._look_at(lease, key)
        except MetastoreError as error:
            self._count_error("put", error)
        finally:
            self._end(lease)

    def _look_at(self, lease: Lease, key: str) -> None:
        until = time.monotonic() + self.chance.uniform(0.5, 8.0)
        while time.monotonic() < until and lease.is_alive and not self.shared.stopping.is_set():
            try:
                found = self.client.get(key, timeout_s=2)
            except MetastoreError:
                continue
            self.shared.counts["lease looks"] += 1
            # The lease is checked after the reply. If it is still valid, the key must have existed
            # until now.
            if found is None and lease.is_alive:
                left = f"{lease.remaining():.3f} s"
                self.shared.problems.append(f"{key} was gone while its lease had {left} left")
            self.shared.stopping.wait(0.2)

    def _end(self, lease: Lease) -> None:
        self.shared.counts["leases"] += 1
        if self.chance.random() < 0.5 and not self.shared.stopping.is_set():
            lease.stop_keep_alive()
            return
        try:
            lease.revoke(timeout_s=2)
        except MetastoreError as error:
            self._count_error("revoke", error)

    def _count_error(self, what: str, error: MetastoreError) -> None:
        self.shared.counts[f"lease {what}: {type(error).__name__}"] += 1


class LockHolder(Worker):
    """Acquires the lock and increments two numbers while holding it.

    One number is in the fenced register. The other is a key in the store, which is written only
    while the lock's own key exists.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._register = FencedRegister(self.shared.plan.history / "register.accesses")
        self._holdings = self.shared.plan.history / f"{self.name}.holdings"

    def step(self) -> None:
        lock = self.client.lock(LOCK, ttl_s=TTL_S)
        try:
            if not lock.acquire(timeout_s=3):
                return
            self.shared.counts["locks acquired"] += 1
            self._work(lock)
            lock.release()
        except LeaseLost:
            self.shared.counts["locks lost"] += 1
        except StaleToken:
            self.shared.counts["locks fenced off"] += 1
        except MetastoreError as error:
            self.shared.counts[f"lock: {type(error).__name__}"] += 1
        finally:
            self._let_go(lock)

    def _let_go(self, lock: Lock) -> None:
        try:
            lock.release()
        except ClientMisused:
            return  # the lock was not acquired, or is already released
        except MetastoreError as error:
            self.shared.counts[f"unlock: {type(error).__name__}"] += 1

    def _work(self, lock: Lock) -> None:
        """Increments the numbers and records the time in which this worker certainly held the lock
        alone. This is the time between its first and its last successful check of the lease.
        """
        token, surely_from, surely_to = lock.fencing_token, 0.0, 0.0
        try:
            for _ in range(self.chance.randint(1, ACCESSES_MAX)):
                before = time.monotonic()
                lock.check()
                surely_from = surely_from or time.monotonic()
                surely_to = before
                self._increment(token)
                self._increment_in_store(lock, token)
        finally:
            line = json.dumps([self.name, token, surely_from, max(surely_from, surely_to)])
            with self._holdings.open("a") as file:
                file.write(line + "\n")

    def _increment(self, token: int) -> None:
        found = self._register.read(self.name, token)
        self.shared.stopping.wait(self.chance.uniform(0, 0.2))
        self._register.write(self.name, token, found + 1)
        self.shared.counts["register increments"] += 1

    def _increment_in_store(self, lock: Lock, token: int) -> None:
        """Reads and writes the number in two requests. Only the lock prevents other updates between
        them.
        """
        found = self.client.get(GUARDED, timeout_s=2)
        number = int(found.value) if found is not None else 0
        held = create_revision(lock.key) == token
        try:
            done = self.client.txn(held, [ops.put(GUARDED, str(number + 1))], timeout_s=2)
        except OutcomeUnknown:
            self.shared.counts["guarded unknown"] += 1
            # The write may still be applied later, so this token must not write again.
            raise
        if not done.succeeded:
            raise StaleToken(f"{token}: its key is gone")
        self.shared.counts["guarded increments"] += 1
