# A web service and a Celery worker that share one volume. There is no service for MetaStore.
name: orders

x-application: &application
  build:
    context: ../..
    dockerfile: examples/orders/Containerfile
  init: true  # reaps nodes that have exited
  restart: unless-stopped
  stop_grace_period: 30s
  volumes:
    - store:/app/data

services:
  web:
    <<: *application
    command: [gunicorn, "orders:web", --workers, "2", --bind, "0.0.0.0:8000"]
    ports:
      - 127.0.0.1:8000:8000
  worker:
    <<: *application
    command: [celery, -A, orders, worker, --beat, --concurrency, "2", --loglevel, info]

volumes:
  store:
