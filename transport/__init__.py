"""The sockets between nodes, clients and tools, and the format of everything that they carry.

    protocol/                frames and operations that clients and nodes share
    client_socket            the socket for clients, which also finds clients that do not read
    request_client           a blocking connection to that socket, for short exchanges
    peers/                   messages between nodes
    snapshots/               sends snapshot files between nodes
    status_socket            answers status requests, in its own thread (socket_thread.py)
    sockets                  creates all ZeroMQ sockets; dialing.py and host_names.py connect them
    free_ports               finds free ports for local nodes
    poller                   waits until a socket has messages
    addresses, urls          addresses of MetaStore, and URLs of etcd
    encryption/              checks the keys of connections; refusals.py counts refused ones
    limits, errors           all limits and exceptions; counters.py counts by peer and reason

This package does not depend on Raft.
"""
