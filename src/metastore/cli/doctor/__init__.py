"""`metastore doctor` finds problems before a start, in a data directory, and in a cluster.

command         the command: chooses what to check, and prints the findings
before_start    checks the settings, the keys, the addresses and the machine
disk            checks the disk of the data directory
data_directory  checks the data directory of a stopped node, and a folder of backups
"""
