"""Leases, and the keys that are attached to them.

table        the table of leases
operations   grants, renews, revokes and expires leases
leased_keys  the keys of each lease, in memory or in a database
key_listing  lists those keys in slices
"""
