"""The Python client of MetaStore: `Client`, its results and its errors.

    client         the class Client; its methods are in calls/ and in coordination.py
    errors         all errors as a tree, sorted by what the caller must do
    results, ops   the results of calls, and the operations of transactions; also member_results.py
    keys, members  key ranges and member definitions; comparisons.py builds conditions
    tokens         the operations on tokens, and their results
    target         selects the cluster from arguments or variables; arguments.py checks arguments
    process_bound  objects that belong to one process, and what a fork does to them
    futures        pipelines: many requests in flight
    recipes/       locks, queues and more; leases/ renews their leases; watches/ has the watches
    jobs/          `every` and `once`: jobs that run in one process
    machines/      replicated state machines
    connections/   sends the requests and decides about retries
    aio/           the client for asyncio
    cluster/       status, health and backups of a whole cluster

Programs import the public names from `metastore` and `metastore.aio`.
"""

import logging

# Without this handler, Python prints warnings to stderr. The program decides where log messages go.
logging.getLogger("metastore.client").addHandler(logging.NullHandler())
