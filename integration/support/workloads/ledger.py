"""A workload that records each acknowledgement in a file, and the check of a store against it.

    python -m integration.support.workloads.ledger write|check LEDGER folder PATH [ENGINE]
    python -m integration.support.workloads.ledger write|check LEDGER cluster ENDPOINT...

`write` runs until it is killed. `check` prints one line for each kind of loss.
"""

import json
import random
import sys
import threading
import traceback
import uuid
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import metastore
from metastore import Client, MetastoreError

TIMEOUT_S = 120.0
VALUE_BYTES = (10, 100, 100, 1_000, 5_000, 40_000)  # within one block, and across several


def value_of(key: str) -> bytes:
    rng = random.Random(key)
    return rng.randbytes(rng.choice(VALUE_BYTES))


def read(ledger: Path) -> dict[str, dict[str, int]]:
    """Returns, for each kind of event, the names with their revisions or fencing tokens."""
    events = defaultdict(dict)
    *lines, _incomplete = ledger.read_text().split("\n")
    for kind, name, revision in map(json.loads, lines):
        events[kind][name] = revision
    return events


def rounds(ledger: Path) -> int:
    """Returns the number of rounds that the slowest part of the workload has completed."""
    content = ledger.read_text()
    return min(content.count(f'"{kind}"') for kind in ("deleted", "done", "locked"))


class Workload:
    def __init__(self, store: Client, ledger: Path) -> None:
        self._store = store
        self._queue = store.queue("queue")
        self._ledger = ledger

    def run(self) -> None:
        """Repeats each part in its own thread. Returns when a part has crashed."""
        crashed = threading.Event()

        def repeat(part: Callable[[str], None]) -> None:
            try:
                while True:
                    # A cut stalls the store, so requests can time out and leases can expire.
                    with suppress(MetastoreError):
                        part(uuid.uuid4().hex)
            except Exception:
                traceback.print_exc()
                crashed.set()

        for part in (self._write_keys, self._send_messages, self._take_lock):
            threading.Thread(target=repeat, args=(part,), daemon=True).start()
        crashed.wait()

    def _write_keys(self, name: str) -> None:
        kept = f"keys/kept/{name}"
        self._record("put", kept, self._store.put(kept, value_of(kept)).revision)
        deleted = f"keys/deleted/{name}"
        self._store.put(deleted, "")
        self._record("deleted", deleted, self._store.delete(deleted).revision)

    def _send_messages(self, name: str) -> None:
        for text in (f"{name}-1", f"{name}-2"):
            self._queue.put(text)
            self._record("sent", text)
        if message := self._queue.take(timeout_s=1):
            self._record("taken", message.text)
            message.done()
            self._record("done", message.text)

    def _take_lock(self, name: str) -> None:
        with self._store.lock("lock", ttl_s=2) as held:
            self._record("locked", name, held.fencing_token)

    def _record(self, kind: str, name: str, revision: int = 0) -> None:
        with self._ledger.open("a") as file:
            file.write(json.dumps([kind, name, revision]) + "\n")


def losses(store: Client, ledger: Path) -> list[str]:
    """Describes everything that was acknowledged, but that the store does not have."""
    events = read(ledger)
    keys = {kv.key.decode(): (kv.value, kv.mod_revision) for kv in store.scan("keys/", prefix=True)}
    queue = store.queue("queue")
    # In the order in which an abandoned message moves, so that the listing cannot miss it.
    states = ("taken", "delayed", "ready")
    messages = {message.text for state in states for message in queue.messages(state)}
    with store.lock("lock", timeout_s=TIMEOUT_S) as held:
        new_token = held.fencing_token

    found = {
        "lost keys": [
            key
            for key, revision in events["put"].items()
            if keys.get(key) != (value_of(key), revision)
        ],
        "lost deletions": events["deleted"].keys() & keys.keys(),
        "lost messages": events["sent"].keys() - events["taken"].keys() - messages,
        "finished messages that are back": events["done"].keys() & messages,
        "fencing tokens that went back": [
            token for token in events["locked"].values() if token >= new_token
        ],
    }
    return [f"{what}: {len(items)}, such as {min(items)}" for what, items in found.items() if items]


def connect(target: list[str]) -> Client:
    match target:
        case ["folder", path]:
            return metastore.open(path, timeout_s=TIMEOUT_S)
        case ["folder", path, engine]:
            return metastore.open(path, engine=engine, timeout_s=TIMEOUT_S)
        case ["cluster", *endpoints]:
            return Client(endpoints, timeout_s=TIMEOUT_S)
    raise SystemExit(__doc__)


if __name__ == "__main__":
    action, ledger_path, *store_words = sys.argv[1:]
    with connect(store_words) as client:
        if action == "write":
            Workload(client, Path(ledger_path)).run()
        else:
            print(*losses(client, Path(ledger_path)), sep="\n")  # noqa: T201
