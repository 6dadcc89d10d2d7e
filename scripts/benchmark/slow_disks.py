"""Measures how long puts take while some disks are slow.

Each fault has two rows. The slowest put alone would not distinguish a cluster that pauses once from
a cluster that stays slow. Each sample has a new cluster, because nodes remember slow disks. The
load is too light to cause a snapshot, which would stop a RocksDB node for about 30 syncs.
"""

import random
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple

from benchmark.contenders import Etcd, MetaStore
from benchmark.failover import REST_S, Writer
from benchmark.programs.libraries import Aetcd, OursAsync
from benchmark.programs.program import Program

from integration.support.hardware.slow_syncs import slow_syncs

EARLY_S, LATE_S = 15.0, 10.0  # the two periods in which puts begin
PACE_S = 0.05  # between an acknowledgement and the next put
GIVE_UP_MS = 60_000  # also the figure of a put that was not acknowledged


class Fault(NamedTuple):
    name: str
    sync_s: float
    kills_leader: bool  # if so, the followers are slow instead of the leader


FAULTS = (
    Fault("the leader's syncs take 3 s", 3.0, kills_leader=False),
    Fault("the leader dies, and both followers' syncs take 1.2 s", 1.2, kills_leader=True),
)


def measure(systems: Sequence[str], rounds: int) -> None:
    """Prints the milliseconds of each round."""
    for fault in FAULTS * rounds:
        for system in systems:
            for figure, took_ms in _sample(system, fault).items():
                row = f"{fault.name}: {figure}"
                print(f"{system:8} {row:80} {_shown(took_ms):>11} ms", flush=True)


def _shown(took_ms: float) -> str:
    return f"{took_ms:,.0f}" if took_ms < GIVE_UP_MS else f"over {GIVE_UP_MS:,}"


def _sample(system: str, fault: Fault) -> dict[str, float]:
    is_etcd = system == "etcd"
    with ExitStack() as stack:
        cluster = stack.enter_context(Etcd() if is_etcd else MetaStore(system))
        program = stack.enter_context(Program(Aetcd if is_etcd else OursAsync, cluster.addresses))
        leader = cluster.leader()
        Writer(program, cluster.addresses).avoid(leader)
        time.sleep(random.uniform(*REST_S))
        if cluster.leader() != leader:
            raise RuntimeError(f"{system} changed its leader without a fault; use a quiet machine")
        followers = cluster.processes.keys() - {leader}
        for place in followers if fault.kills_leader else [leader]:
            stack.enter_context(slow_syncs(cluster.processes[place].pid, fault.sync_s))
        if fault.kills_leader:
            cluster.kill(leader)
        # etcd lets a put to a former leader wait for 7 s, and overlapping attempts avoid that.
        # If the majority is slow, they queue up instead, and double the duration of each put.
        overlaps = is_etcd and not fault.kills_leader
        early = _puts_ms(program, EARLY_S, overlaps=overlaps)
        late = _puts_ms(program, LATE_S, overlaps=overlaps)
    return {"slowest put": max(early + late), "typical put later": statistics.median_high(late)}


def _puts_ms(program: Program, seconds: float, *, overlaps: bool) -> list[float]:
    """Puts one value after the other, and returns the duration of each put."""
    durations = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        reply = program.call("put_within", GIVE_UP_MS / 1000, overlaps)
        durations.append((reply.ended_at - reply.started_at) * 1000 if reply.result else GIVE_UP_MS)
        time.sleep(PACE_S)
    return durations
