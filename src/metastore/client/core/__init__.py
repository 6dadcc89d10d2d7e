"""The core of a client: its state, its calls for keys, and the cluster that it connects to.

core_client         the threaded client without its recipes, which is enough for most commands
base_client         the state that the threaded and the asyncio client share
raft_status         `get_raft_status`: the term and the leader as one node sees them
target              selects the cluster from arguments or variables
system_environment  the real sockets, threads and clock, which the simulator replaces
"""
