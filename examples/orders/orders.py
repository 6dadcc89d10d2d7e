import time

from celery import Celery
from celery.utils.log import get_task_logger
from flask import Flask, request
from flask_limiter import Limiter

import metastore.integrations.celery
import metastore.integrations.limits  # noqa: F401

STORE = "metastore://./data"

log = get_task_logger(__name__)
app = Celery("orders", broker=STORE, backend=STORE)
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    result_expires=3600,
    # Celery's default scheduler would need a writable working directory.
    beat_scheduler="metastore.integrations.celery:LeaderScheduler",
    beat_schedule={"stock": {"task": "orders.check_stock", "schedule": 5}},
)


@app.task
def ship(order):
    log.info("shipping order %s", order)
    time.sleep(0.02)  # in place of the call to a parcel service
    return f"parcel-{order}"


@app.task(ignore_result=True)
def check_stock():
    log.info("checking the stock")


web = Flask(__name__)
limiter = Limiter(
    lambda: (request.view_args or {})["customer"],
    app=web,
    storage_uri=STORE,
    in_memory_fallback_enabled=True,  # orders are also accepted during an election
)


@web.post("/customers/<customer>/orders/<int:order>")
@limiter.limit("20/hour")
def accept(customer, order):
    return {"task": ship.delay(order).id}, 202


@web.get("/tasks/<task>")
def show(task):
    result = app.AsyncResult(task)
    return {"state": result.state, "parcel": result.result if result.successful() else None}
