"""`metastore.open(folder)`: an application's processes share one node, which starts on demand.

The lifecycle consists of two state machines, which use neither I/O nor a clock:

messages        the control messages between the processes
client_machine  the states of a process that uses the folder
node_machine    the states of a process that runs its node

In the application:

opening         the `open` function, which chooses between a folder and a remote cluster
aio             the same for asyncio
attachment      drives the ClientStateMachine: connects to the node, and starts and restarts it
spawning        starts the node's process

In the node process:

launcher        the entry point; drives the NodeStateMachine until it has the lock and the socket
settings        combines the user's settings with the folder's, and checks them
node_runner     runs the node, and records its start or its refusal in the folder
control         the thread that drives a running node's NodeStateMachine, and monitors the users
upkeep          corrects the modes of the files, replaces lost sockets, and rotates the log

In both:

files           the files in a folder
control_socket  the folder's socket, and the connections that carry control messages
progress        how a node shows that it is loading its data, and how other processes wait for it
permissions     who may use a folder, and the modes of its files

See docs/internals/runtime.md#the-node-of-a-folder for the rationale.
"""
