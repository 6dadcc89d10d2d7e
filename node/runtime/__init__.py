"""The running node: one loop that drives the Raft core, and what the loop needs for this.

    loop                         the main loop, which shows the order of a turn
    node                         creates all components of a node, and owns them
    message_filter               decides which messages the core may process; uses voting_rules.py
    failover                     decides whether a closed connection means that the leader is down
    effects                      carries out the work that the core returns in a Ready
    disk                         the disk thread: makes entries durable
    outbox                       collects the messages to other nodes during a turn
    ticks                        the time of the node
    shutdown                     stops the node in an orderly way
    environment                  the interfaces to clocks, sockets and threads
    system_environment, sockets  the real environment; the simulator has another one

wake_queue.py is the inbox through which other threads send results to the loop.
"""
