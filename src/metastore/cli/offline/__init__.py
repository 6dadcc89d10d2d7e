"""The commands for the data directory of a stopped node. The code is in metastore.offline.

inspection      `metastore inspect` shows the contents, or verifies them
restore         `metastore restore` creates a member of a new cluster from a backup
restore_target  decides from flags and settings which member that is
recover         `metastore recover` continues with one node after the loss of a majority
audit           records a restore or a recovery for the log of the node
"""
