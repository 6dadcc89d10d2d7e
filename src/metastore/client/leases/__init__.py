"""Keeps a client's leases alive, and keeps their keys consistent with the application's objects.

    protection    marks a lease in its folder while it carries work, so that it does not expire
    lease_state   what the client knows about one lease and its keys
    takers        names the process that holds a message for long
    sweep         finds stray keys and lost keys
    lease_task    renews one lease, and resolves a doubt about it
    closing       decides what is released at close and at interpreter exit
    renewer       owns all leases of a client, and writes keys under them
    background    the thread in which the lease renewer runs
    cancellation  ends the waits inside a run that is lost, out of time or shut down
    gate          keeps all but a few of a client's waiters out of the queue of a lock

The objects that applications use, such as Lease and Lock, are in recipes/.
"""
