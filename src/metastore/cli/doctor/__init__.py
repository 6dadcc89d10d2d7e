"""`metastore doctor` diagnoses a node's settings, a data directory, or a running cluster.

command         the command: chooses what to check, and prints the findings
before_start    checks the settings, keys, addresses and the machine
disk            checks the disk that holds the data directory
data_directory  checks the data directory of a stopped node, and a folder of backups
"""
