"""The most expensive requests that a restricted token can send cause no election, and the writes
of other clients continue. Only large deletes may delay these writes, as documented."""

import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from integration.support.node_processes import BOTH_ENGINES
from integration.support.tenants import add_token, client_of
from metastore import Client, InvalidRequest, ResponseTooLarge
from metastore.testing import LocalCluster
from metastore.testing.nodes import Engine
from metastore.transport.protocol.operations import (
    Add,
    Cancel,
    Claim,
    CompareResult,
    CompareTarget,
    Ending,
    Enqueue,
    ExtendedPut,
    Flag,
    Hit,
    LeaseGrant,
    LeaseTimeToLive,
    Operation,
    Settle,
    SortOrder,
    SortTarget,
)
from metastore.transport.protocol.queue_keys import TAKEN, ready_key
from metastore.transport.protocol.rules import KEY_BYTES_MAX, QUEUE_LIMIT_MAX
from metastore.transport.protocol.schema import (
    compare,
    delete_range,
    filtered_range,
    put,
    range_,
    txn,
)

MANY = 4_000  # nearly the limit of operations in a request
KEYS = 60_000
LARGE = bytes(1_400_000)
LEASE = 7
QUEUE = b"g/_queues/q/#"
# Of the other client, with three nodes and both clients on two processors. With RocksDB, thousands
# of ranges beside large values take several seconds on each node; see docs/operations/limits.md.
WRITE_S_MAX = {"memory": 10, "rocksdb": 30}
PRODUCTION = {"heartbeat_ms": 100, "election_timeout_ms": 1000}

type Request = tuple[str, Sequence[Operation]]


def place(number: int) -> bytes:
    return ready_key(b"%020d" % number, 0)


def nested(operations: Sequence[Operation]) -> Operation:
    """Returns one transaction that keeps the limit of 128 operations, counted as etcd does."""
    while len(operations) > 24:
        operations = [txn([], operations[at : at + 24]) for at in range(0, len(operations), 24)]
    return txn([], operations)


def preparations() -> Iterator[Request]:
    """Yields cheap requests that fill the store for the expensive ones."""
    yield "a lease", [LeaseGrant(LEASE, 3_600)]
    for start in range(0, KEYS, MANY):
        numbers = range(start, start + MANY)
        yield "small keys", [put(b"g/k/%06d" % n, b"", lease=LEASE) for n in numbers]
        yield "places", [put(QUEUE + place(n), b"0") for n in numbers]
        yield "claims", [put(QUEUE + TAKEN + place(n), b"0") for n in numbers]
    for number in range(20):
        yield "a large value", [put(b"g/v/%02d" % number, LARGE)]
    yield "a body", [put(QUEUE + b"bodies/%020d" % 0, b"")]
    yield "a large claim", [put(b"g/big/" + TAKEN + place(0), LARGE)]
    yield "a large summary", [put(b"g/limits/~", LARGE)]
    for delay_ms in (0, 0, 1, 1):
        puts = [Enqueue(b"g/full/", b"", delay_ms, 0, n % 201 - 100, 0) for n in range(MANY)]
        yield "messages", puts


def expensive_reads(revision: int) -> Iterator[Request]:
    ends = [b"g/l%d" % number for number in range(MANY)]  # no count helps with another one
    yield "counts", [range_(b"g/k/", end, count_only=True) for end in ends]
    yield "limited ranges", [range_(b"g/k/", end, limit=1) for end in ends]
    yield "old counts", [range_(b"g/k/", end, count_only=True, revision=revision) for end in ends]
    yield "one whole range", [range_(b"g/k/", b"g/l")]
    by_value = {"sort_order": SortOrder.DESCEND, "sort_target": SortTarget.VALUE}
    yield "sorted ranges", [filtered_range(range_(b"g/k/", b"g/l", limit=1), **by_value)] * MANY
    yield "keys of large values", [range_(b"g/v/", b"g/w", keys_only=True)] * MANY
    yield (
        "counts of large values",
        [range_(b"g/v/", b"g/w%d" % n, count_only=True) for n in range(MANY)],
    )
    yield "counts of one large value", [range_(b"g/v/00", count_only=True)] * MANY
    yield "keys of a lease", [LeaseTimeToLive(LEASE, True)] * MANY
    for name, key, end in (
        ("one", b"g/v/00", b""),
        ("large", b"g/v/", b"g/w"),
        ("all", b"g/k/", b"g/l"),
    ):
        exists = compare(CompareTarget.VERSION, CompareResult.GREATER, key, 0, end)
        yield f"comparisons of {name}", [txn([exists] * 128)] * 150


def expensive_writes(revision: int) -> Iterator[Request]:
    for name, reads in expensive_reads(revision):
        yield f"{name} in a write", [put(b"g/x", b""), *reads]
    yield "empty nested transactions", [txn([], [txn([])] * 73)] * MANY
    inner = [txn([], [put(b"g/n/%d/%d" % (i, j), b"") for j in range(64)]) for i in range(300)]
    yield "many puts", [txn([], inner[at : at + 60]) for at in range(0, 300, 60)]
    yield (
        "puts before the keys of a lease",
        [put(b"g/a/%d" % n, b"", lease=LEASE) for n in range(MANY)],
    )
    gaps = [delete_range(b"g/m/%04d" % n) for n in range(MANY)]
    yield "ranges over many deletes", [nested([*gaps, *[range_(b"g/m/", b"g/n")] * MANY])]
    own = [put(b"g/o/%04d" % n, b"") for n in range(MANY)]
    counts = [range_(b"g/o/", b"g/p%d" % n, count_only=True) for n in range(MANY)]
    yield "counts of own puts", [nested([*own, *counts])]
    limited = [range_(b"g/n/", b"g/o", limit=1 << 40)] * MANY
    yield "ranges after a delete", [nested([delete_range(b"g/n/", b"g/o"), *limited])]
    deep = nested(gaps)
    for level in range(12):
        deep = txn([], [put(b"g/d/%d" % level, b""), deep])
    yield "a deep transaction", [deep]
    yield "empty deletes", [delete_range(b"g/e/%d" % n, b"g/f") for n in range(MANY)]
    yield "additions to a large value", [Add(b"g/v/00", 1, 0)] * MANY
    yield "puts if absent", [ExtendedPut(b"g/v/00", b"", 0, Flag.IF_ABSENT, 0)] * MANY
    keep = put(b"g/v/00", b"", ignore_value=True)
    yield "failing transactions", [txn([], [keep, put(b"g/x", b"", lease=LEASE + 1)])] * MANY
    yield "hits of a large counter", [Hit(b"g/v/", b"00", 0, 1, None, 1, 0)] * MANY
    yield "hits with a large summary", [Hit(b"g/limits/", b"n", 0, 1, None, 1, 0)] * MANY
    for name in (b"first", b"second"):  # the second ones delete the counters of the first
        hits = [Hit(b"g/flood/", b"%s%d" % (name, n), 1, 1, None, KEYS, 0) for n in range(MANY)]
        yield "hits of new counters", hits
    release = Settle(QUEUE, place(0), 0, 1 << 62, Ending.RELEASE, 0, b"")
    for _ in range(3):
        yield "claims behind claimed messages", [release, Claim(QUEUE, 1, 0, None)] * (MANY // 2)
    yield "claims with a large limit", [Claim(QUEUE, 1, 0, QUEUE_LIMIT_MAX)] * MANY
    yield "a body without an index key", [put(b"g/full/bodies/%020d" % 0, b"")]
    yield "cancellations that search all priorities", [Cancel(b"g/full/", b"%020d" % 0)] * MANY
    yield "full claims", [Claim(b"g/full/", 250, 0, None)] * MANY
    yield "ends of a large claim", [Settle(b"g/big/", place(0), 1, 1, Ending.DONE, 0, b"")] * MANY
    longest_queue = b"g/".ljust(KEY_BYTES_MAX - len(TAKEN + place(0)), b"\xff")
    yield "a long queue name", [Claim(longest_queue, 250, 0, None)] * 90
    for pattern in (b"_queues/", b"_jobs/", b"/#ready/", b"\xff"):  # for the survey of the node
        yield "a long key", [put((b"g/" + pattern * KEY_BYTES_MAX)[:KEY_BYTES_MAX], b"")]
    failures = b",".join([b'{"attempt":1,"reason":""}'] * 55_000)
    yield (
        "a long history",
        [put(b"g/_queues/dead/#dead/%020d" % 1, b'{"failures":[%s]}' % failures)],
    )


def write_and_watch(cluster: LocalCluster, client: Client, is_over: threading.Event) -> set[int]:
    """Returns the terms that the nodes have reported. Raises if a write takes too long."""
    terms: set[int] = set()
    while not is_over.wait(0.05):
        client.put("other", "", timeout_s=WRITE_S_MAX[cluster.engine])
        terms |= {status["term"] for status in cluster.statuses(timeout_s=10).values()}
    return terms


@pytest.mark.long
@pytest.mark.alone  # the limits count CPU time, whereas the election timeout counts elapsed time
@BOTH_ENGINES
def test_no_request_of_a_token_causes_an_election_or_stops_other_writes(engine: Engine) -> None:
    with LocalCluster(engine=engine, secret=True, settings=PRODUCTION) as cluster:
        other, is_over = cluster.client(timeout_s=60), threading.Event()
        keys = add_token(other, "guest", write=["g/"])
        with client_of(cluster, keys, timeout_s=60) as guest, ThreadPoolExecutor(1) as pool:
            for _, operations in preparations():
                guest.batch(operations)
            term, old = (
                cluster.status(cluster.leader())["term"],
                other.put("x", "").revision - 30_000,
            )
            watching = pool.submit(write_and_watch, cluster, other, is_over)
            try:
                for name, operations in (*expensive_reads(old), *expensive_writes(old)):
                    with suppress(InvalidRequest, ResponseTooLarge):
                        guest.batch(operations, return_errors=True)
                    cluster.settle(60)
                    terms = {status["term"] for status in cluster.statuses(timeout_s=60).values()}
                    assert terms == {term}, f"an election after {name}"
                    assert not watching.done(), f"{watching.exception()!r} after {name}"
            finally:
                is_over.set()
            assert watching.result() == {term}
            # A large delete may delay the writes of others, but must not cause an election either.
            for number in range(30):
                names = (b"g/long/%d/%d" % (number, n) for n in range(90))
                guest.batch([put(name.ljust(KEY_BYTES_MAX, b"\0"), b"") for name in names])
            guest.delete("g/long/", prefix=True)
            cluster.settle(60)
            assert {status["term"] for status in cluster.statuses(timeout_s=60).values()} == {term}
