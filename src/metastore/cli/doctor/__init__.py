"""`metastore doctor` finds problems before a start, in a data directory, and in a cluster.

command         the command: chooses what to check, and prints the findings
machine         checks settings, data directories and backups, with the code of the node
before_start    checks the settings, the keys, the ports and the machine
addresses       checks whether other machines can reach the addresses
disk            checks the disk of the data directory
data_directory  checks the data directory of a stopped node quickly
backup_folder   finds the newest backup in a folder
"""
