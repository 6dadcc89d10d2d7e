"""A service of several equal processes. One of them plans the tasks, and all of them do the tasks.

python service.py NAME
"""

import logging
import sys
from pathlib import Path

import metastore

LOG = logging.getLogger("service")
FOLDER = Path(__file__).with_name("data")
CUSTOMERS = ("acme", "globex", "initech")


class Service:
    """One process of the service. It works in the background until its store is closed."""

    def __init__(self, name: str, interval_s: float = 1.0) -> None:
        self.store = metastore.open(FOLDER)
        self.name = name
        self.store.every(interval_s, self.plan)
        self.store.queue("tasks").consume(self.do_task, concurrency=4)

    def plan(self) -> None:
        """Runs in only one of the processes."""
        number = self.store.counter("planned").add()
        customer = CUSTOMERS[number % len(CUSTOMERS)]
        # The tasks of one group are done one at a time, and in order.
        self.store.queue("tasks").put(json=number, group=customer)
        LOG.info("%s has planned task %d", self.name, number)

    def do_task(self, task: metastore.ConsumedMessage) -> None:
        """Runs in any process. If it fails or its process is killed, the task is retried."""
        LOG.info("%s does task %d for %s", self.name, task.json(), task.group)
        self.store.counter("done").add()


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python service.py NAME")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    Service(sys.argv[1]).store.run_until_stopped()


if __name__ == "__main__":
    main()
