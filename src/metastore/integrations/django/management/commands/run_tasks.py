"""`manage.py run_tasks`: a process that only runs tasks."""

import signal
import threading
from argparse import ArgumentParser
from contextlib import suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from metastore.client.errors import MetastoreError
from metastore.client.runs.signals import catching
from metastore.integrations.django.tasks import CONCURRENCY, start_workers


class Command(BaseCommand):  # type: ignore[misc]
    help = "Runs the tasks of a MetaStore backend until it receives SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument(
            "--backend",
            default="default",
            help="The backend's alias in the TASKS setting. Default: default.",
        )
        parser.add_argument(
            "--queue",
            action="append",
            dest="queues",
            metavar="NAME",
            help="Run only this queue. Can be repeated. Default: all QUEUES.",
        )
        parser.add_argument(
            "--concurrency",
            type=int,
            default=CONCURRENCY,
            help=f"The number of tasks to run concurrently for each queue. Default: {CONCURRENCY}.",
        )

    def handle(self, *, backend: str, queues: list[str] | None, concurrency: int, **_: Any) -> None:
        with suppress(KeyboardInterrupt), catching(signal.SIGTERM, _interrupt):
            try:
                consumers = start_workers(backend, queues=queues, concurrency=concurrency)
            except (ImproperlyConfigured, MetastoreError) as error:
                raise CommandError(error) from None
            self.stdout.write(f"Running {', '.join(one.name for one in consumers)}.")
            self.stdout.flush()
            try:
                threading.Event().wait()
            finally:
                # A signal without a handler ends the process, and its tasks return to the queue.
                for number in (signal.SIGINT, signal.SIGTERM):
                    signal.signal(number, signal.SIG_DFL)
                for consumer in consumers:
                    consumer.stop(timeout_s=0)
                self.stdout.write(
                    "Waiting for the running tasks. Send a second signal to abort them."
                )
                self.stdout.flush()
                for consumer in consumers:
                    consumer.stop()


def _interrupt() -> None:
    raise KeyboardInterrupt
