from celery import Celery

import metastore.integrations.celery  # noqa: F401  (makes metastore:// known)

app = Celery("shop", broker="metastore://./data", backend="metastore://./data")
app.conf.task_acks_late = True  # with the next line: the task of a killed worker returns
app.conf.task_reject_on_worker_lost = True
app.conf.beat_schedule = {"report": {"task": "tasks.report", "schedule": 5}}


@app.task
def add(a, b):
    return a + b


@app.task
def report():
    print("report")
