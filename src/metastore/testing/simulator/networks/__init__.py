"""The simulated networks between nodes, and between clients and nodes.

conditions        the delays, losses and other properties of a network
peer_network      messages between nodes, over memory_transport.py
snapshot_network  snapshot files between nodes
client_network    connections between clients and nodes
"""
