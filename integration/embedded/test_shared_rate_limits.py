"""Threads, greenlets and forked processes share one rate limit object."""

from itertools import pairwise

import pytest

from integration.support.opened_folders import Programs, next_line
from metastore.testing.waiting import WAIT_S

PROGRAM = """
import os, time, metastore
from concurrent.futures import ThreadPoolExecutor
api = metastore.open("data", timeout_s=60).rate_limit("api", 20, per_s=1)
api.acquire()
time.sleep(0.1)  # the counter expires, so the next caller deletes it
child = os.fork()
with ThreadPoolExecutor(4) as pool:
    assert all(pool.map(api.acquire, [True] * 8))
if not child:
    os._exit(0)
print(os.waitpid(child, 0)[1], flush=True)
"""


@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"])
def test_each_caller_gets_its_own_interval(programs: Programs, patch: str) -> None:
    starts_ms: set[int] = set()
    with programs.open().watch("_rate_limits/permits/api") as watch:
        assert next_line(programs.start(patch + PROGRAM)) == "0"
        while len(starts_ms) < 1 + 2 * 8:
            if (event := watch.get(WAIT_S)).kind == "put":
                starts_ms.add(int(event.item.value.split()[0]))
    assert min(later - earlier for earlier, later in pairwise(sorted(starts_ms))) >= 50
