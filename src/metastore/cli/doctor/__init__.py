"""`metastore doctor` finds problems before a start, in a data directory, and in a cluster.

command   the command: chooses what to check, and prints the findings
machine   checks settings, data directories and backups, with the code of the node
"""
