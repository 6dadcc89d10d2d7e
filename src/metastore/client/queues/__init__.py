"""Queues: each message is given to one worker, and returns to the queue if the worker fails.

    queue       the calls of a queue, for threads and for asyncio
    consumer    calls a function for each message; consumed.py has its argument
    prefetcher  takes and ends messages for a library with a pool of its own
    message     a message that a worker has taken, and its endings
    claims      claims and ends many messages with one request
    waiting     decides when an idle worker claims again
    advancing   makes delayed messages due, for tests

activity/queues.py describes the keys, and docs/decisions/0032-queues.md has the reasons.

A message can be processed twice. A worker can be paused for longer than its lease, and continue
when another worker has taken the message. `message.check()` and `message.done()` then raise
LeaseLost. Use the `fencing_token` of the message if the work changes something outside of this
store (see recipes/lock.py).
"""
