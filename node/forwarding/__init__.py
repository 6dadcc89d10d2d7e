"""Forwards requests of clients that cannot reach the leader, and returns the replies.

    forwarder  on a follower: sends requests to the leader, and replies to the clients
    forwarded  on the leader: handles clients of other nodes as if they were connected here

The leader receives the public key of each forwarded client. So the leader also checks the client's
permissions and limits. Each request is accepted at most once, and the requests of a client stay
in order, even if the network loses or repeats messages. See
docs/internals/raft.md#redirects-and-forwarding.
"""
