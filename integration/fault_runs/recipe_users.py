"""Workers that use the recipes, from leases and locks to state machines.

Each worker records what it did. `check_recipes` reads the records at the end.
"""

import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from integration.fault_runs.locks import FencedRegister, Holding, StaleToken, check_holdings
from integration.fault_runs.records import note, notes
from integration.fault_runs.workers import Worker
from integration.histories.history import Completion
from metastore import Acquisition, Client, Leadership, Lease, create_revision, ops
from metastore.client.errors import (
    ClientMisused,
    LeaseLost,
    MachineStopped,
    MetastoreError,
    OutcomeUnknown,
    RequestRefused,
    TimedOut,
    Unavailable,
)
from metastore.client.machines import follower
from metastore.testing.waiting import eventually
from metastore.transport.protocol.failures import Code

PLANNER, MESSAGES, MACHINE = "planner", "messages", "machine"
NUMBERS, REGISTRY = "numbers", "registry"
TTL_S = 4
ATTEMPTS_MAX = 2  # so that some messages become dead letters
RETURN_S = 20.0  # after the faults, until a mirror must show a worker
ADDED, DONE, DOUBTFUL = "added", "done", "doubtful"
# The errors that an outage or a pause can cause. Any other error ends its worker with a finding.
FAULT_ERRORS = (Unavailable, OutcomeUnknown, LeaseLost)
# The counts that must increase after the faults, within PROGRESS_S.
SUCCESSES = (
    "lease looks",
    "guarded increments",
    "leaderships",
    "messages done",
    "numbers",
    "machine commands: ok",
)
PROGRESS_S = 40.0


class GivenUp(Exception):
    """The worker fails its message on purpose."""


class Planner(Worker):
    """Leads now and then, and records the time in which it certainly led alone."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._path = self.shared.plan.history / f"{self.name}.leaderships"

    def step(self) -> None:
        try:
            self.client.lead(PLANNER, self._work, ttl_s=TTL_S, timeout_s=3)
            self.shared.counts["leaderships"] += 1
        except TimedOut:
            return
        except FAULT_ERRORS as error:
            self.shared.counts[f"leadership: {type(error).__name__}"] += 1

    def _work(self, leadership: Leadership) -> None:
        surely_from = surely_to = 0.0
        try:
            for _ in range(self.rng.randint(2, 10)):
                before = time.monotonic()
                leadership.check()
                surely_from = surely_from or time.monotonic()
                surely_to = before
                if leadership.lost.wait(0.1) or self.shared.stopping.is_set():
                    return
        finally:
            holding = [self.name, leadership.fencing_token, surely_from, surely_to]
            note(self._path, [*holding[:3], max(surely_from, surely_to)])


class QueueWorker(Worker):
    """Adds messages, and processes the messages of all workers."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._path = self.shared.plan.history / f"{self.name}.messages"
        self._queue = self.client.queue(MESSAGES, ttl_s=TTL_S, max_attempts=ATTEMPTS_MAX)

    def step(self) -> None:
        try:
            if self.rng.random() < 0.4:  # failed messages return, and the queue must not grow
                self._add()
            else:
                self._do()
        except GivenUp:
            self.shared.counts["messages failed"] += 1
        except FAULT_ERRORS as error:
            self.shared.counts[f"message: {type(error).__name__}"] += 1

    def _add(self) -> None:
        self._count += 1
        name = f"{self.name}/{self._count}"
        self._queue.put(name, priority=self.rng.randint(-2, 2))
        note(self._path, [ADDED, name])

    def _do(self) -> None:
        message = self._queue.take(timeout_s=1)
        if message is None:
            return
        outcome = DOUBTFUL  # another worker may process the message as well
        try:
            with message:
                self.shared.stopping.wait(self.rng.uniform(0, 0.5))
                if self.rng.random() < 0.2:
                    raise GivenUp
                message.done()  # unlike the end of the block, raises if it is not confirmed
            outcome = DONE
            self.shared.counts["messages done"] += 1
        except GivenUp:
            outcome = ""
            raise
        finally:
            if outcome:
                note(self._path, [outcome, message.text])


class NumberTaker(Worker):
    """Takes numbers from a counter that all workers share."""

    def step(self) -> None:
        try:
            number = self.client.counter(NUMBERS).add()
        except Unavailable:
            return
        except OutcomeUnknown:
            number = 0
        self.shared.counts["numbers" if number else "numbers unknown"] += 1
        note(self.shared.plan.history / f"{self.name}.numbers", [number])


class Member(Worker):
    """Stays in a registry, and changes its value. After the faults, a mirror must show the worker
    with its last value."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._registration = self.client.registry(REGISTRY).register(self.name, "0", ttl_s=TTL_S)
        self._mirror = self.client.registry(REGISTRY).mirror()

    def step(self) -> None:
        self._count += 1
        with suppress(*FAULT_ERRORS):
            self._registration.set_value(str(self._count))
            self.shared.counts["registry values"] += 1
            self._mirror.update()
        self.shared.stopping.wait(0.5)

    def run(self) -> None:
        super().run()
        deadline = time.monotonic() + RETURN_S
        with self._registration, self._mirror:
            self.step()
            while not self._is_shown() and time.monotonic() < deadline:
                time.sleep(0.1)
            if not self._is_shown():
                self.shared.problems.append(f"the registry does not show {self.name}")

    def _is_shown(self) -> bool:
        item = self._mirror.get(self.name)
        return item is not None and item.text == str(self._count)


class Tally:
    """A state machine that remembers which commands it has applied. A command is the name of its
    sender and a number."""

    def __init__(self) -> None:
        self.place = (0, 0)  # the number of commands, and a checksum of them in their order
        self.applied: dict[str, int] = {}  # for each sender, one bit for each number

    def apply(self, command: tuple[str, int]) -> tuple[int, int]:
        sender, number = command
        self.applied[sender] = self.applied.get(sender, 0) | 1 << number
        self.place = (self.place[0] + 1, zlib.crc32(repr(command).encode(), self.place[1]))
        return self.place

    def snapshot(self) -> Any:
        return self.place, self.applied

    def restore(self, state: Any) -> None:
        self.place, self.applied = state


class MachineUser(Worker):
    """Sends commands and reads the state. Now and then it begins with a new replica."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        follower.SAVE_COMMANDS = 50  # so that faults also meet the saving of states
        self._path = self.shared.plan.history / f"{self.name}.commands"
        self._replica = self.client.state_machine(MACHINE, Tally())

    def step(self) -> None:
        if self.rng.random() < 0.02:
            self._replica.close()
            self._replica = self.client.state_machine(MACHINE, Tally())
        command, outcome, place = None, Completion.OK, None
        try:
            if self.rng.random() < 0.6:
                self._count += 1
                command = (self.name, self._count)
                place = self._replica.apply(command)
            else:
                place = self._replica.read(lambda machine: machine.place)
        except Unavailable:
            outcome = Completion.FAILED
        except OutcomeUnknown as error:
            if isinstance(error.__cause__, MachineStopped):
                raise
            outcome = Completion.UNKNOWN
        self.shared.counts[f"machine {'commands' if command else 'reads'}: {outcome}"] += 1
        note(self._path, [command, outcome, place])


def wait_for_progress(counts: Counter[str], timeout_s: float = PROGRESS_S) -> list[str]:
    """Waits until each recipe has succeeded once more, and returns the problems. The faults must
    have ended. The other checks would accept recipes that never succeed."""
    before = {name: counts[name] for name in SUCCESSES}

    def stalled() -> list[str]:
        return [name for name in SUCCESSES if counts[name] == before[name]]

    with suppress(TimeoutError):
        eventually("all recipes succeed", lambda: not stalled(), timeout_s)
    return [f"the count of {name!r} did not increase after the faults" for name in stalled()]


def check_recipes(history: Path, client: Client) -> list[str]:
    """Returns the problems that the records of all workers show. The load must have ended."""
    leaderships = [Holding(*line) for line in notes(history, "leaderships")]
    left = client.range(f"_queues/{MESSAGES}/#bodies/", prefix=True).items  # also the dead ones
    with client.state_machine(MACHINE, Tally()) as replica:
        tally = replica.read(lambda machine: machine)
    return [
        *check_commands(notes(history, "commands"), tally),
        *check_holdings(leaderships),
        *check_messages(notes(history, "messages"), {message.text for message in left}),
        *check_numbers([n for (n,) in notes(history, "numbers")], client.counter(NUMBERS).value()),
    ]


def check_numbers(numbers: Sequence[int], last: int) -> list[str]:
    """Checks the results of `add`, with 0 for an unknown outcome, against the counter's value."""
    returned = Counter(filter(None, numbers))
    problems = [f"the number {n} was returned twice" for n, count in returned.items() if count > 1]
    if not max(returned, default=0) <= last <= len(numbers):
        problems.append(f"the counter is at {last} after {len(numbers)} calls")
    return problems


def check_messages(lines: Iterable[Sequence[str]], left: Collection[str]) -> list[str]:
    """Checks that every added message was done, or is queued or dead, and that none was done twice
    for certain."""
    names: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for kind, name in lines:
        names[kind][name] += 1
    lost = names[ADDED].keys() - names[DONE].keys() - names[DOUBTFUL].keys() - set(left)
    twice = [name for name, count in names[DONE].items() if count > 1]
    back = names[DONE].keys() & set(left)
    return [
        *(f"the message {name} is lost" for name in sorted(lost)),
        *(f"the message {name} was done twice" for name in sorted(twice)),
        *(f"the message {name} is in the queue although it is done" for name in sorted(back)),
    ]


def check_commands(lines: Iterable[Sequence[Any]], last: Tally) -> list[str]:
    """Checks that each command was applied as often as its outcome allows, and that all replicas
    had the same state after the same number of commands. `last` is the state of a new replica."""
    problems = []
    checksums = defaultdict(set, {last.place[0]: {last.place[1]}})
    for command, outcome, place in lines:
        if command and outcome != Completion.UNKNOWN:
            is_applied = bool(last.applied.get(command[0], 0) >> command[1] & 1)
            if is_applied != (outcome == Completion.OK):
                what = "was applied although it failed" if is_applied else "is lost"
                problems.append(f"the command {command} {what}")
        if place:
            checksums[place[0]].add(place[1])
    if last.place[0] != sum(bits.bit_count() for bits in last.applied.values()):
        problems.append("a command was applied twice")
    differing = sorted(count for count, found in checksums.items() if len(found) > 1)
    return problems + [f"the replicas differ after {count} commands" for count in differing[:1]]


LEASES = "l/"
GUARDED = "g/number"
LOCK = "guard"
ACCESSES_MAX = 4


class Leases(Worker):
    """Grants a lease and attaches a key to it. Checks that the key exists while the lease is valid.
    Then revokes the lease or lets it expire.
    """

    def step(self) -> None:
        key = LEASES + self.unique()
        keeps = self.rng.random() < 0.7
        try:
            lease = self.client.lease(self.rng.randint(3, 6), keep_alive=keeps, timeout_s=3)
        except FAULT_ERRORS as error:
            self._count_error("grant", error)
            return
        try:
            self.client.put(key, "here", lease=lease, timeout_s=3)
            self._look_at(lease, key)
        except FAULT_ERRORS as error:
            self._count_error("put", error)
        except RequestRefused as error:
            has_expired = error.code == Code.NOT_FOUND and not lease.is_alive
            if not has_expired:
                raise
            self._count_error("put", error)
        finally:
            self._end(lease)

    def _look_at(self, lease: Lease, key: str) -> None:
        until = time.monotonic() + self.rng.uniform(0.5, 8.0)
        while time.monotonic() < until and lease.is_alive and not self.shared.stopping.is_set():
            try:
                found = self.client.get(key, timeout_s=2)
            except FAULT_ERRORS:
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
        if self.rng.random() < 0.5 and not self.shared.stopping.is_set():
            lease.stop_keep_alive()
            return
        try:
            lease.revoke(timeout_s=2)
        except FAULT_ERRORS as error:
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
        self._register = FencedRegister(self.shared.plan.history)
        self._holdings = self.shared.plan.history / f"{self.name}.holdings"

    def step(self) -> None:
        lock = None
        try:
            lock = self.client.lock(LOCK, ttl_s=TTL_S).acquire(timeout_s=3)
            if lock is None:
                return
            self.shared.counts["locks acquired"] += 1
            self._work(lock)
            lock.release()
        except LeaseLost:
            self.shared.counts["locks lost"] += 1
        except StaleToken:
            self.shared.counts["locks fenced off"] += 1
        except FAULT_ERRORS as error:
            self.shared.counts[f"lock: {type(error).__name__}"] += 1
        finally:
            if lock is not None:
                self._let_go(lock)

    def _let_go(self, lock: Acquisition) -> None:
        try:
            lock.release()
        except ClientMisused:
            return  # the lock is already released
        except FAULT_ERRORS as error:
            self.shared.counts[f"unlock: {type(error).__name__}"] += 1

    def _work(self, lock: Acquisition) -> None:
        """Increments the numbers and records the time in which this worker certainly held the lock
        alone. This is the time between its first and its last successful check of the lease.
        """
        token, surely_from, surely_to = lock.fencing_token, 0.0, 0.0
        try:
            for _ in range(self.rng.randint(1, ACCESSES_MAX)):
                before = time.monotonic()
                lock.check()
                surely_from = surely_from or time.monotonic()
                surely_to = before
                self._increment(token)
                self._increment_in_store(lock, token)
        finally:
            note(self._holdings, [self.name, token, surely_from, max(surely_from, surely_to)])

    def _increment(self, token: int) -> None:
        found = self._register.access(token)
        self.shared.stopping.wait(self.rng.uniform(0, 0.2))
        self._register.access(token, found + 1)
        self.shared.counts["register increments"] += 1

    def _increment_in_store(self, lock: Acquisition, token: int) -> None:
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
