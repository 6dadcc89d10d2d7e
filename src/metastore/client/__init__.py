"""The Python client. The files define what an application sees, and the folders implement it.

    client, aio/      the class Client with all its calls, for threads and for asyncio
    admin, pipeline   `client.admin`, and pipelined requests
    watch             delivers every change of a key or a range once and in order
    ops, comparisons  operations and conditions; members and tokens are for `admin`
    arguments         checks keys, ranges and other arguments; encoding/ encodes `json=`
    results, errors   what calls return and raise

    jobs/             `every` and `once`: jobs that run in one process
    queues/           queues of messages, and their consumers
    runs/             calls the functions of jobs and consumers, and shuts a client down
    hooks/            lets an application surround each send and each attempt
    activity/         lists jobs, queues and locks, and acts on them
    machines/         replicated state machines
    recipes/          locks, elections and more; leases/ renews their leases
    cluster/          status and backups of a whole cluster

    core/             the state of a client, and its calls for keys
    requests/         namespaces, pages and other parts of requests
    connections/      sends the requests and decides about retries
    process/          forks, logging and coroutines in the application's process

Applications import the public names from `metastore` and `metastore.aio`. See
docs/internals/client.md for threads, locks, signals and shutdown.
"""
