"""Snapshot files, and the comparison of whole states by hashes and digests.

snapshot_format  the format of a snapshot file, the same for all engines
verification     checks that a snapshot file can be loaded, without loading its records
directory        finds, adds and removes the snapshots of a store
digests          the digest of the whole state, which finds replicas that differ
background       runs such work on a frozen state while the loop continues
"""
