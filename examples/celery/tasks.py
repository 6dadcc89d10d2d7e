from celery import Celery

app = Celery("shop", broker="redis://localhost")
app.conf.beat_scheduler = "metastore.integrations.celery:LeaderScheduler"
app.conf.metastore_folder = "~/shop-store"
app.conf.beat_schedule = {"report": {"task": "tasks.report", "schedule": 5}}


@app.task
def report():
    print("report")
