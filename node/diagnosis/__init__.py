"""The checks of `metastore doctor` on this machine: before the start of a node, and for a backup.

before_start    checks the settings, the keys, the ports and the machine
addresses       checks whether other machines can reach the addresses
disk            checks the disk of the data directory
data_directory  checks the data directory of a stopped node quickly
backup_folder   finds the newest backup in a folder
"""
