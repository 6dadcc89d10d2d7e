"""The Python client: `Client`, its results and its errors.

    client, aio/        the class Client with all its calls, for threads and for asyncio
    core_client         the threaded client without its recipes, which is enough for most commands
    base_client         the state that both clients share
    admin, pipeline     `client.admin`, and pipelined requests
    raft_status         `get_raft_status`: the term and the leader as one node sees them
    jobs/               `every` and `once`: jobs that run in one process
    activity/           lists jobs, queues and locks, and acts on them
    queues/             queues of messages, and their consumers
    runs/               calls the functions of jobs and consumers, and shuts a client down
    machines/           replicated state machines
    recipes/            locks, elections and more; leases/ renews their leases
    gate                keeps all but a few of a client's waiters out of the queue of a lock
    cancellation        ends the waits inside a run that is lost, out of time or shut down
    watch               delivers every change of a key or a range once and in order
    cluster/            status and backups of a whole cluster
    connections/        sends the requests and decides about retries
    system_environment  the real sockets, threads and clock, which the simulator replaces
    target              selects the cluster from arguments or variables
    namespace, paging   adds a prefix to all keys; reads many keys in pages
    ops, comparisons    operations and conditions; members and tokens are for `admin`
    enqueueing          checks the options of a message, and chooses its operation
    hooks/              lets an application surround each send and each attempt
    admission           marks the writes that a full store still admits
    log                 the loggers
    results, errors     what calls return and raise
    exception_groups    finds the exceptions that a task group has wrapped
    arguments           checks keys, ranges and other arguments
    json_values         encodes the argument `json=`
    model_aliases       chooses the names under which the fields of a pydantic model are stored
    coroutine_runner    lets the threaded client run the coroutines that both clients share
    callbacks           `noop`, the default for optional callbacks
    process_bound       objects that belong to one process, and what a fork does to them

Applications import the public names from `metastore` and `metastore.aio`. See
docs/internals/client.md for threads, locks, signals and shutdown.
"""
