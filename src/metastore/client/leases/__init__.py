"""Keeps the leases of a client alive, and keeps their keys in step with the program's objects.

lease_state   what the client knows about one lease and its LeasedKeys
renewer        renews all leases, deletes stray keys, and releases everything at the end
background    the one thread in which the renewer runs

The objects that a program uses, such as Lease and Lock, are in recipes/.
"""
