"""The application whose tasks `celery_rows.py` measures. As a program, it sends tasks."""

import os
import sys
import time
from pathlib import Path

from celery import Celery, signals

import metastore.integrations.celery  # noqa: F401

URL = os.environ["BENCH_URL"]
app = Celery("bench", broker=URL, backend=URL if os.environ["BENCH_RESULTS"] else None)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
app.conf.task_default_queue = os.environ["BENCH_QUEUE"]
if cluster := os.environ["BENCH_CLUSTER"]:
    app.conf.broker_transport_options = {"secret_url": cluster}
times = os.open(os.environ["BENCH_TIMES"], os.O_WRONLY | os.O_APPEND)


@app.task(name="note")
def note(seconds: float) -> None:
    os.write(times, f"{time.monotonic()}\n".encode())
    if seconds:
        time.sleep(seconds)


@signals.worker_ready.connect
def on_ready(**_: object) -> None:
    Path(os.environ["BENCH_READY"]).touch()


if __name__ == "__main__":
    for _ in range(int(sys.argv[1])):
        note.delay(float(sys.argv[2]))
