"""All nodes are repeatedly killed at once under load. No acknowledged write may be lost, and no
node's term may decrease (A1, the scenario of PySyncObj#202).

METASTORE_CRASH_ROUNDS sets the number of rounds (100 is the long form), and METASTORE_CRASH_SEED
the times of the kills.
"""

import os
import random
import time
from collections.abc import Callable

import pytest

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.workloads.load import (
    Written,
    start_writers,
    terms,
    wait_until_acknowledged,
)

ROUNDS = int(os.environ.get("METASTORE_CRASH_ROUNDS", "3"))
SEED = int(os.environ.get("METASTORE_CRASH_SEED", "1"))
AGAIN = f"METASTORE_CRASH_SEED={SEED} METASTORE_CRASH_ROUNDS={ROUNDS}"

pytestmark = [pytest.mark.timeout(400 + 30 * ROUNDS), BOTH_ENGINES]


@pytest.mark.long
def test_acknowledged_writes_and_terms_survive_repeated_kills_of_all_nodes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, ("--snapshot-entries", "200"))
    rng = random.Random(SEED)
    written = Written()
    before = dict.fromkeys(cluster.node_ids, 0)
    for number in range(ROUNDS + 1):
        cluster.start()
        cluster.leader()
        now = terms(cluster)
        assert all(now[node_id] >= before[node_id] for node_id in now), (before, now)
        with cluster.client() as client:
            if number:
                written.check(client, f"round {number}, again with {AGAIN}")
            writers = start_writers(client, str(number))
            wait_until_acknowledged(writers)
            time.sleep(rng.uniform(0.2, 1.0))
            before = terms(cluster)
            cluster.kill(*cluster.node_ids)
            written.stop(writers)
