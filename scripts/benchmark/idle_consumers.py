"""Measures the CPU time and the delay of a message for which several consumer processes wait."""

import multiprocessing
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from benchmark.servers import node_of_folder

import metastore

QUEUE = "bench"
CONSUMER_COUNTS = (1, 10, 100)
MESSAGES = 100  # in one round, for each of `--seconds`
PAUSE_S = 0.03  # lets the consumer of a message become idle again
IDLE_S = 10 / 3  # every consumer renews its lease once in this time
LIMIT_S = 600.0
PROCESSES = multiprocessing.get_context("forkserver")


def measure(engine: str, rounds: int, seconds: float) -> None:
    """Prints the rows. The CPU time is what a message adds to the node and all consumers, and the
    delay counts from `put` to the start of the function."""
    PROCESSES.set_forkserver_preload([__name__, "metastore.embedded.opening"])
    samples: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        crowd = Crowd(stack, engine)
        for count in CONSUMER_COUNTS:
            crowd.grow_to(count)
            title = f"{count} idle consumer{'s' if count > 1 else ''}"
            for _ in range(rounds):
                cpu_s, delay_s = _message_cost(crowd, max(1, round(MESSAGES * seconds)))
                samples[f"{title}: CPU time of a message, ms"].append(cpu_s * 1000)
                samples[f"{title}: delay of a message, ms"].append(delay_s * 1000)
    print(f"{engine}, one message at a time")
    for name, values in samples.items():
        print(f"    {name:46} {statistics.median(values):4.1f}", flush=True)


class Crowd:
    """A folder with consumer processes, which end with the stack."""

    def __init__(self, stack: ExitStack, engine: Any) -> None:
        self._stack = stack
        parent = stack.enter_context(tempfile.TemporaryDirectory(prefix="metastore-bench-"))
        self._folder = str(Path(parent, "store").resolve())
        store = stack.enter_context(metastore.open(self._folder, engine=engine, timeout_s=LIMIT_S))
        self._queue = store.queue(QUEUE)
        self._node = node_of_folder(self._folder)
        self._delays, self._delays_writer = PROCESSES.Pipe(duplex=False)
        self._consumers: list[Connection] = []

    def grow_to(self, count: int) -> None:
        while len(self._consumers) < count:
            ours, theirs = PROCESSES.Pipe()
            arguments = (self._folder, theirs, self._delays_writer)
            process = PROCESSES.Process(target=_consume, args=arguments)
            process.start()
            theirs.close()
            self._stack.callback(process.join)
            self._stack.callback(process.kill)
            self._consumers.append(ours)
        self.cpu_s()  # waits until all have started
        for _ in range(2 * count):  # the first message of a consumer also starts a thread
            self.send()

    def send(self) -> float:
        """Returns the seconds from the call of `put` to the call of the consumer's function."""
        self._queue.put(repr(time.monotonic()))
        delay_s = _receive(self._delays)
        time.sleep(PAUSE_S)
        return delay_s

    def cpu_s(self) -> float:
        """Returns the CPU time of the node and all consumers. The consumers report their own,
        because psutil rounds the time of each process to 10 ms."""
        for consumer in self._consumers:
            consumer.send(None)
        node = self._node.cpu_times()
        return node.user + node.system + sum(map(_receive, self._consumers))


def _message_cost(crowd: Crowd, count: int) -> tuple[float, float]:
    """Returns the CPU time that a message adds to that of the idle crowd, and its median delay."""
    first_cpu_s = crowd.cpu_s()
    time.sleep(IDLE_S)
    second_cpu_s = crowd.cpu_s()
    idle_load = (second_cpu_s - first_cpu_s) / IDLE_S
    started_at = time.monotonic()
    delays_s = [crowd.send() for _ in range(count)]
    idle_cpu_s = idle_load * (time.monotonic() - started_at)
    busy_cpu_s = crowd.cpu_s() - second_cpu_s
    return (busy_cpu_s - idle_cpu_s) / count, statistics.median(delays_s)


def _receive(connection: Connection) -> float:
    if not connection.poll(LIMIT_S):
        raise RuntimeError("a consumer has not replied")
    return float(connection.recv())


def _consume(folder: str, parent: Connection, delays: Connection) -> None:
    with metastore.open(folder, timeout_s=LIMIT_S) as store:
        queue = store.queue(QUEUE)
        queue.consume(lambda message: delays.send(time.monotonic() - float(message.text)))
        while True:
            parent.recv()
            parent.send(time.process_time())
