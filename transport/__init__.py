"""The sockets between nodes, clients and tools, and the format of everything that they carry.

    protocol/                frames and operations that clients and nodes share
    client_socket            the socket for clients, which also finds clients that do not read
    local_socket             the same frames on the Unix socket of a folder
    lease_marks              the record locks with which the users of a folder protect leases
    request_client           a blocking connection to that socket, for short exchanges
    peers/                   messages between nodes
    snapshots/               sends snapshot files between nodes
    status_socket            serves status requests, in its own thread (socket_thread.py)
    sockets                  creates all ZeroMQ sockets; dialing.py connects them
    free_ports               finds free ports for local nodes
    poller                   waits until a socket has messages
    addresses                the addresses of nodes, of sockets and of HTTP servers
    encryption/              keys, the cluster secret and tokens
    zap                      checks the keys of new connections
    handshake_monitor        finds failed handshakes; connection_guard.py limits new connections
    refusals                 counts and logs refused connections
    limits, errors           all limits and exceptions; counters.py counts by peer and reason

This package does not depend on Raft.
"""
