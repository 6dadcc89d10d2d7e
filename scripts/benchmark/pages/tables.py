"""Writes docs/benchmarks/README.md and the table of the project's README from stored results."""

import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmark import comparison, crowds, slow_disks
from benchmark.comparison import Samples
from benchmark.failover import ELECTION_TIMEOUT_MS
from benchmark.programs import rows as programs
from benchmark.programs.libraries import ATTEMPT_S
from benchmark.rivals import rows as rivals
from benchmark.rivals.libraries import SLOTS

Results = Mapping[str, Any]

TIE_SHARE = 0.1  # short rounds cannot rank figures that differ by less
TITLES = {"memory": "memory", "rocksdb": "RocksDB", "etcd": "etcd"}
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
Versions: {versions}.

![The rows of the table as bars](programs.svg)

{programs}

The best figure of the replicated systems is bold, and so is that of the single servers, but only if
its worst round beats the best one of the others, and its median leads by more than a tenth.
{skipped}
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
{rivals}{calls}{queues}{groups}{properties}{crowds}{age}
## Failover

{failover_context}

The milliseconds from a signal to the leader until the next acknowledged write, with the default
election timeout of {timeout_ms:,} ms. The range of all failures is in brackets.

{failover}

Our client uses nodes without gateways. The client of etcd is aetcd, at a member that survives. Half
load is half of the puts per second that 64 tasks of a Python program get from this system.

## Slow disks

{disks_context}

The milliseconds that a put takes, with its retries, while strace delays each `fsync` and
`fdatasync` of some nodes. The range of all rounds is in brackets.

{disks}

* One program puts one value after the other for 25 s, and the fault lasts until its last put ends.
  The slowest put is the longest pause. The typical put is the median of the last 10 s, and shows
  whether the cluster stays slow. The program gives up a put after 60 s, for example if no leader
  is elected.
* Each round has three new nodes with default timeouts. The load is too light to cause a snapshot,
  which would stop a RocksDB node for about 30 syncs.
* The client of etcd is aetcd, at a follower. If the leader is slow, it begins another attempt after
  each 100 ms without a reply. If the followers are slow, that would make etcd slower, so it repeats
  a put only after an error. The program with our asyncio client always waits for an error.

## Starting and catching up

{starts_context}

The milliseconds from the start of the processes until every node serves and has caught up.

{starts}

## Speed under load generators

{speed_context}

Each system has three nodes. Every write is synced, except by PySyncObj. The figures are requests
per second. The systems take turns, and the ratios are medians of the rounds.

![Speed compared with etcd](ratios.svg)

{speed}

## Size

{size_context}

{size}

The process of one gateway has {gateway_mb:.0f} MB.

## The machine

{machines}
"""

RIVALS = """
## Task queues

{context}
Versions: {versions}.

One program sends tasks, and one worker process runs up to {slots} of them at once. The tasks
are empty unless a row says otherwise, and every system syncs each write.

{table}
{skipped}
* Only MetaStore and procrastinate can keep an order per key, and only the three nodes replicate.
* dramatiq prefetches two tasks for each thread, so a task can wait behind a slow one while another
  worker is idle. An idle worker polls Redis, as huey's threads poll SQLite.
* MetaStore [takes messages ahead](../python/queues.md#short-calls) only while its calls are short.
* huey removes a task before it runs it, so a crash loses that task.
* The outbox commits each message in a transaction of its own on Postgres, with SQLAlchemy's ORM.
  Its worker also runs the relay, and its backlog begins in the table.
* procrastinate and pgqueuer use Postgres, and run coroutines. pgqueuer has asyncpg and uvloop.
  dramatiq and huey use threads, and Redis has `appendfsync always`.
"""

CALLS = """
## Everyday calls

{context}

The milliseconds of CPU time in the program, the processes that it starts and its folder's node
together. Rows that mostly wait show the elapsed time instead. Modules are compiled. The tests use
the default cluster of the pytest plugin in both columns.

{table}
"""

QUEUES = """
## Queues

{context}

The empty messages per second that one program processes with `metastore.open`.
Rows with idle consumers show one message at a time instead: the CPU time that it adds to the node
and all consumer processes, and the median delay from `put` to the start of its function.

{table}
"""

GROUPS = """
## Groups and unique names

{context}

The CPU time in the client and the folder's node together. A message is sent in a batch, and
consumed by an empty function. A claim includes a `put` and a `done`, so that the queue keeps its
size. The ratios are medians of the rounds.

{table}
"""

PROPERTIES = """
## Options of a message

{context}

Each row runs at the size in its name, and at a tenth of that size. If the ratio of the two is 1,
ten times the size costs ten times as much. CPU time is that of the client and the folder's node
together. The range of all rounds is in brackets.

{table}

* Messages are empty. They are sent in batches, and consumed by an empty function with
  `concurrency=16`. The outbox uses SQLite, the ORM and the threaded client.
* Rows with groups have 20 of them, and the `group_limit` is 3.
* Tracing uses the SDK of OpenTelemetry with spans and metrics, but exports nothing.
* Rows with expired messages and with retries omit the sending. The retries become due at once
  through `retry_all_now`, and another tenant's message is sent behind them.
* The long calls all run at once in one consumer, until `cancel(running=True)` stops each of them.
* The node's CPU time has a resolution of 10 ms, so the idle figures are rough.
"""

CROWDS = """
## Crowds

{context}

The CPU time of one call, in the client and the folder's node together, when many asyncio tasks of
one process use the same name at once. Each task enters `async with` once, with an empty block. The
rate limit allows {permits_per_s:,} permits per second. The ratios are medians of the rounds.

{table}
"""

AGE = """
## Age

{context}

The restart time and the memory of a folder's node after Celery has used it, with default settings.

{table}
{skipped}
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
"""


def write(results: Results, root: Path) -> None:
    """Writes both pages in the project at `root`."""
    size = results["size"]["systems"]
    page = PAGE.format(
        **{f"{part}_context": _context(part, results[part]) for part in results},
        programs=_programs(results["programs"]["rows"]),
        versions=", ".join(results["programs"]["versions"]),
        skipped="".join(f"{sentence}\n" for sentence in results["programs"]["skipped"]),
        rivals=_rivals(results["rivals"]),
        machines=_machines(results),
        calls=_calls(results["calls"]) if "calls" in results else "",
        queues=_queues(results["queues"]) if "queues" in results else "",
        groups=_groups(results["groups"]) if "groups" in results else "",
        properties=_properties(results["properties"]) if "properties" in results else "",
        crowds=_crowds(results["crowds"]) if "crowds" in results else "",
        age=_age(results["age"]) if "age" in results else "",
        timeout_ms=ELECTION_TIMEOUT_MS,
        failover=_with_ranges(results["failover"]["systems"]),
        disks=_disks(results["disks"]["systems"]),
        starts=_with_ranges(results["starts"]["systems"]),
        speed=_speed(results["speed"]["rows"]),
        size=_table(
            TITLES.values(),
            ([name, *(number(size[system][name]) for system in TITLES)] for name in size["etcd"]),
        ),
        gateway_mb=size["gateway"]["empty node, MB"],
    )
    (root / "docs" / "benchmarks" / "README.md").write_text(page)
    readme = root / "README.md"
    table = _readme_table(results["programs"]["rows"], results["rivals"]["rows"][rivals.BACKLOG])
    readme.write_text(README_TABLE.sub(lambda _: table + "\n", readme.read_text()))


def number(value: float) -> str:
    """Returns a number with three significant digits at most."""
    return f"{float(f'{value:.3g}'):,.0f}" if value >= 100 else f"{value:.3g}"


def property_cells(samples: Samples) -> list[str]:
    """Returns the small and the large figure of a row of `properties`, and their ratio."""
    sizes = samples["small"], samples["large"]
    figures = [(statistics.median(one), min(one), max(one)) for one in sizes]
    cells = ["{} ({} to {})".format(*map(number, one)) for one in figures]
    small, large = map(statistics.median, sizes)
    return [*cells, f"{large / small:.2f}" if small else ""]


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


def _with_ranges(systems: Mapping[str, Samples]) -> str:
    """Returns a table of the medians, with the range of the samples in brackets."""

    def cell(samples: Sequence[float] | None) -> str:
        if samples is None:
            return ""
        return f"{statistics.median(samples):,.0f} ({min(samples):,.0f} to {max(samples):,.0f})"

    lines = [[row, *(cell(systems[name].get(row)) for name in TITLES)] for row in systems["memory"]]
    counts = [str(min(map(len, systems[name].values()))) for name in TITLES]
    return _table(TITLES.values(), [*lines, ["samples in each row", *counts]])


def _disks(systems: Mapping[str, Samples]) -> str:
    def cell(samples: Sequence[float]) -> str:
        # The mean of two middle rounds could turn a put that never ended into a duration.
        figures = statistics.median_high(samples), min(samples), max(samples)
        return "{} ({} to {})".format(*map(slow_disks.shown, figures))

    lines = [[row, *(cell(systems[name][row]) for name in TITLES)] for row in systems["memory"]]
    return _table(TITLES.values(), lines)


def _medians(systems: Mapping[str, Samples], titles: Mapping[str, str]) -> str:
    lines = (
        [row, *(number(statistics.median(rows[row])) for rows in systems.values())]
        for row in next(iter(systems.values()))
    )
    return _table([titles[name] for name in systems], lines)


def _rivals(measured: Results) -> str:
    rows = measured["rows"]
    lines = (
        [
            peer,
            *(number(statistics.median(one[peer])) if peer in one else "" for one in rows.values()),
        ]
        for peer in rows[rivals.SEND]
    )
    return RIVALS.format(
        context=_context("rivals", measured),
        versions=", ".join(measured["versions"]),
        slots=SLOTS,
        table=_table(rows, lines),
        skipped="".join(f"\n{sentence}\n" for sentence in measured["skipped"]),
    )


def _calls(measured: Results) -> str:
    rows = measured["rows"]
    engines = next(iter(rows.values()))
    table = _medians({one: {row: rows[row][one] for row in rows} for one in engines}, TITLES)
    return CALLS.format(context=_context("calls", measured), table=table)


def _queues(measured: Results) -> str:
    table = _medians(measured["systems"], TITLES)
    return QUEUES.format(context=_context("queues", measured), table=table)


def _groups(measured: Results) -> str:
    table = _medians(measured["systems"], TITLES)
    return GROUPS.format(context=_context("groups", measured), table=table)


def _properties(measured: Results) -> str:
    systems = measured["systems"]
    titles = (
        title for one in systems for title in (f"{TITLES[one]}, a tenth", TITLES[one], "ratio")
    )
    lines = (
        [row, *(cell for rows in systems.values() for cell in property_cells(rows[row]))]
        for row in next(iter(systems.values()))
    )
    return PROPERTIES.format(context=_context("properties", measured), table=_table(titles, lines))


def _crowds(measured: Results) -> str:
    return CROWDS.format(
        context=_context("crowds", measured),
        permits_per_s=crowds.PERMITS_PER_S,
        table=_medians(measured["systems"], TITLES),
    )


def _age(measured: Results) -> str:
    systems = measured["systems"]
    titles = TITLES | {"redis": "Redis with `appendfsync always`"}
    return AGE.format(
        context=_context("age", measured),
        table=_medians(systems, titles),
        skipped="".join(f"\n{sentence}\n" for sentence in measured["skipped"]),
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
