"""Programs whose threads are greenlets: a greenlet that waits must not block the others."""

import subprocess
import sys
from typing import Any

import pytest

from metastore.transport.protocol.operations import LeaseGrant

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
PROGRAM = """
import os, resource, threading, time
from metastore import Client

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
others = [os.dup(2) for _ in range({open_count})]
with Client({address!r}) as client, client.watch("a") as watch:
    waiting = threading.Thread(target=watch.get, args=(10,))
    waiting.start()
    lease = client.lease(60)
    for _ in range(3):
        client.put("b", "1")
        time.sleep(0.001)
    assert waiting.is_alive(), "the others ran only after it"
    assert lease.is_alive
    watch.close()
    waiting.join()
"""


@pytest.mark.extended
@pytest.mark.parametrize("library", PATCHES)
@pytest.mark.parametrize("open_count", [0, 1100])
def test_a_call_that_waits_lets_other_greenlets_run(
    cluster: Any, library: str, open_count: int
) -> None:
    cluster.answers[LeaseGrant] = [0, 3, 7, 60]
    program = PATCHES[library] + PROGRAM.format(
        address=cluster.leader.address, open_count=open_count
    )
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
