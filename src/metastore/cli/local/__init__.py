"""`metastore local`: a cluster of real nodes on this machine.

command    starts the nodes, waits until they serve clients, and stops them
folders    chooses the folder and the layout of a cluster
layout     the nodes with their addresses and folders, and the file cluster.json
processes  the node processes
status     checks that the nodes agree on a leader, and formats their status table
"""
