"""Leases, locks, elections and the recipes built on them, for the threaded and asyncio clients.

    lease, lock, election   the objects that applications use; lock.py also has the semaphore
    acquisition             what acquiring a lock or a semaphore returns
    lock_holder             names the holder of a lock after a timeout
    leader                  runs a function while this process is the leader
    registry                service discovery
    mirror                  a live, local copy of all keys with a prefix
    counter, barrier        an atomic counter, and a common starting point
    rate_limit              spaces out the calls of all processes
    holder                  the base classes of all objects that have a key under a lease
    contender               the base class of all objects that hold the front of a lock's queue
    wait                    the path of a wait: the gate, then the queue, until a deadline
    waiter, lock_queue      one attempt to reach the front of that queue, and the queue's keys
    backend                 the calls that both clients implement and all recipes use

Each recipe has three classes. The base class, such as BaseCounter, holds the state and implements
each algorithm as a private coroutine. The methods of Counter run these coroutines, and the methods
of AsyncCounter await them. Both spell out their signatures, so that editors and the reference can
show them.
"""
