"""A service of several equal processes. One of them plans the jobs, and all of them do the jobs.

python service.py NAME
"""

import logging
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

from metastore import Client, KeyValue, Leadership, OperationalError, TimedOut

LOG = logging.getLogger("service")
INTERVAL_S = 2.0  # between two jobs, unless the key service/config/interval_s has another value


class Service:
    """One process of the service."""

    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.name = name
        self.stopping = threading.Event()
        self.done: list[str] = []  # the jobs that this process has done

    def run(self) -> None:
        """Does jobs until `stopping` is set."""
        planner = threading.Thread(target=self.repeat, args=[self.stand_for_planner])
        planner.start()
        try:
            self.repeat(self.work)
        finally:
            self.stopping.set()
            planner.join()

    def repeat(self, step: Callable[[], None]) -> None:
        while not self.stopping.is_set():
            try:
                step()
            except OperationalError as error:  # for example while most nodes are down
                LOG.warning("%s tries again in a second: %s", self.name, error)
                self.stopping.wait(1)

    def work(self) -> None:
        with self.client.registry("service/workers").register(self.name):
            self.repeat(self.take_a_job)

    def take_a_job(self) -> None:
        job = self.client.queue("service/jobs").take(timeout_s=0.5)
        if job is not None:
            with job:  # if this process fails, another one does the job
                LOG.info("%s does %s", self.name, job.text)
                self.done.append(job.text)

    def stand_for_planner(self) -> None:
        with suppress(TimedOut):  # another process is the planner
            self.client.lead("service/planner", self.plan, value=self.name, timeout_s=1)

    def plan(self, leadership: Leadership) -> None:
        """Adds jobs as long as this process is the planner."""
        LOG.info("%s is the planner now", self.name)
        with self.client.mirror("service/config/") as config:
            while not (self.stopping.is_set() or leadership.lost.is_set()):
                number = self.client.counter("service/job_count").add()
                self.client.queue("service/jobs").put(f"job {number}")
                self.stopping.wait(interval_s(config.get("interval_s")))


def interval_s(setting: KeyValue | None) -> float:
    """Returns the configured interval. A typing error in the store must not stop the planner."""
    try:
        return INTERVAL_S if setting is None else float(setting.value)
    except ValueError:
        LOG.warning("service/config/interval_s must be a number, such as 0.5")
        return INTERVAL_S


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python service.py NAME")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with Client() as client:  # of the cluster in METASTORE_ENDPOINTS, or of `metastore local`
        service = Service(client, sys.argv[1])
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: service.stopping.set())
        service.run()


if __name__ == "__main__":
    main()
