"""The simulated machine of a node: its disk, and the environment of the real node.

node                   one machine, and the real node that runs on it
environment            the clock and the sockets of the node, and events in place of its threads
disk                   the disk, which can lose data that was not synced
files                  the files on the disk, and its planned faults
rocks, rocks_database  a simulated RocksDB on the disk
"""
