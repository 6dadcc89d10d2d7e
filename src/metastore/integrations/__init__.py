"""MetaStore in other libraries. The package is imported as `metastore.integrations`.

apscheduler        a job store whose jobs run in only one of many processes
celery/            a broker, a result backend, and a scheduler for `celery beat` on every machine
last_runs          the part that both share: the election, and the times of the last runs
django             fresh database connections for each run, and an application for tests
servers            starts jobs in the workers of gunicorn and uWSGI, and not in a reloader
limits             storages for rate limits, for Flask-Limiter and slowapi
urls               finds the store of a URL such as metastore:///var/lib/shop
pydantic_settings  a source of settings, and settings that follow the store

Each library is optional, and only its own module imports it.
"""
