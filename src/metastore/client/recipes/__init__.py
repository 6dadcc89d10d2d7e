"""Leases, locks, elections and the recipes on top of them, for the threaded and the asyncio client.

lease, lock, election   the objects that a program uses; lock.py also has the semaphore
acquisition             what `acquire` of a lock or a semaphore returns
lock_holder             names the holder of a lock after a timeout
leader                  runs a function while this process leads
registry                workers that announce themselves
mirror                  a dict of all keys with a prefix, which follows the cluster
counter, barrier        a shared number, and a common start
holder                  the base of all objects that hold a key under a lease
contender, lock_queue   the wait for the first place in the queue of a lock, and its keys
backend                 the calls that both clients implement, and that all algorithms use

Each recipe has three classes. The base class, like BaseQueue, has the state and each algorithm as a
private coroutine. The methods of Queue run these coroutines, and those of AsyncQueue await them.
Both write out their signatures, so that editors and the reference can show them.
"""
