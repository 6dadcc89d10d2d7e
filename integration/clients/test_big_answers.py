"""Fifty clients read all keys while others write. The leader must stay the leader, and the nodes'
memory must stay limited. Each client must see the state of a single revision (etcd#12342).

METASTORE_BIG_KEYS=1000000 in the environment selects the long test; add `-s` to see the figures. No
test asserts a duration. Late heartbeats would cause an election, which raises the term. The short
test shares its machine with other tests, so its nodes have a longer election timeout.
"""

import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest
import zmq

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses, ask_status
from integration.support.workloads.filling import fill
from integration.support.workloads.moving_keys import Mover, moved_at
from integration.support.workloads.range_readers import RANGE, Found, read_by_many
from metastore.client import ops
from metastore.testing.waiting import eventually
from metastore.transport.limits import (
    LARGE_REPLY_BYTES,
    REPLY_FRAME_BYTES_MAX,
    REPLY_KEYS_MAX,
    UNSENT_BYTES_MAX,
)
from metastore.transport.protocol import envelope, schema

KEYS = int(os.environ.get("METASTORE_BIG_KEYS", 20_000))
IS_LONG = "METASTORE_BIG_KEYS" in os.environ
MIB = 1 << 20
VALUE_BYTES = 16
CLIENTS = 50
PROCESSES = 2
NODE_OPTIONS = ("--quota-bytes", "0", *(() if IS_LONG else ("--election-timeout-ms", "5000")))
MOVERS = 2

pytestmark = [pytest.mark.timeout(1800 if IS_LONG else 400), BOTH_ENGINES]


@pytest.fixture
def cluster(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    three = make_cluster(3, NODE_OPTIONS)
    three.start()
    three.leader()
    return three


@pytest.fixture
def movers(cluster: NodeProcesses) -> Iterator[list[Mover]]:
    """Writers that have already started."""
    with cluster.client(timeout_s=60.0) as client:
        fill(client, KEYS, VALUE_BYTES)
        movers = [Mover(client, number, KEYS) for number in range(MOVERS)]
        for mover in movers:
            mover.start()
        eventually("all of them write", lambda: all(mover.steps for mover in movers))
        yield movers
        for mover in movers:
            mover.stop()


def resident_bytes(cluster: NodeProcesses, what: str = "VmHWM") -> dict[int, int]:
    """Returns the memory of each node in bytes: the peak (VmHWM) or the current value (VmRSS)."""
    found = {}
    for node_id, pid in cluster.pids.items():
        status = Path(f"/proc/{pid}/status").read_text()
        found[node_id] = int(status.split(f"{what}:")[1].split()[0]) * 1024
    return found


def read_in_processes(cluster: NodeProcesses, in_pages: bool) -> list[Found]:
    each = CLIENTS // PROCESSES
    spawning = multiprocessing.get_context("spawn")  # a fork would break the running threads
    with ProcessPoolExecutor(PROCESSES, spawning) as processes:
        started = [
            processes.submit(read_by_many, cluster.endpoints, each, in_pages)
            for _ in range(PROCESSES)
        ]
        return [found for process in started for found in process.result()]


@pytest.mark.long
@pytest.mark.parametrize("in_pages", [True, False], ids=["in pages", "in one answer"])
@pytest.mark.linux  # the peak memory of another process
def test_fifty_clients_each_read_all_keys_at_one_revision_without_causing_an_election(
    cluster: NodeProcesses, movers: list[Mover], in_pages: bool
) -> None:
    leader, before = cluster.leader(), resident_bytes(cluster)
    term = cluster.status(leader)["term"]
    written = sum(len(mover.steps) for mover in movers)
    answers = read_in_processes(cluster, in_pages)
    written = sum(len(mover.steps) for mover in movers) - written
    for mover in movers:
        mover.stop()
    after = resident_bytes(cluster)
    print_figures(
        cluster, f"leader {leader}, term {term}, {written} writes meanwhile", before, after
    )

    assert (cluster.leader(), cluster.status(leader)["term"]) == (leader, term)
    assert written
    assert [mover.failure for mover in movers] == [None] * MOVERS
    assert len(answers) == CLIENTS
    for found in answers:
        if not in_pages and KEYS > REPLY_KEYS_MAX:
            assert found.is_refused
        else:
            assert found.count == KEYS
            assert found.moved == moved_at(movers, max(found.moved.values()))
    # The limit is one page for each client. For large replies, it is the waiting replies and the
    # one being created.
    allowed = CLIENTS * LARGE_REPLY_BYTES if in_pages else UNSENT_BYTES_MAX + REPLY_FRAME_BYTES_MAX
    for node_id, peak in after.items():
        assert peak - before[node_id] < allowed


@pytest.mark.long
@pytest.mark.linux  # the peak memory of another process
def test_replies_that_clients_do_not_read_use_limited_memory_on_the_node(
    cluster: NodeProcesses,
) -> None:
    leader, size, asked = cluster.leader(), 12 * MIB, 4
    with cluster.client() as client:
        for number in range(size // MIB):
            client.put(b"large/%d" % number, bytes(MIB))
    before = resident_bytes(cluster)
    everything = schema.encode_request([schema.range_(*RANGE)])
    with zmq.Context() as context, cluster.client(timeout_s=60.0) as client:
        context.setsockopt(zmq.LINGER, 0)
        context.setsockopt(zmq.RCVHWM, 1)  # each socket reads only one reply from the network
        idle = [context.socket(zmq.DEALER) for _ in range(CLIENTS)]
        for socket in idle:
            socket.connect(cluster.address(leader, "client"))
            socket.send_multipart(
                [envelope.Request(n, 0, everything).encode() for n in range(1, asked + 1)]
            )
        eventually("all have an answer", lambda: replied(cluster, leader) >= CLIENTS * asked)
        after = resident_bytes(cluster)
        print_figures(cluster, f"{CLIENTS * asked} answers of {size // MIB} MiB", before, after)
        assert client.batch([ops.put("small", "one"), ops.get("small")])  # others are served
        kinds = [type(envelope.decode_node_frame(frame)) for frame in idle[0].recv_multipart()]
        assert set(kinds) <= {envelope.Results, envelope.Error}
        for socket in idle:
            socket.close()
        eventually("there is room again", lambda: len(client.range(*RANGE).items) == size // MIB)
    # One more reply may be in progress, and needs several times its size.
    assert after[leader] - before[leader] < UNSENT_BYTES_MAX + 6 * size


def replied(cluster: NodeProcesses, node_id: int) -> int:
    answer = ask_status(cluster.address(node_id, "status"), "status")
    return int(answer.get("counters", {}).get("clients.replied", 0))


def print_figures(
    cluster: NodeProcesses, what: str, before: dict[int, int], after: dict[int, int]
) -> None:
    """Prints the memory peaks, which are visible in long runs and with `-s`."""
    peaks = ", ".join(f"{before[n] // MIB} -> {after[n] // MIB}" for n in cluster.node_ids)
    sys.stdout.write(f"\n{cluster.engine}: {what}; peaks of the nodes {peaks} MiB\n")
    sys.stdout.flush()
