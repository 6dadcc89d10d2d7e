"""Takes and acknowledges the tasks of a Celery worker.

    prefetcher        holds the prefetched messages, and is what the transport calls
    prefetch_loop     the thread that takes and settles them
    prefetch_machine  the state of each message
    space_check       pauses the prefetcher in a full store

This package is beside celery/, whose import loads Celery, so that it can run in a simulation
without Celery. See docs/internals/celery.md for the design.
"""
