"""The real client library, running with simulated time and a simulated network.

environment   the simulated environment of the library, and a blocking Client in it
load          the clients of a run, and the check of what they saw
agent         the base of these clients
worker        reads and writes keys, and records the operations
lease_holder  holds leases
watcher       watches all keys
"""
