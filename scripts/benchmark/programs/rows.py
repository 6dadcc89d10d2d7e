"""Measures what a Python program gets from MetaStore and from the systems that it replaces.

All servers run at the same time. In each row, the libraries take turns for several rounds.
"""

import random
import re
import signal
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from typing import Any, NamedTuple

from benchmark import failover
from benchmark.comparison import Samples
from benchmark.contenders import EncryptedMetaStore, Etcd, MetaStore
from benchmark.programs import celery_rows, libraries, systems
from benchmark.programs.libraries import TASKS, TTL_S, Library
from benchmark.programs.program import Program
from benchmark.servers import Servers

HANDOVERS = 5  # in one round
EVENTS = 30  # in one round
WAITING_S = 0.02  # until the second program waits for a lock or for an event
REDIS_POLL_S = 0.1  # of a waiting lock; the releases are spread over this interval
WARM_UP_S = 0.3
JAVA_WARM_UP_S = 5.0  # for the compiler of the JVM


class Peer(NamedTuple):
    """A client library with its servers."""

    name: str
    module: str
    servers: str  # the name of the system
    library: type[Library]
    for_tasks: type[Library] | None
    replicates: str
    syncs: str


FLOOR = "floor"
PEERS = (
    Peer("MetaStore", "metastore", "memory", libraries.Ours, libraries.OursAsync, "yes", "yes"),
    Peer(
        "MetaStore with a secret",
        "metastore",
        "encrypted",
        libraries.Ours,
        libraries.OursAsync,
        "yes",
        "yes",
    ),
    Peer("etcd, python-etcd3", "etcd3", "etcd", libraries.Etcd3, None, "yes", "yes"),
    Peer("etcd, aetcd", "aetcd", "etcd", libraries.Aetcd, libraries.Aetcd, "yes", "yes"),
    Peer(
        "ZooKeeper, kazoo",
        "kazoo",
        "ZooKeeper",
        libraries.Kazoo,
        libraries.KazooAsync,
        "yes",
        "yes",
    ),
    Peer(
        "`metastore.open`",
        "metastore",
        "folder",
        libraries.OursInFolder,
        libraries.OursInFolderAsync,
        "no",
        "yes",
    ),
    Peer(
        "Redis, redis-py", "redis", "Redis", libraries.RedisPy, libraries.RedisPyAsync, "no", "no"
    ),
    Peer(
        "Redis with `appendfsync always`, redis-py",
        "redis",
        "syncing Redis",
        libraries.RedisPy,
        libraries.RedisPyAsync,
        "no",
        "yes",
    ),
    Peer(
        "Postgres, psycopg",
        "psycopg",
        "Postgres",
        libraries.Psycopg,
        libraries.PsycopgAsync,
        "no",
        "yes, except locks",
    ),
    Peer(FLOOR, "zmq", FLOOR, libraries.FloorClient, None, "yes", "yes"),
)


class Programs(NamedTuple):
    """The programs of one peer, which are connected to the leader."""

    servers: Servers
    first: Program
    second: Program
    with_tasks: Program | None


def rate(methods: list[str], programs: Programs, seconds: float) -> float:
    return float(programs.first.call("rate", methods, 1, seconds).result)


def rate_of_tasks(method: str, programs: Programs, seconds: float) -> float:
    if programs.with_tasks is None:
        raise NotImplementedError
    return float(programs.with_tasks.call("rate", [method], TASKS, seconds).result)


def rate_of_hits(tasks: int, programs: Programs, seconds: float) -> float:
    program = programs.first if tasks == 1 else programs.with_tasks
    if program is None or not find_spec("limits"):
        raise NotImplementedError
    program.call("open_limit", programs.servers.addresses)
    return float(program.call("rate", ["hit"], tasks, seconds).result)


def rate_of_celery(has_results: bool, programs: Programs, seconds: float) -> float:
    return celery_rows.tasks_per_s(programs.servers, seconds, has_results=has_results)


def return_of_task_ms(programs: Programs, _: float) -> float:
    return celery_rows.return_after_kill_ms(programs.servers)


def handover_ms(programs: Programs, _: float) -> float:
    """Returns the time from the beginning of a release until the waiting program has the lock."""
    delays_s = []
    for _ in range(HANDOVERS):
        _contend(programs.first, programs.second)
        released_at = programs.first.call("release").started_at
        delays_s.append(programs.second.receive().ended_at - released_at)
        programs.second.call("release")
    return statistics.median(delays_s) * 1000


def handover_after_kill_ms(programs: Programs, _: float) -> float:
    _contend(programs.second, programs.first)
    killed_at = time.monotonic()
    programs.second.kill()
    acquired_at = programs.first.receive().ended_at
    programs.first.call("release")
    return (acquired_at - killed_at) * 1000


def _contend(holder: Program, waiter: Program) -> None:
    waiter.call("get")  # the waiter has started
    holder.call("acquire")
    waiter.send("acquire")
    time.sleep(WAITING_S + random.uniform(0, REDIS_POLL_S))


def watch_delay_ms(programs: Programs, _: float) -> float:
    """Returns the time from the beginning of a put until another program has the event."""
    programs.second.call("watch")
    delays_s = []
    for _ in range(EVENTS):
        programs.second.send("next_event")
        time.sleep(WAITING_S / 4)
        put_at = programs.first.call("put").started_at
        delays_s.append(programs.second.receive().ended_at - put_at)
    programs.second.kill()  # with its watch
    return statistics.median(delays_s) * 1000


def failover_ms(number: signal.Signals, programs: Programs, _: float) -> float:
    if len(programs.servers.addresses) == 1:
        raise NotImplementedError
    for idle in filter(None, (programs.second, programs.with_tasks)):
        idle.kill()  # or it would use the processors to reconnect
    writer = failover.Writer(programs.first, programs.servers.addresses)
    return failover.pauses_ms(programs.servers, number, [writer])[0]


PUT = "put, per second"
GET = "get, per second"
PUT_BY_TASKS = f"put by {TASKS} tasks, per second"
LOCK = "lock and release, per second"
HIT = "hit of a rate limit, per second"
CELERY_WITH_RESULTS = "Celery tasks with results, per second"
KILLED_WORKER = "kill -9 of a Celery worker until its task runs again, ms"
CRASH = "kill -9 of the leader until the next write, ms"
SILENCE = "silent leader until the next write, ms"
# The failures come last, because the programs are no longer connected to the leader after them.
ROWS: dict[str, Callable[[Programs, float], float]] = {
    PUT: partial(rate, ["put"]),
    GET: partial(rate, ["get"]),
    PUT_BY_TASKS: partial(rate_of_tasks, "put"),
    f"get by {TASKS} tasks, per second": partial(rate_of_tasks, "get"),
    LOCK: partial(rate, ["acquire", "release"]),
    HIT: partial(rate_of_hits, 1),
    f"hit of a rate limit by {TASKS} tasks, per second": partial(rate_of_hits, TASKS),
    "Celery tasks, per second": partial(rate_of_celery, False),
    CELERY_WITH_RESULTS: partial(rate_of_celery, True),
    "delay of a watch, ms": watch_delay_ms,
    "hand-over of a lock, ms": handover_ms,
    f"hand-over after kill -9 of the holder (TTL {TTL_S} s), ms": handover_after_kill_ms,
    KILLED_WORKER: return_of_task_ms,
    CRASH: partial(failover_ms, signal.SIGKILL),
    SILENCE: partial(failover_ms, signal.SIGSTOP),
}


def measure(rounds: int, seconds: float, only: str) -> dict[str, Any]:
    """Measures the rows whose name contains `only`, and prints each of them. Returns the samples
    of each peer by row, the versions, and a sentence for each peer that is not installed."""
    with ExitStack() as stack:
        running, skipped = _start(stack)
        rows = {name: _measure(name, running, rounds, seconds) for name in ROWS if only in name}
        return {"rows": rows, "versions": _versions(running), "skipped": skipped}


def _measure(name: str, running: dict[Peer, Programs], rounds: int, seconds: float) -> Samples:
    samples: Samples = {}
    peers = [
        peer
        for peer in running
        if peer.name != FLOOR or name == PUT
        if peer.library.CAN_WAIT_FOR_LOCK or not name.startswith("hand-over")
    ]
    for peer in peers * rounds:
        with suppress(NotImplementedError):
            sample = ROWS[name](running[peer], seconds)
            samples.setdefault(peer.name, []).append(sample)
    print(name)
    for peer_name, values in samples.items():
        print(f"    {peer_name:42} {statistics.median(values):10,.1f}", flush=True)
    return samples


def _versions(running: dict[Peer, Programs]) -> list[str]:
    versions = []
    for peer, programs in running.items():
        if found := re.search(r"\d[\d.]+", programs.servers.version_text()):
            versions.append(f"{peer.servers} {found[0]}")
        if peer.module not in ("metastore", "zmq"):
            versions.append(f"{peer.name.partition(', ')[2]} {version(peer.module)}")
    return list(dict.fromkeys(versions))


def _start(stack: ExitStack) -> tuple[dict[Peer, Programs], list[str]]:
    others = [systems.ZooKeeper, systems.Folder, systems.Redis, systems.SyncingRedis]
    others += [systems.Postgres, systems.Floor, EncryptedMetaStore]
    by_name = {one.name: one for one in (MetaStore("memory"), Etcd(), *(new() for new in others))}
    running, skipped = {}, []
    for peer in PEERS:
        servers = by_name[peer.servers]
        if missing := servers.missing or (not find_spec(peer.module) and "extra [bench]"):
            skipped.append(f"{peer.name} is not installed ({missing}), and was skipped.")
            print(f"note: {skipped[-1]}", flush=True)
            continue
        if not servers.addresses:
            servers.has_own_sessions = True
            stack.enter_context(servers)
        leader = servers.leader()
        addresses = servers.addresses[leader:] + servers.addresses[:leader]
        first, second, with_tasks = (
            library and stack.enter_context(Program(library, addresses))
            for library in (peer.library, peer.library, peer.for_tasks)
        )
        running[peer] = Programs(servers, first, second, with_tasks)
        _warm_up(running[peer], JAVA_WARM_UP_S if peer.servers == "ZooKeeper" else WARM_UP_S)
    return running, skipped


def _warm_up(programs: Programs, seconds: float) -> None:
    rate(["put"], programs, seconds)
    with suppress(NotImplementedError):
        rate_of_tasks("put", programs, seconds)
        rate_of_tasks("get", programs, seconds)
