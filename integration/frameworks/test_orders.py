"""The example with tasks, a periodic job and a rate limit, while its processes are killed."""

import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from integration.support.celery_workers import Workers, running_workers
from integration.support.opened_folders import Programs, node_of
from integration.support.tenants import add_token, url_of
from metastore import Client
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.free_ports import random_ports
from metastore.transport.protocol.queue_keys import BODIES

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "orders" / "orders.py"
ORDERS = 2000
WAIT_S = 300

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(params=["one folder", "three nodes"])
def kill_leader(
    request: pytest.FixtureRequest, programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[], None]]:
    if request.param == "one folder":
        yield lambda: node_of(programs.folder).kill()
        return
    with LocalCluster(3, secret=True) as cluster:
        prefixes = ["_queues/", "_celery/", "_limits/"]
        token = add_token(cluster.client(), "orders", write=prefixes)
        monkeypatch.setenv("METASTORE_URL", url_of(cluster, token))
        yield lambda: cluster.kill(cluster.leader())


class Customers:
    def __init__(self, web: httpx.Client) -> None:
        self._web, self._numbers = web, itertools.count()
        self.tasks: dict[int, str] = {}  # of the accepted orders

    def order(self, customer: str = "") -> int:
        number = next(self._numbers)
        reply = self._web.post(f"/customers/{customer or number}/orders/{number}")
        if reply.status_code == 202:
            self.tasks[number] = reply.json()["task"]
        return reply.status_code

    def order_until(self, count: int) -> None:
        while len(self.tasks) < count:
            assert self.order() == 202


def shipped(workers: Workers, *processes: subprocess.Popen[bytes]) -> Counter[int]:
    logs = "".join(map(workers.log, processes or workers.processes))
    return Counter(map(int, re.findall(r"shipping order (\d+)", logs)))


def unacknowledged(store: Client) -> set[int]:
    bodies = store.scan(b"_queues/celery/#" + BODIES, prefix=True)
    arguments = (json.loads(body.value)["headers"]["argsrepr"] for body in bodies)
    return {int(number) for text in arguments for number in re.findall(r"\d+", text)}


def kill_during_a_task(
    workers: Workers, worker: subprocess.Popen[bytes], store: Client
) -> set[int]:
    """Returns the orders that the worker has begun, and whose acknowledgement is not committed."""

    def stop_during_a_task() -> set[int]:
        os.killpg(worker.pid, signal.SIGSTOP)
        if not (begun := unacknowledged(store) & shipped(workers, worker).keys()):
            os.killpg(worker.pid, signal.SIGCONT)
        return begun

    begun = eventually("the worker is stopped during a task", stop_during_a_task, WAIT_S)
    workers.kill(worker)
    return begun


def is_up(web: httpx.Client) -> bool:
    with suppress(httpx.TransportError):
        return web.get("/tasks/none").is_success
    return False


def test_every_order_is_shipped_and_only_unacknowledged_ones_twice(
    programs: Programs, kill_leader: Callable[[], None]
) -> None:
    shutil.copy(EXAMPLE, programs.root)
    store, address = programs.open(), f"127.0.0.1:{random_ports(1)[0]}"
    with ExitStack() as stack:
        command = [sys.executable, "-m", "gunicorn", "orders:web", "-w", "2", "-b", address]
        server = programs.start_command([*command, "--timeout", str(WAIT_S)])
        stack.callback(server.wait)
        stack.callback(server.terminate)
        web = stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=WAIT_S))
        eventually("the server replies", lambda: is_up(web), WAIT_S)
        customers = Customers(web)
        assert [customers.order("ann") for _ in range(22)] == [202] * 20 + [429] * 2
        customers.order_until(ORDERS // 2)

        senders = stack.enter_context(ThreadPoolExecutor(2))
        workers = stack.enter_context(running_workers(programs.root, "orders"))
        first, second, last = (workers.start("-c", "2", "--beat") for _ in range(3))
        eventually("orders are shipped", lambda: shipped(workers), WAIT_S)
        sending = [senders.submit(customers.order_until, ORDERS) for _ in range(2)]
        interrupted = kill_during_a_task(workers, first, store)
        kill_leader()
        store.get("_celery/", timeout_s=WAIT_S)
        before = len(shipped(workers))
        eventually("the work continues", lambda: len(shipped(workers)) > before + 50, WAIT_S)
        interrupted |= kill_during_a_task(workers, second, store)
        for sender in sending:
            sender.result()

        checks = workers.log(last).count("checking the stock")
        eventually("the queue is empty", lambda: not unacknowledged(store), WAIT_S)
        runs = shipped(workers)
        assert len(customers.tasks) >= ORDERS
        assert runs.keys() == customers.tasks.keys()
        twice = {order for order, count in runs.items() if count > 1}
        assert twice <= interrupted
        for order in interrupted:
            shown = web.get(f"/tasks/{customers.tasks[order]}").json()
            assert shown == {"state": "SUCCESS", "parcel": f"parcel-{order}"}

        def has_checked_again() -> bool:
            return workers.log(last).count("checking the stock") > checks

        eventually("the last worker sends the periodic task", has_checked_again, WAIT_S)
        assert last.poll() is None
        assert not (programs.root / "celerybeat-store").exists()
