"""The simulated machine of a node: its disk, its process, and the environment of the real node.

node                           one machine, and the real node that runs on it
process                        one process, from its start to its end
environment                    clock, sockets and disk thread of the node; also registrar.py
disk, disk_faults              the disk, which can lose data that was not synced, and its faults
files, file_tree, file_content the files on the disk, for the memory engine
rocks, rocks_database          a simulated RocksDB on the disk; also rocks_family.py
background_work                the background work of a store, as events
quiet_logger                   keeps the last log lines for a report
"""
