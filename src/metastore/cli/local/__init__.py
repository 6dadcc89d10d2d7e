"""`metastore local`: a cluster of real nodes on this machine.

command    the command: start, stop, and restart one node
folders    chooses the folder and the layout of a cluster
layout     the nodes with their addresses and folders, and the file cluster.json
session    starts the nodes, waits until they serve clients, and stops them
processes  the node processes
status     whether the nodes agree on a leader, and their table
"""
