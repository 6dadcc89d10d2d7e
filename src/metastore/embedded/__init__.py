"""`metastore.open(folder)`: an application's processes share one node, which starts on demand.

opening      the `open` function, which chooses between a folder and a remote cluster
aio          the same for asyncio
attachment   one process's link to the folder's node; starts and restarts the node
files        the files in a folder, and the control messages on its socket
permissions  who may use a folder, and the modes of its files
launcher     entry point of the node process: takes the lock, or takes over from the running node
host         runs the node with the folder's settings, and reports failures
control      the thread in the node process that accepts connections and monitors the users

The first three modules run in the application, and the last three in the node process. See
docs/decisions/0025 for the rationale.
"""
