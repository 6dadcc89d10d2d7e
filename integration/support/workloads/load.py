"""Writers that record acknowledged writes, and a check that none of these writes is lost."""

import threading
import time
from collections import Counter

from integration.support.node_processes import NodeProcesses
from metastore import Client
from metastore.client.errors import MetastoreError, OutcomeUnknown
from metastore.testing.waiting import eventually

KEYS_EACH = 50


class Writer(threading.Thread):
    """Writes increasing numbers until it is stopped. Records the newest acknowledged and the newest
    attempted number of each key.
    """

    def __init__(self, client: Client, name: str, timeout_s: float, pause_s: float) -> None:
        super().__init__(name=name, daemon=True)
        self.client = client
        self.timeout_s = timeout_s
        self.pause_s = pause_s
        self.stopping = threading.Event()
        self.acknowledged: dict[str, int] = {}
        self.attempted: dict[str, int] = {}
        self.puts = Counter[str]()  # acknowledged ones, by key
        self.number = 0
        self.failures: list[MetastoreError] = []

    def run(self) -> None:
        while not self.stopping.is_set():
            self.number += 1
            key = f"{self.name}/{self.number % KEYS_EACH}"
            self.attempted[key] = self.number
            try:
                self.client.put(key, str(self.number), timeout_s=self.timeout_s)
            except OutcomeUnknown as error:
                self.failures.append(error)
            except MetastoreError as error:
                self.failures.append(error)
                time.sleep(0.01)  # no leader yet: leave the processor to the election
            else:
                self.acknowledged[key] = self.number
                self.puts[key] += 1
                time.sleep(self.pause_s)


class Written:
    """The acknowledged and attempted writes of all writers, also over several crashes."""

    def __init__(self) -> None:
        self.acknowledged: dict[str, int] = {}
        self.attempted: dict[str, int] = {}
        self.puts = Counter[str]()

    def stop(self, writers: list[Writer]) -> None:
        for writer in writers:
            writer.stopping.set()
        for writer in writers:
            writer.join(10)
            self.acknowledged |= writer.acknowledged
            self.attempted |= writer.attempted
            self.puts |= writer.puts

    def check(self, client: Client, where: str) -> None:
        """Raises AssertionError if an acknowledged write is lost."""
        assert self.acknowledged, "no write was ever acknowledged, so nothing was tested"
        stored = {kv.key.decode(): (int(kv.value), kv.version) for kv in client.scan("r", "s")}
        for key, value in self.acknowledged.items():
            found, version = stored.get(key, (-1, 0))
            assert value <= found <= self.attempted[key], (
                f"{where}: {key} is {found}, acknowledged was {value}"
            )
            # Only the version shows the loss of a put that a later one has overwritten.
            assert version >= self.puts[key], f"{where}: {key}: {version} of {self.puts[key]} puts"


def start_writers(
    client: Client, name: str, count: int = 4, timeout_s: float = 2.0, pause_s: float = 0.0
) -> list[Writer]:
    writers = [Writer(client, f"r{name}w{number}", timeout_s, pause_s) for number in range(count)]
    for writer in writers:
        writer.start()
    return writers


def wait_until_acknowledged(writers: list[Writer]) -> None:
    eventually("a put is acknowledged", lambda: any(writer.acknowledged for writer in writers))


def terms(cluster: NodeProcesses) -> dict[int, int]:
    return {node_id: cluster.status(node_id).get("term", 0) for node_id in cluster.node_ids}
