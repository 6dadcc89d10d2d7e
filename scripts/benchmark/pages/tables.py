"""Writes docs/benchmarks/README.md and the table of the project's README from stored results."""

import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmark import comparison, incidents
from benchmark.comparison import Samples
from benchmark.programs import rows as programs
from benchmark.programs.libraries import ATTEMPT_S
from benchmark.rivals import rows as rivals
from benchmark.rivals.libraries import SLOTS

type Results = Mapping[str, Any]

TIE_SHARE = 0.1  # short rounds cannot rank figures that differ by less
TITLES = {
    "memory": "memory",
    "rocksdb": "RocksDB",
    "etcd": "etcd",
    "redis": "Redis with `appendfsync always`",
}
ROWS_OF_PROGRAMS = ("puts, 1 client", "gets, 1 client")  # of `speed`; their rates would stand twice
README_TITLES = {  # by the name of the servers
    "folder": "MetaStore folder",
    "syncing Redis": "Redis, syncing",
    "Redis": "Redis",
    "memory": "MetaStore cluster",
    "etcd": "etcd",
    "ZooKeeper": "ZooKeeper",
}
README_ROWS = (programs.PUT, programs.PUT_BY_TASKS, programs.LOCK, programs.CRASH)
README_BACKLOG = "tasks from a queue (Redis: dramatiq), per second"
README_QUEUES = {
    "folder": "MetaStore, folder",
    "syncing Redis": "dramatiq on Redis",
    "memory": "MetaStore, three nodes",
}
README_TABLE = re.compile(r"(?<=<!-- scripts/bench pages writes this table -->\n\n)(\|.*\n)+")

PAGE = """\
# Benchmarks

`scripts/bench pages` writes this page from `results.json`. Each section names the command that
measures it again. Servers and clients share one machine, so there is no delay of a network. Values
have 128 bytes unless a row says otherwise. All figures are medians. All systems run without
encryption and authentication, except in the column "MetaStore with a secret". That column is what a
real cluster gets, because nodes on a network need a secret; its programs use a token.

[The machine](#the-machine) is virtual, and its speed can change by a factor of two within
minutes. Compare the systems within a row, and not the figures of different rows or sections.

## What a Python program gets

{programs_context}
Versions: {programs_versions}.

![The rows of the table as bars](programs.svg)

{programs}

The best figure of the replicated systems is bold, and so is that of the single servers, but only if
its worst round beats the best one of the others, and its median leads by more than a tenth.
{programs_skipped}
* The replicated systems have three nodes. MetaStore uses the memory engine, and `metastore.open`
  has one node. All servers have their default settings, except the Redis that syncs. Each system is
  warmed up, the JVM longest.
* **The floor** is a put through three Python processes with pyzmq, msgpack and a synced log, but
  without Raft and without a store. It is the limit for a single put of MetaStore.
* A get of MetaStore and of etcd is linearizable, so a majority must confirm the leader. Our client
  collects these confirmations while the leader reads. ZooKeeper replies from the copy of one
  server, which can be outdated.
* The tasks share one client. kazoo has no asyncio, so they await its `set_async` and `get_async`.
  redis-py and psycopg open one connection for each task. Both run with their optional
  extensions in C.
* The hits of a rate limit use the fixed window of `limits`, with 1,000 visitors in turn.
* Celery has one prefork worker with two processes and `task_acks_late`, which empties a backlog of
  empty tasks. After a kill, a cluster waits for the lease of 10 s. Redis has no figure there: it
  waits for its visibility timeout of an hour, and the benchmark gives up after 20 s.
* The delay of a watch counts from the beginning of the put. Redis uses keyspace notifications.
  Postgres uses a trigger with `NOTIFY`, and its locks are advisory locks.
* A waiting lock of redis-py polls ten times a second. That of python-etcd3 0.12 fails with the
  current version of its dependency tenacity. Postgres and `metastore.open` notice the end of a
  process. The other systems wait for the time to live of the lock.
* The programs connect to the leader. Before a failure of the leader, those of etcd and ZooKeeper
  move to a follower, which is their best case. They repeat a failed put at once, and a put to etcd
  also after 100 ms without a reply. kazoo reconnects without its default backoff. The program for
  MetaStore makes one call. The figures of etcd can therefore be up to 100 ms too high, and a
  smaller lead is not bold.
* A silent leader is stopped with SIGSTOP. The default timeout for this is 1 s in MetaStore and in
  etcd, and 10 s in ZooKeeper.

## Task queues

{rivals_context}
Versions: {rivals_versions}.

One program sends tasks, and one worker process runs up to {slots} of them at once. The tasks
are empty unless a row says otherwise, and every system syncs each write.

{rivals}
{rivals_skipped}
* Only MetaStore and procrastinate can keep an order per key, and only the three nodes replicate.
* dramatiq prefetches two tasks for each thread, so a task can wait behind a slow one while another
  worker is idle. An idle worker polls Redis, as huey's threads poll SQLite.
* MetaStore [takes messages ahead](../python/queues.md#short-calls) only while its calls are short.
* huey removes a task before it runs it, so a crash loses that task.
* The outbox commits each message in a transaction of its own on Postgres, with SQLAlchemy's ORM.
  Its worker also runs the relay, and its backlog begins in the table.
* procrastinate and pgqueuer use Postgres, and run coroutines. pgqueuer has asyncpg and uvloop.
  dramatiq and huey use threads, and Redis has `appendfsync always`.

## Everyday calls

{calls_context}

The milliseconds of CPU time in the program, the processes that it starts and its folder's node
together. Rows that mostly wait show the elapsed time instead. Modules are compiled. The tests use
the default cluster of the pytest plugin in both columns.

{calls}

## Memory and restart time

{age_context}

A folder's node after Celery has used it, with default settings.

{age}
{age_skipped}
* A restart lasts from the start of the process until the first answered read. For MetaStore, that
  is `metastore.open` and a `get`, including the start of Python, with compiled bytecode. The files
  are in the page cache.
* The kill comes right after the last write, and each round restarts from a copy of the files that
  it has left. The orderly stop follows that restart. After a kill, the time depends on how long ago
  the last snapshot was taken, so it varies more between runs than between rounds.
* A million results are too large for a snapshot at a stop, so with the memory engine, a stop right
  after the burst is no better than the kill. For the fresh snapshot, the benchmark waits for the
  one that the node begins after its replay, or else requests a backup. Redis gets `BGREWRITEAOF`.
* Memory is the resident size of the server process.
* The stores are filled in batches with copies of a message and a result that Celery has written.
  The results expire after a day, and share 2,000 leases, as a day's results do. The tasks of the
  empty store have no results. Celery itself sends more and smaller requests.
* Redis syncs each write, because with its default settings it loses data when it is killed.
* The last row comes from one run of a real worker, with results, on a new store. It is
  `write_bytes` of the server process, which counts at least a whole page for each sync.

{size_context}

One of three nodes, beside a member of etcd. The process of a gateway adds {gateway_mb:.0f} MB.

{size}

## Speed under load generators

{speed_context}

The requests per second that three nodes serve if no client library slows them down. With "x 16",
each client keeps 16 requests in flight. The systems take turns, and the ratios are medians of the
rounds.

![Speed compared with etcd](ratios.svg)

{speed}

For the rates of one client, see [what a Python program gets](#what-a-python-program-gets). One
client of PySyncObj makes {pysyncobj} puts per second, which are not synced.

## The machine

{machines}

`scripts/bench --help` lists further benchmarks, which are for developers.
"""


def write(results: Results, root: Path) -> None:
    """Writes both pages in the project at `root`."""
    size, speed = results["size"]["systems"], results["speed"]["rows"]
    fields = {}
    for part, measured in results.items():
        fields[f"{part}_context"] = _context(part, measured)
        fields[f"{part}_versions"] = ", ".join(measured.get("versions", ()))
        fields[f"{part}_skipped"] = "".join(f"\n{one}\n" for one in measured.get("skipped", ()))
    page = PAGE.format(
        **fields,
        programs=_programs(results["programs"]["rows"]),
        rivals=_rivals(results["rivals"]["rows"]),
        slots=SLOTS,
        calls=_calls(results["calls"]["rows"]),
        age=_medians(results["age"]["systems"]),
        size=_size(size),
        gateway_mb=size["gateway"][incidents.EMPTY_MB],
        speed=_speed(speed),
        pysyncobj=number(statistics.median(speed[ROWS_OF_PROGRAMS[0]]["pysyncobj"])),
        machines=_machines(results),
    )
    (root / "docs" / "benchmarks" / "README.md").write_text(page)
    readme = root / "README.md"
    table = _readme_table(results["programs"]["rows"], results["rivals"]["rows"][rivals.BACKLOG])
    readme.write_text(README_TABLE.sub(lambda _: table + "\n", readme.read_text()))


def number(value: float) -> str:
    """Returns a number with three significant digits at most."""
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else f"{value:.3g}"


def _context(part: str, measured: Results) -> str:
    options = "".join(f" --{name} {value:.15g}" for name, value in measured["options"].items())
    return f"`scripts/bench {part}{options} --save`, with MetaStore {measured['version']}."


def _machines(results: Results) -> str:
    """Returns a sentence with what all runs have in common, and a table of the rest."""
    runs = {part: {"date": one["date"], **one["machine"]} for part, one in results.items()}
    first, *others = runs.values()
    shared = [name for name in first if all(run[name] == first[name] for run in others)]
    varying = [name for name in first if name not in shared]
    lines = ([f"`{part}`", *(run[name] for name in varying)] for part, run in runs.items())
    sentence = "; ".join(f"{name}: {first[name]}" for name in shared)
    return f"All runs had {sentence}.\n\n{_table(varying, lines)}"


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
        lines.append([name, *_cells(name, samples, [[peer] for peer in peers])])
        if programs.FLOOR in samples:
            floor = number(statistics.median(samples[programs.FLOOR]))
            lines.append(["the floor of a put, per second", floor, *[""] * (len(peers) - 1)])
    return _table((peer.name for peer in peers), lines)


def _cells(name: str, samples: Samples, columns: Sequence[Sequence[programs.Peer]]) -> list[str]:
    """Returns the best median of the peers in each column. A clear winner among the replicated
    systems is bold, and so is one among the others."""
    is_delay = name.endswith("ms")
    step = ATTEMPT_S * 1000 if name in (programs.CRASH, programs.SILENCE) else 0
    best = min if is_delay else max
    groups: dict[str, dict[int, Sequence[float]]] = {"yes": {}, "no": {}}
    for place, peers in enumerate(columns):
        if found := [samples[peer.name] for peer in peers if peer.name in samples]:
            groups[peers[0].replicates][place] = best(found, key=statistics.median)
    cells = [""] * len(columns)
    for group in groups.values():
        for place, own in group.items():
            rivals = [
                one
                for at, one in group.items()
                if at != place and not _are_both_ours(columns[at][0], columns[place][0])
            ]
            wins = [_exceeds(one, own, step) if is_delay else _exceeds(own, one) for one in rivals]
            text = number(statistics.median(own))
            cells[place] = f"**{text}**" if wins and all(wins) else text
    return cells


def _are_both_ours(first: programs.Peer, second: programs.Peer) -> bool:
    """The clusters with and without a secret are not rivals."""
    return first.module == second.module == "metastore"


def _exceeds(first: Sequence[float], second: Sequence[float], step: float = 0) -> bool:
    """Returns whether the rounds of `first` are larger by more than the noise. `step` is the
    resolution of the measurement."""
    leads = statistics.median(first) > (1 + TIE_SHARE) * statistics.median(second)
    return leads and min(first) > max(second) + step


def _readme_table(rows: Mapping[str, Samples], backlog: Samples) -> str:
    """Returns a table with one column for each system, whichever library is better."""
    peers = [peer for peer in programs.PEERS if peer.name in rows[programs.PUT]]
    columns = [found for s in README_TITLES if (found := [p for p in peers if p.servers == s])]
    lines = [[name, *_cells(name, rows[name], columns)] for name in README_ROWS]
    queues = {
        peer.name: backlog[README_QUEUES[peer.servers]]
        for peer in peers
        if README_QUEUES.get(peer.servers) in backlog
    }
    lines.insert(-1, [README_BACKLOG, *_cells(README_BACKLOG, queues, columns)])
    lines.append(["replicates", *(column[0].replicates for column in columns)])
    lines.append(["syncs each write", *(column[0].syncs for column in columns)])
    return _table((README_TITLES[column[0].servers] for column in columns), lines)


def _medians(systems: Mapping[str, Samples]) -> str:
    lines = (
        [row, *(number(statistics.median(rows[row])) for rows in systems.values())]
        for row in next(iter(systems.values()))
    )
    return _table([TITLES[name] for name in systems], lines)


def _rivals(rows: Mapping[str, Samples]) -> str:
    lines = (
        [
            peer,
            *(number(statistics.median(one[peer])) if peer in one else "" for one in rows.values()),
        ]
        for peer in rows[rivals.SEND]
    )
    return _table(rows, lines)


def _calls(rows: Mapping[str, Samples]) -> str:
    engines = next(iter(rows.values()))
    return _medians({one: {row: rows[row][one] for row in rows} for one in engines})


def _size(systems: Mapping[str, incidents.Measured]) -> str:
    """Omits the empty node and the restart, which the table of `age` has."""
    names = [n for n in systems["etcd"] if n != incidents.EMPTY_MB and not n.startswith("restart")]
    shown = ("memory", "rocksdb", "etcd")
    lines = ([name, *(number(systems[one][name]) for one in shown)] for name in names)
    return _table((TITLES[one] for one in shown), lines)


def _speed(rows: Mapping[str, Samples]) -> str:
    systems = ("memory", "rocksdb", "gateway", "etcd")
    lines = []
    for name, samples in rows.items():
        own = comparison.column_of(samples)
        ratios = [comparison.ratio_or_none(samples, one, "etcd") for one in (own, "rocksdb")]
        rates = {} if name in ROWS_OF_PROGRAMS else samples
        cells = [number(statistics.median(rates[s])) if s in rates else "" for s in systems]
        lines.append([name, *cells, *("" if r is None else f"{r:.2f}" for r in ratios)])
    titles = ("memory", "RocksDB", "gateway", "etcd")
    return _table((*titles, "memory or gateway : etcd", "RocksDB : etcd"), lines)
