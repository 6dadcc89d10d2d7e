"""Keeps a client's leases alive, and keeps their keys consistent with the application's objects.

    lease_state   what the client knows about one lease and its keys
    renewer       renews all leases, deletes stray keys, and releases everything at close
    background    the thread in which the lease renewer runs

The objects that applications use, such as Lease and Lock, are in recipes/.
"""
