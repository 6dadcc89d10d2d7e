from celery import Celery

import metastore.integrations.celery  # noqa: F401  (registers the metastore:// scheme)

app = Celery("shop", broker="metastore://./data", backend="metastore://./data")
app.conf.task_acks_late = True  # with the next line: retry the tasks of a killed worker
app.conf.task_reject_on_worker_lost = True
app.conf.beat_schedule = {"report": {"task": "tasks.report", "schedule": 5}}


@app.task
def add(a, b):
    return a + b


@app.task
def report():
    print("report")
