"""The exit codes of a node, one for each class of failure. The supervisor of the node reads them.

process.py maps failures to exit codes, and the loop returns an exit code. A supervisor may restart
the node after NETWORK, DISK_FULL, DESCRIPTORS and INTERNAL. After any other failure, an operator
must act first.
"""

from enum import IntEnum


class ExitCode(IntEnum):
    OK = 0  # the node stopped in an orderly way after a request
    CONFIGURATION = 2  # a setting is unknown, unusable or contradicts another
    STORAGE = 3  # a write or sync failed, damage was found, or a later release wrote the data
    INVARIANT = 4  # an impossible state, caused by a bug; keep the data directory for the report
    NETWORK = 5  # an address cannot be bound, or the machine lacks an address or a route
    IDENTITY = 6  # the data directory is locked, of another node, or not the registered one
    REMOVED = 7  # this node is no longer a member; its node id must not be used again
    DISK_FULL = 8  # the data are intact; the node runs again when there is free space
    DESCRIPTORS = 9  # the process could open no more files; the data are intact
    INTERNAL = 70  # an unexpected error; its traceback precedes the last line
