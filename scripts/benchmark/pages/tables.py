"""Writes docs/benchmarks/README.md and the table of the project's README from stored results."""

import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmark import comparison
from benchmark.comparison import Samples
from benchmark.failover import ELECTION_TIMEOUT_MS
from benchmark.programs import rows as programs

Results = Mapping[str, Any]

TITLES = {"memory": "memory", "rocksdb": "RocksDB", "etcd": "etcd"}
README_PEERS = ("MetaStore", "etcd, aetcd", "ZooKeeper, kazoo", "Redis, redis-py")
README_ROWS = (
    programs.CRASH,
    programs.SILENCE,
    programs.PUT,
    programs.PUT_BY_TASKS,
    programs.LOCK,
)
README_TABLE = re.compile(r"(?<=<!-- scripts/bench pages writes this table -->\n\n)(\|.*\n)+")

PAGE = """\
# Benchmarks

`scripts/bench pages` writes this page from `results.json`. Each section names the command that
measures it again. Servers and clients share one machine, so there is no delay of a network. Values
have 128 bytes unless a row says otherwise. All figures are medians.

## What a Python program gets

{programs_context}

![The rows of the table as bars](programs.svg)

{programs}

The best figure of the replicated systems is bold, and so is that of the single servers.
{skipped}
* The replicated systems have three nodes. MetaStore uses the memory engine, and `metastore.open`
  has one node. All servers and libraries have their default settings.
* **The floor** is a put through three Python processes with pyzmq, msgpack and a synced log, but
  without Raft and without a store. A single put of MetaStore cannot be faster.
* A get of MetaStore and of etcd is linearizable, so the leader asks a majority. With
  `level="lease"`, it relies on its clock instead. ZooKeeper replies from the copy of one server,
  which can be outdated.
* The tasks share one client. kazoo has no asyncio, so they await its `set_async` and `get_async`.
  redis-py and psycopg open one connection for each task.
* The delay of a watch counts from the beginning of the put. Redis uses keyspace notifications.
  Postgres uses a trigger with `NOTIFY`, and its locks are advisory locks.
* A waiting lock of redis-py polls ten times a second. That of python-etcd3 0.12 fails with the
  current version of its dependency tenacity. Postgres and `metastore.open` notice the end of a
  process. The other systems wait for the time to live of the lock.
* The programs connect to the leader. Before a failure of the leader, those of etcd and ZooKeeper
  move to a follower, which is their best case. They repeat a failed put at once, and a put to etcd
  also after 100 ms without a reply. The program for MetaStore makes one call.
* A silent leader is stopped with SIGSTOP. The default timeout for this is 1 s in MetaStore and in
  etcd, and 10 s in ZooKeeper.

## Failover

{failover_context}

The milliseconds from a signal to the leader until the next acknowledged write, with the default
election timeout of {timeout_ms:,} ms. The range of all failures is in brackets.

{failover}

Our client and a client of etcd (aetcd, at a member that survives) write at the same moment. Half
load is half of the puts per second that 64 tasks of a Python program get from this system.

## Speed under load generators

{speed_context}

Each system has three nodes. Every write is synced, except by PySyncObj. The figures are requests
per second. The systems take turns, and the ratios are medians of the rounds.

![Speed compared with etcd](ratios.svg)

{speed}

## Latency, catching up and size

{size_context}

{size}

The process of one gateway has {gateway_mb:.0f} MB.
"""


def write(results: Results, root: Path) -> None:
    """Writes both pages in the project at `root`."""
    size = results["size"]["systems"]
    page = PAGE.format(
        **{f"{part}_context": _context(part, results[part]) for part in results},
        programs=_programs(results["programs"]["rows"]),
        skipped="".join(f"{sentence}\n" for sentence in results["programs"]["skipped"]),
        timeout_ms=ELECTION_TIMEOUT_MS,
        failover=_failover(results["failover"]["systems"]),
        speed=_speed(results["speed"]["rows"]),
        size=_table(
            TITLES.values(),
            ([name, *(number(size[system][name]) for system in TITLES)] for name in size["etcd"]),
        ),
        gateway_mb=size["gateway"]["empty node, MB"],
    )
    (root / "docs" / "benchmarks" / "README.md").write_text(page)
    readme = root / "README.md"
    table = _readme_table(results["programs"]["rows"])
    readme.write_text(README_TABLE.sub(lambda _: table + "\n", readme.read_text()))


def number(value: float) -> str:
    """Returns a number with three significant digits at most."""
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else f"{value:.3g}"


def _context(part: str, measured: Results) -> str:
    machine = "; ".join(f"{name}: {text}" for name, text in measured["machine"].items())
    options = "".join(f" --{name} {value:.15g}" for name, value in measured["options"].items())
    return f"`scripts/bench {part}{options} --save`, on {measured['date']}.\n{machine}."


def _table(titles: Iterable[str], rows: Iterable[Sequence[str]]) -> str:
    head = ["", *titles]
    lines = [head, ["---", *["--:"] * (len(head) - 1)], *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def _programs(rows: Mapping[str, Samples]) -> str:
    peers = [p for p in programs.PEERS if p.name in rows[programs.PUT] and p.name != programs.FLOOR]
    lines = [
        ["replicates", *(peer.replicates for peer in peers)],
        ["syncs each write", *(peer.syncs for peer in peers)],
    ]
    for name, samples in rows.items():
        lines.append([name, *_cells(name, samples, peers)])
        if programs.FLOOR in samples:
            floor = number(statistics.median(samples[programs.FLOOR]))
            lines.append(["the floor of a put, per second", floor, *[""] * (len(peers) - 1)])
    return _table((peer.name for peer in peers), lines)


def _cells(name: str, samples: Samples, peers: Sequence[programs.Peer]) -> list[str]:
    """Returns the median of each peer. The best one among comparable peers is bold."""
    medians = {p: statistics.median(samples[p.name]) for p in peers if p.name in samples}
    best = min if name.endswith("ms") else max
    cells = dict.fromkeys(peers, "")
    for peer, median in medians.items():
        rivals = [value for other, value in medians.items() if other.replicates == peer.replicates]
        is_best = len(rivals) > 1 and median == best(rivals)
        cells[peer] = f"**{number(median)}**" if is_best else number(median)
    return list(cells.values())


def _readme_table(rows: Mapping[str, Samples]) -> str:
    peers = [p for p in programs.PEERS if p.name in README_PEERS and p.name in rows[programs.PUT]]
    lines = [[name, *_cells(name, rows[name], peers)] for name in README_ROWS]
    lines.append(["replicates and syncs each write", *(peer.replicates for peer in peers)])
    return _table((peer.name for peer in peers), lines)


def _failover(systems: Mapping[str, Samples]) -> str:
    def cell(samples: Sequence[float] | None) -> str:
        if samples is None:
            return ""
        return f"{statistics.median(samples):,.0f} ({min(samples):,.0f} to {max(samples):,.0f})"

    return _table(
        (f"{TITLES[name]}, {len(next(iter(systems[name].values())))} times" for name in TITLES),
        ([row, *(cell(systems[name].get(row)) for name in TITLES)] for row in systems["memory"]),
    )


def _speed(rows: Mapping[str, Samples]) -> str:
    systems = ("memory", "rocksdb", "gateway", "etcd", "pysyncobj")
    lines = []
    for name, samples in rows.items():
        own = comparison.column_of(samples)
        ratios = [comparison.ratio_or_none(samples, one, "etcd") for one in (own, "rocksdb")]
        cells = [f"{statistics.median(samples[s]):,.0f}" if s in samples else "" for s in systems]
        lines.append([name, *cells, *("" if r is None else f"{r:.2f}" for r in ratios)])
    titles = ("memory", "RocksDB", "gateway", "etcd", "PySyncObj")
    return _table((*titles, "memory or gateway : etcd", "RocksDB : etcd"), lines)
