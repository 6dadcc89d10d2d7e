"""A service of several equal processes. One of them plans the tasks, and all of them do the tasks.

python service.py NAME
"""

import logging
import signal
import sys
import threading
from pathlib import Path

import metastore

LOG = logging.getLogger("service")
FOLDER = Path(__file__).with_name("data")


class Service:
    """One process of the service."""

    def __init__(self, name: str, interval_s: float = 1.0) -> None:
        self.store = metastore.open(FOLDER)
        self.name = name
        self.interval_s = interval_s
        self.stopping = threading.Event()

    def run(self) -> None:
        """Works until `stopping` is set."""
        with self.store:
            self.store.every(self.interval_s, self.plan)
            while not self.stopping.is_set():
                try:
                    self.do_a_task()
                except metastore.OperationalError as error:  # for example while most nodes are down
                    LOG.warning("%s tries again in a second: %s", self.name, error)
                    self.stopping.wait(1)

    def plan(self) -> None:
        """Runs in only one of the processes."""
        number = self.store.counter("planned").add()
        self.store.queue("tasks").put(f"task {number}")
        LOG.info("%s has planned task %d", self.name, number)

    def do_a_task(self) -> None:
        # A task goes to the longest wait. With a timeout below the interval, one process gets all.
        task = self.store.queue("tasks").take(timeout_s=2 * self.interval_s)
        if task is not None:
            with task:  # if this process fails, another one does the task
                LOG.info("%s does %s", self.name, task.text)
                self.store.counter("done").add()


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python service.py NAME")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    service = Service(sys.argv[1])
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: service.stopping.set())
    service.run()


if __name__ == "__main__":
    main()
