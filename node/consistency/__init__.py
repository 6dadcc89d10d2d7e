"""Compares the replicas, and quarantines a replica whose data differ from the majority.

    checker     starts comparisons and handles the results, on the loop
    comparison  decides which digest is right, without side effects

The leader proposes a ComputeDigest from time to time. Every node computes a digest of its state as
of this entry, in the background, and sends the digest to the leader. The leader compares the
digests and proposes the results. As a result, every replica has the list of quarantined replicas
(engines/alarms.py). See docs/internals/store.md#comparing-replicas.
"""
