"""Measures the time from a failure of the leader to the next acknowledged write.

All timeouts have their defaults. One cluster serves for all failures: the former leader comes back
and catches up before the next one. Our client is measured on nodes without gateways. The client of
etcd is connected to a member that survives.
"""

import random
import signal
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple

import psutil
from benchmark.contenders import Etcd, Gateways, MetaStore
from benchmark.programs.libraries import TASKS, Aetcd, Ours, OursAsync
from benchmark.programs.program import Program
from benchmark.servers import Servers

ELECTION_TIMEOUT_MS = 1_000  # the default of MetaStore and of etcd
# A restarted node votes only after an election timeout. The random part spreads the failures over
# the interval between two heartbeats.
REST_S = (1.2, 1.3)
PEAK_S = 1.0
OUR_CLIENT, ETCD_API = "our client", "etcd API"


class Failure(NamedTuple):
    name: str
    signal: signal.Signals
    has_load: bool = False  # half of the puts per second that 64 tasks of one program reach


FAILURES = (
    Failure("kill -9, idle", signal.SIGKILL),
    Failure("kill -9, half load", signal.SIGKILL, has_load=True),
    Failure("SIGSTOP, idle", signal.SIGSTOP),
)


class Writer(NamedTuple):
    """A program, and the addresses at which it reaches the members."""

    program: Program
    addresses: Sequence[str]

    def avoid(self, leader: int) -> None:
        """Connects to a follower, unless the library chooses its server."""
        self.program.call("move", [*self.addresses[leader + 1 :], *self.addresses[:leader]])
        self.program.call("put_until_acknowledged")


def measure(system: str, kills: int, only: str) -> None:
    """Measures the rows whose name contains `only`, and prints the milliseconds of each kill."""
    for client in (ETCD_API,) if system == "etcd" else (OUR_CLIENT, ETCD_API):
        if failures := [one for one in FAILURES if only in f"{one.name}, {client}"]:
            _measure_client(system, client, failures, kills)


def _measure_client(system: str, client: str, failures: Sequence[Failure], kills: int) -> None:
    with ExitStack() as stack:
        nodes = MetaStore if client == OUR_CLIENT else Gateways
        cluster = stack.enter_context(Etcd() if system == "etcd" else nodes(system))

        def program(library: type, addresses: Sequence[str]) -> Writer:
            return Writer(stack.enter_context(Program(library, addresses)), addresses)

        is_ours = client == OUR_CLIENT
        writer = program(Ours, cluster.addresses) if is_ours else program(Aetcd, cluster.urls)
        load = program(Aetcd if system == "etcd" else OursAsync, cluster.addresses)
        for failure in failures:
            paced = (load, _half_of_peak(system, load)) if failure.has_load else None
            samples = [pauses_ms(cluster, failure.signal, [writer], paced)[0] for _ in range(kills)]
            print(_line(system, failure, client, samples), flush=True)


def pauses_ms(
    cluster: Servers,
    number: signal.Signals,
    writers: Sequence[Writer],
    paced: tuple[Writer, float] | None = None,
) -> list[float]:
    """Sends the signal to the leader, and brings it back afterwards. Returns the time from the
    signal to the next acknowledged write of each writer.

    `paced` is a further writer with its puts per second."""
    leader = cluster.leader()
    for writer in writers:
        writer.avoid(leader)
    if paced:
        paced[0].avoid(leader)
        paced[0].program.call("start_load", paced[1])
    time.sleep(random.uniform(*REST_S))
    has_moved = cluster.leader() != leader
    if not has_moved:
        pauses = _fail(cluster, leader, number, [writer.program for writer in writers])
    if paced:
        paced[0].program.call("stop_load")
    if has_moved:
        print(f"note: {cluster.name} changed its leader without a failure", flush=True)
        return pauses_ms(cluster, number, writers, paced)
    if number == signal.SIGSTOP:
        cluster.processes[leader].send_signal(signal.SIGCONT)
    else:
        cluster.kill(leader)
        cluster.launch(leader)
    cluster.leader()
    return pauses


def _fail(
    cluster: Servers, leader: int, number: signal.Signals, programs: Sequence[Program]
) -> list[float]:
    process = psutil.Process(cluster.processes[leader].pid)
    failed_at = time.monotonic()
    process.send_signal(number)
    # SIGSTOP reaches the threads one after the other. Until then, the leader could still reply.
    while number == signal.SIGSTOP and process.status() != psutil.STATUS_STOPPED:
        time.sleep(0.001)
    for program in programs:
        program.send("put_until_acknowledged")
    return [(program.receive().ended_at - failed_at) * 1000 for program in programs]


def _half_of_peak(system: str, load: Writer) -> float:
    load.program.call("put_until_acknowledged")
    per_second = load.program.call("rate", ["put"], TASKS, PEAK_S).result / 2
    print(f"{system:8} half load is {per_second:,.0f} puts per second", flush=True)
    return per_second


def _line(system: str, failure: Failure, client: str, samples: Sequence[float]) -> str:
    median = statistics.median(samples)
    text = f"{system:8} {failure.name + ', ' + client:32} median {median:6,.0f} ms"
    if failure.signal == signal.SIGSTOP:
        text += f" = {median / ELECTION_TIMEOUT_MS:.2f} election timeouts"
    return f"{text}   all: {' '.join(f'{sample:.0f}' for sample in sorted(samples))}"
