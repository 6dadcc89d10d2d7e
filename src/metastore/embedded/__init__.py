"""`metastore.open(folder)`: the processes of a program share one node, which starts when needed.

opening      the function `open`; it decides between a folder and a cluster that runs elsewhere
aio          the same for asyncio
attachment   the link of one process to the node of a folder; starts the node, and starts it again
files        the files of a folder, and the messages on its control socket
host         the process of the node: takes the lock, runs the node, and reports its failure
control      the thread of that process that serves the control socket, and watches the users

The first three run in the program, and the last two in the process of the node.
docs/decisions/0025 has the reasons.
"""
