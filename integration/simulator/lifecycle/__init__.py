"""Lifecycle runs: a few coarse steps in which members, addresses and disks change.

run       one run: the start, the steps, and the checks after each step
options   the ingredients of a run, drawn from its seed
steps     what an operator does, and the faults
triggers  faults that strike when the state of a node changes
progress  checks that a connected majority acknowledges a write
clients   writes and reads at every node, and checks the replies
fleet     all data directories that the cluster ever had, and the partitions between them
checkers  the checks after every event
server    one data directory, and the node that runs on it
"""
