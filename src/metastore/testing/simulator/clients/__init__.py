"""The real client library, running with simulated time and a simulated network.

environment      the simulated environment of the library; channels.py has its connections
blocking_client  a blocking Client, for tests and for metastore.testing
load             the clients of a run, with random operations
agent            the base of these clients; stepping.py runs their requests with events
worker           reads and writes keys; operations.py draws the operations
lease_holder     holds leases
watcher          watches all keys
observations     compares what all clients have seen
records          records the operations for metastore.testing.histories
"""
