"""`metastore.open(folder)`: the processes of a program share one node, which starts when needed.

opening      the function `open`; it decides between a folder and a cluster that runs elsewhere
aio          the same for asyncio
attachment   the link of one process to the node of a folder; starts the node, and restarts it
files        the files of a folder, and the control messages on its socket
permissions  who may use a folder, and the modes of the files in it
launcher     the start of the node's process: takes the lock, or takes over from the running node
host         runs the node with the settings of the folder, and reports its failure
control      the thread of that process that accepts connections, and watches the users

The first three run in the program, and the last three in the process of the node.
docs/decisions/0025 has the reasons.
"""
