"""A client's connections to the nodes. The threaded and asyncio clients share this code.

driver         sends requests and receives replies, in the threads of the callers
routing        the only module that decides about retries
sessions       numbers the writes, so that retries are safe
quorum_reads   collects the confirmations that make a read linearizable in one round trip
watch_manager  moves a watch to another node if its node fails; watch_state has its position
leader_route   chooses between the leader and a node that forwards to it
pool           opens, checks and replaces the connections
timelines      decides whether to follow a store that was restored or replaced
discovery      the members, the leader and the timeline, as the nodes have reported them
diagnosis      explains an outage, in error texts and in the log
connection     one connection, and the requests that wait on it
health         detects a node that has stopped responding
request        one request, its progress and its errors
environment    the interfaces to clocks and sockets, which the simulator replaces
sockets        the real sockets; client_keys.py has their keys
local_channel  the connection to the Unix socket of a folder
"""
