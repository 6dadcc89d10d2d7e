"""Programs with a job and a consumer, whose runs fail, hang, crash and block the interpreter.

They have processes of their own, which are started again when a run has killed them. Each run is
recorded before it begins, and `check_programs` reads the records at the end.
"""

import ctypes
import itertools
import logging
import multiprocessing
import os
import random
import re
import signal
import threading
import time
import traceback
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from multiprocessing.context import SpawnProcess
from pathlib import Path
from typing import Any

from integration.fault_runs.records import note, notes
from metastore import Client, OutcomeUnknown, Tick, Unavailable
from metastore.activity.queues import queue_prefix
from metastore.transport.protocol.queue_keys import BODIES, TAKEN

QUEUE, JOB = "bad-messages", "bad-job"
PREFIX, ID = queue_prefix(b"", QUEUE.encode()), re.compile(rb"[0-9]{20}")
PROGRAMS = 2
TTL_S = 2
MESSAGE_ATTEMPTS, TICK_ATTEMPTS = 3, 3
WEIGHTS = {"succeed": 94, "fail": 2, "hang": 2, "crash": 1, "block": 1}
ADDED, BEGUN, DONE, TICK = "added", "begun", "done", "tick"
UNCONSUMED_MAX = 100  # a shorter run can end before a program has finished a message
STOP_S = 60.0


def _draw(rng: random.Random) -> str:
    return rng.choices([*WEIGHTS], [*WEIGHTS.values()])[0]


def _behave(behaviour: str) -> None:
    if behaviour == "fail":
        raise ValueError("on purpose")
    if behaviour == "hang":
        time.sleep(3)  # beyond its time limit
    elif behaviour == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    elif behaviour == "block":
        ctypes.PyDLL(None).sleep(TTL_S + 1)  # keeps the GIL, so the lease ends
    else:
        time.sleep(0.02)


def _run_program(endpoints: Sequence[str], history: Path, seed: int) -> None:
    path = history / f"program-{os.getpid()}.runs"

    def handle(message: Any) -> None:
        note(path, [BEGUN, message.text])
        _behave(message.text.partition("/")[0])
        note(path, [DONE, message.text])

    def work(tick: Tick) -> None:
        note(path, [TICK, tick.time.isoformat()])
        _behave(_draw(random.Random(f"{seed} {tick.time}")))  # the same in each attempt

    logging.basicConfig(filename=history.parent / "programs.log", format="%(asctime)s %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), Client(endpoints) as client:
        client.every(0.5, work, name=JOB, time_limit_s=1, ttl_s=TTL_S)
        _queue_of(client).consume(handle, concurrency=4, time_limit_s=1)
        threading.Event().wait()


def _queue_of(client: Client) -> Any:
    return client.queue(QUEUE, ttl_s=TTL_S, max_attempts=MESSAGE_ATTEMPTS)


class BadPrograms(threading.Thread):
    """Keeps the programs running, and adds messages for them, until `stopping` is set."""

    def __init__(
        self, endpoints: Sequence[str], history: Path, seed: int, stopping: threading.Event
    ) -> None:
        super().__init__(name="bad programs", daemon=True)
        self._arguments = (tuple(endpoints), history, seed)
        self._stopping = stopping
        self.problems: list[str] = []

    def run(self) -> None:
        try:
            self._run()
        except Exception:
            self.problems.append(f"the producer of messages died:\n{traceback.format_exc()}")

    def _run(self) -> None:
        endpoints, history, seed = self._arguments
        rng, programs = random.Random(seed), list[SpawnProcess]()
        with Client(endpoints, timeout_s=2) as client:
            for number in itertools.count():
                for ended in [one for one in programs if not one.is_alive()]:
                    programs.remove(ended)
                    if ended.exitcode != -signal.SIGKILL:
                        self.problems.append(f"a program ended by itself, code {ended.exitcode}")
                programs += [self._start_program() for _ in range(PROGRAMS - len(programs))]
                text = f"{_draw(rng)}/{number}"
                with suppress(Unavailable, OutcomeUnknown):
                    delay_s = rng.choice((0, rng.uniform(0, 5)))
                    _queue_of(client).put(text, delay_s=delay_s, priority=rng.randint(-2, 2))
                    note(history / "producer.runs", [ADDED, text])
                if self._stopping.wait(0.25):
                    break
        for one in programs:
            one.terminate()
        for one in programs:
            one.join(STOP_S)
            one.kill()

    def _start_program(self) -> SpawnProcess:
        spawn = multiprocessing.get_context("spawn")
        process = spawn.Process(target=_run_program, args=self._arguments, daemon=True)
        process.start()
        return process


def check_programs(history: Path, client: Client) -> tuple[list[str], Counter[str]]:
    """Returns the problems that the records show, and what has happened. The programs must have
    ended."""
    stored = {item.key: item.text for item in client.scan(PREFIX, prefix=True)}
    # A message is left if it has a body, and also a place or a key among the dead letters.
    ids = Counter(one for key in stored if TAKEN not in key for one in ID.findall(key))
    left = {stored.get(PREFIX + BODIES + one, "") for one, count in ids.items() if count > 1}
    lines = notes(history, "runs")
    counts = Counter(
        "ticks begun" if kind == TICK else f"consumed messages that {name.partition('/')[0]}"
        for kind, name in lines
        if kind in (BEGUN, TICK)
    )
    return check_runs(lines, left), counts


def check_runs(lines: Iterable[Sequence[str]], left: Collection[str]) -> list[str]:
    """Checks that every added message was done, or is queued or dead, and that nothing was begun
    more often than its limit."""
    counts = Counter((kind, name) for kind, name in lines)
    limits = {BEGUN: MESSAGE_ATTEMPTS, TICK: TICK_ATTEMPTS}
    problems = []
    kinds = Counter(kind for kind, _ in counts)
    if kinds[ADDED] > UNCONSUMED_MAX and not kinds[DONE]:
        problems.append(f"none of {kinds[ADDED]} messages was consumed")
    for (kind, name), count in sorted(counts.items()):
        if kind == ADDED and (DONE, name) not in counts and name not in left:
            problems.append(f"the consumed message {name} is lost")
        if count > limits.get(kind, count):
            problems.append(f"the run of {name} was begun {count} times")
    return problems
