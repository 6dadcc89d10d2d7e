import os

from apscheduler.schedulers.blocking import BlockingScheduler

import metastore
from metastore.integrations.apscheduler import LeaderJobStore

scheduler = BlockingScheduler(
    jobstores={"default": LeaderJobStore(metastore.open("~/shop-store"))},
    job_defaults={"misfire_grace_time": 60},
)


@scheduler.scheduled_job("interval", seconds=5, id="report")
def report():
    print(f"report from process {os.getpid()}")


scheduler.start()
