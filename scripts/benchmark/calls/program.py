"""The everyday calls, in a process that has opened a folder of its own.

The program reads the name of a row on each line, and replies with the cost of one round. It uses
only the public API, because the gate also runs it with the package of an earlier commit.
"""

import itertools
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pydantic

import metastore
from metastore import ops

KEYS, LISTED, MODELS, MESSAGES, BATCH = 100_000, 20_000, 2000, 1000, 1000
VALUE = bytes(128)
LIMIT_S = 120.0
STORE_TESTS = """
import pytest

@pytest.mark.parametrize("number", range(100))
def test_put(metastore_store, number):
    metastore_store.put("key", "value")
"""
CLOCK_TEST = """
import metastore

store = metastore.open("data")
reports, sent = store.queue("reports"), []
reports.consume(sent.append)
store.every("@hourly", lambda: reports.put("due"), name="report")

def test_three_days(metastore_clock):
    metastore_clock.advance(72 * 3600)
    assert len(sent) == 72
"""


class Product(pydantic.BaseModel):
    sku: str
    stock: int
    price: float
    labels: list[str]


class Calls:
    """A store with data for all rows, in the working directory."""

    def __init__(self, store: metastore.Client, folder: Path) -> None:
        self._store, self._folder = store, folder
        self._products = [
            Product(sku=f"A-{number}", stock=number, price=number / 3, labels=["new", "sale"])
            for number in range(MODELS)
        ]
        store.put("product", json=self._products[0])
        self._send([ops.put(f"keys/{number:06}", VALUE) for number in range(KEYS)])
        self._send([ops.enqueue("listed", VALUE)] * LISTED)
        running = psutil.process_iter(["cmdline"])
        (self._node,) = (one for one in running if str(folder) in (one.info["cmdline"] or ()))

    def cpu_s(self) -> float:
        """Returns the CPU time of this process, its ended children and the node."""
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        node = self._node.cpu_times()
        return time.process_time() + children.ru_utime + children.ru_stime + node.user + node.system

    def import_client(self) -> None:
        _python("-c", "from metastore import open")

    def command(self, *words: str) -> None:
        _python("-m", "metastore", "--dir", str(self._folder), *words)

    def back_up(self) -> None:
        self.command("backup", "backup")
        Path("backup").unlink()

    def run_tests(self, source: str) -> None:
        Path("test_application.py").write_text(source)
        options = ("-p", "metastore.testing.plugin", "--disable-plugin-autoload")
        _python("-m", "pytest", *options, "test_application.py")

    def put_models(self) -> None:
        self._store.put("products", json=self._products)

    def get_model(self) -> None:
        self._store.get_json("product", kind=Product)

    def take_permit(self) -> None:
        self._store.rate_limit("api", 100_000, per_s=1).acquire()

    def read_range(self) -> None:
        _check(len(self._store.range("keys/", prefix=True)), KEYS)

    def list_messages(self) -> None:
        _check(sum(1 for _ in self._store.queue("listed").messages("ready")), LISTED)

    def put_messages(self) -> None:
        queue = self._store.queue("sent")
        for _ in range(MESSAGES):
            queue.put(VALUE)

    def batch_messages(self, queue: str = "sent") -> None:
        self._send([ops.enqueue(queue, VALUE) for _ in range(MESSAGES)])

    def consume_messages(self) -> None:
        self.batch_messages("consumed")
        numbers, is_last = itertools.count(1), threading.Event()

        def work(_: metastore.ConsumedMessage) -> None:
            if next(numbers) == MESSAGES:
                is_last.set()

        with self._store.queue("consumed").consume(work, concurrency=8):
            _check(is_last.wait(LIMIT_S), True)

    def _send(self, operations: list[ops.Operation]) -> None:
        for start in range(0, len(operations), BATCH):
            self._store.batch(operations[start : start + BATCH])


class Row(NamedTuple):
    call: Callable[[Calls], None]
    repetitions: int = 1  # enough for half a second, because psutil rounds a node's time to 10 ms
    is_elapsed: bool = False  # for a call that mostly waits


def _command(*words: str) -> Row:
    return Row(lambda calls: calls.command(*words), 4)


ROWS = {
    "import of the client": Row(Calls.import_client, 4),
    "`metastore get`": _command("get", "product"),
    "`metastore status`": _command("status"),
    "pytest: 100 tests with a store": Row(partial(Calls.run_tests, source=STORE_TESTS)),
    "pytest: the clock advances by 72 ticks that send a message, elapsed": Row(
        partial(Calls.run_tests, source=CLOCK_TEST), is_elapsed=True
    ),
    f"`put(json=)` of {MODELS:,} pydantic models": Row(Calls.put_models, 50),
    "`get_json` of one pydantic model": Row(Calls.get_model, 2000),
    "a permit of `rate_limit` that is due": Row(Calls.take_permit, 500),
    f"`range` of {KEYS:,} keys": Row(Calls.read_range, 3),
    f"`metastore backup` of {KEYS:,} keys and {LISTED:,} messages, elapsed": Row(
        Calls.back_up, is_elapsed=True
    ),
    f"listing {LISTED:,} messages": Row(Calls.list_messages, 2),
    f"{MESSAGES:,} messages, sent in one batch and consumed with `concurrency=8`": Row(
        Calls.consume_messages, 2
    ),
    # These come last, because their messages stay in the store.
    f"{MESSAGES:,} messages, sent by a loop of `put`": Row(Calls.put_messages),
    f"{MESSAGES:,} messages, sent in one batch": Row(Calls.batch_messages, 20),
}


def _python(*arguments: str) -> None:
    subprocess.run([sys.executable, *arguments], stdout=subprocess.DEVNULL, check=True)


def _check(found: object, expected: object) -> None:
    if found != expected:
        raise RuntimeError(f"expected {expected}, but found {found}")


def main(engine: Any) -> None:
    folder = Path("store").resolve()
    with metastore.open(folder, engine=engine, timeout_s=LIMIT_S) as store:
        calls = Calls(store, folder)
        for line in sys.stdin:
            row = ROWS[line.strip()]
            clock = time.monotonic if row.is_elapsed else calls.cpu_s
            before_s = clock()
            for _ in range(row.repetitions):
                row.call(calls)
            print((clock() - before_s) * 1000 / row.repetitions, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
