"""The KV and Lease services give the same replies as a real etcd.

The comparison ignores the ids of cluster and member, the term, and the remaining time of leases.
"""

import logging
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from integration.etcd.services.compared_systems import Endpoint, both_systems, without_ids
from integration.etcd.services.kv_requests import EVERYTHING, Drawing, limits, many_keys, oddities
from integration.support.node_processes import BOTH_ENGINES
from metastore.etcd.protocol.messages import rpc

pytestmark = BOTH_ENGINES


def comparable(plain: Any, request: Any) -> Any:
    if isinstance(plain, rpc.RangeResponse) and request.sort_target:
        # Equal items have no defined order. Compares the sorted field, and all items if complete.
        name = ("key", "version", "create_revision", "mod_revision", "value")[request.sort_target]
        by = [getattr(kv, name) for kv in plain.kvs]
        found = sorted(kv.SerializeToString() for kv in plain.kvs) if not plain.more else []
        del plain.kvs[:]
        return plain, by, found
    if isinstance(plain, rpc.LeaseTimeToLiveResponse):
        plain.TTL = min(plain.TTL, 1)
        plain.keys[:] = sorted(plain.keys)
    if isinstance(plain, rpc.LeaseLeasesResponse):
        return plain.header, sorted(lease.ID for lease in plain.leases)
    if isinstance(plain, rpc.LeaseGrantResponse) and not request.ID:
        assert plain.ID > 0  # etcd's begin with bits of its member id, so they can be small
        plain.ID = 0
    return plain


def same(systems: Sequence[Endpoint], method: str, request: Any) -> Any:
    """Sends the request to both systems, compares the replies, and returns one of them."""
    expected, reply = (system.ask(method, request) for system in systems)
    assert comparable(reply, request) == comparable(expected, request), (method, request)
    return reply


def events(system: Endpoint, first: int, last: int) -> list[Any]:
    create = {**EVERYTHING, "start_revision": first, "prev_kv": True}
    responses, found = system.stream("watch", rpc.WatchRequest(create_request=create)), []
    while not found or found[-1].kv.mod_revision < last:
        found += next(responses).events
    return found


def compare_random_requests(systems: Sequence[Endpoint], seed: int, rounds: int) -> None:
    """Compares 50 requests in each round, and then all keys and the events of a watch."""
    drawing, compacted, refused_count = Drawing(seed), 1, 0
    for _ in range(rounds):
        for _ in range(50):
            method, request = drawing.request()
            if isinstance(reply := same(systems, method, request), tuple):
                refused_count += 1
                continue
            drawing.revision = reply.header.revision
            compacted = request.revision if method == "compact" else compacted
        same(systems, "range", rpc.RangeRequest(**EVERYTHING))
        last = same(systems, "put", rpc.PutRequest(key=b"end")).header.revision
        expected, ours = (events(system, compacted + 1, last) for system in systems)
        assert ours == expected
    assert refused_count < rounds * 25


@pytest.mark.long
def test_5000_random_requests_get_the_same_replies_as_from_etcd(
    tmp_path: Path, engine: str
) -> None:
    seed = random.randrange(1 << 32)
    logging.warning("the seed is %d", seed)  # pytest shows it after a failure
    with both_systems(tmp_path, engine) as systems:
        compare_random_requests(systems, seed, rounds=100)


def test_long_ranges_random_requests_and_limits_get_the_same_replies_as_from_etcd(
    tmp_path: Path, engine: str
) -> None:
    with both_systems(tmp_path, engine) as systems:
        for method, request in many_keys():
            assert not isinstance(same(systems, method, request), tuple)
        compare_random_requests(systems, seed=1, rounds=10)
        for method, request in (*limits(), *oddities()):
            same(systems, method, request)
        for lease in (11, 12):
            same(systems, "lease_grant", rpc.LeaseGrantRequest(ID=lease, TTL=60 * lease))
        renewals = [rpc.LeaseKeepAliveRequest(ID=lease) for lease in (11, 12, 99, 11, 0, -5)]
        expected, ours = (system.stream("lease_keep_alive", *renewals) for system in systems)
        assert list(map(without_ids, ours)) == list(map(without_ids, expected))
