"""The rules for the disk that both engines share.

durable_log  the Raft log, as a node calls it
files        the file operations on which durability depends
costs        estimates of the time to replay the log and to load a snapshot
"""
