"""The connections of a client to the nodes. The threaded and the asyncio client share them.

    driver                       sends requests and receives replies, in the threads of the callers
    pending_request              one request: its operations, its progress and its result
    routing                      selects the node, and is the only module that decides about retries
    error_mapping                converts failures to the errors of the client
    discovery                    the members and the leader, as reported by the nodes
    sessions                     numbers the writes, so that a repeated write is applied once
    connection_pool, connection  the open connections, and one of them
    environment                  the interfaces to clocks and sockets, which the simulator replaces
    system_environment, sockets  the real clocks and sockets; client_keys.py has the keys

For special cases: descriptors (open files), greenlets (gevent).
"""
