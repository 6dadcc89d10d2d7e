"""Integrations with other libraries and frameworks.

apscheduler/       a job store whose jobs run in only one of many processes
celery/            a broker, a result backend, and a scheduler for `celery beat` on every machine
celery_plugin      registers the scheme metastore:// with Celery, also for the command `celery`
celery_prefetch/   takes and acknowledges the tasks of a Celery worker
last_runs          the part that both schedulers share: the election, and the times of the last runs
django             a backend for its tasks
sqlalchemy/        an outbox: a message is sent if an SQL transaction commits
opentelemetry      traces and metrics of sends and attempts
limits             storages for rate limits, for Flask-Limiter and slowapi
counter_budget     how many counters those storages may keep
expiry             leases that many results share
waiting            lets a running task wait through an outage, and for space
urls               finds the store of a URL such as metastore:///var/lib/shop
options            accepts options that were written for Redis
pydantic_settings  a source of settings, and settings that follow the store

Each library is optional, and only its own module imports it.
"""
