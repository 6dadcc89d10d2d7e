"""The thresholds for the warnings of `metastore doctor`.

The checks before the start of a node and the checks of a running cluster use the same thresholds.
A cluster still works above a maximum or below a minimum, but an operator should act soon.
"""

SYNC_MS_MAX = 100  # a sync of the log; every write waits for one on a majority of the nodes
FREE_BYTES_MIN = 1 << 30  # on the disk of data_dir; a full disk stops the node
CERTIFICATE_DAYS_MIN = 30  # until a certificate ends
DESCRIPTORS_SHARE_MAX = 0.8  # open file descriptors, as a share of their limit
