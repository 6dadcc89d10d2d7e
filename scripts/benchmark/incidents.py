"""Measures what users notice apart from speed: idle nodes, many keys, and the time that nodes need
to start.

Each cluster is measured alone, newly started.
"""

import signal
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial

import psutil
from benchmark.comparison import Samples
from benchmark.contenders import Comparable, Etcd, Gateways, MetaStore, Row

CLIENTS = 64
IDLE_S = 10.0
MANY_KEYS_ROUNDS = 21
RESUMING_S = 0.5  # for a cluster that was paused
BEHIND = 20_000  # keys that a follower has to catch up with
EMPTY_MB = "empty node, MB"
PUTS = Row("puts", "put", CLIENTS, 1)

type Measured = dict[str, float]  # result by name


def run(seconds: float, keys: int, engines: tuple[str, ...]) -> dict[str, Measured]:
    """Measures etcd and our engines. Returns the results of each system."""
    makers: list[Callable[[], Comparable]] = [*(partial(MetaStore, name) for name in engines), Etcd]
    results = {}
    for make in makers:
        with make() as system:
            found = results[system.name] = _measure_idle(system)
            found |= _measure_many_keys(system, make, seconds, keys)
        print(f"{system.name}: {found}", flush=True)
    results["gateway"] = _gateway()
    return results


def starts(system: str, rounds: int) -> None:
    """Measures new clusters of etcd or of one engine. Prints the milliseconds from the start of
    the processes until every node serves and has caught up."""
    found: Samples = defaultdict(list)
    for _ in range(rounds):
        with Etcd() if system == "etcd" else MetaStore(system) as cluster:
            found["three new nodes"].append(cluster.start_s * 1000)
            found[f"a follower that lacks {BEHIND:,} keys"].append(cluster.catch_up(BEHIND) * 1000)
        if system != "etcd":
            with Gateways(system) as gateways:
                found["three new nodes with gateways"].append(gateways.start_s * 1000)
    for name, samples in found.items():
        print(f"{system:8} {name:36} median {statistics.median(samples):6,.0f} ms", flush=True)


def _measure_idle(system: Comparable) -> Measured:
    found: Measured = {}
    time.sleep(IDLE_S / 2)  # the start is over
    before = system.cpu_seconds()
    time.sleep(IDLE_S)
    idle = (system.cpu_seconds() - before) / IDLE_S
    found["idle node, % of a core"] = idle * 100
    found[EMPTY_MB] = system.resident_bytes() / 1e6
    return found


def _measure_many_keys(
    system: Comparable, make_empty: Callable[[], Comparable], seconds: float, keys: int
) -> Measured:
    """The filled cluster and an empty one take turns, because the speed of a machine changes within
    minutes. The turns begin at once, so they include the snapshot that the filling has caused."""
    with make_empty() as empty:
        for cluster in (system, empty):
            cluster.measure(PUTS, seconds)  # creates the keys of the load
        system.fill(keys, b"bench/many/%09d".__mod__)
        ratios = [
            _puts(system, empty, seconds) / _puts(empty, system, seconds)
            for _ in range(MANY_KEYS_ROUNDS)
        ]
    return {
        f"puts with {keys:,} keys, % of an empty store": statistics.median(ratios) * 100,
        f"node with {keys:,} keys, MB": system.resident_bytes() / 1e6,
        f"restart with {keys:,} keys, ms": system.restart() * 1000,
    }


def _puts(system: Comparable, other: Comparable, seconds: float) -> float:
    """Returns the puts per second. The other cluster is paused, with all its background work."""
    for process in other.processes.values():
        process.send_signal(signal.SIGSTOP)
    try:
        time.sleep(RESUMING_S)
        return system.measure(PUTS, seconds) or 0.0
    finally:
        for process in other.processes.values():
            process.send_signal(signal.SIGCONT)


def _gateway() -> Measured:
    with Gateways() as gateways:
        gateways.measure(Row("", "put", CLIENTS, 1, is_grpc=True), 1.0)
        return {EMPTY_MB: _children_bytes(gateways.processes[0].pid) / 1e6}


def _children_bytes(pid: int) -> int:
    """Returns the resident memory of the child processes. A node runs its gateway as a child."""
    return sum(child.memory_info().rss for child in psutil.Process(pid).children())
