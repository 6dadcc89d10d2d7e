"""Access control: which connections a node accepts, and what each client may do.

    node_keys        the secret of this node, its rotation, and the check of new connections
    admission        checks every frame of a client on the loop, and counts and logs refusals
    replayed_access  whether the replay of the log has yet to reach a change of permissions
    audit            logs each administrative action and its user
    unauthenticated  what other callers may do if the node serves only its own gateway

admission.py also limits the number of connections and of pending requests.
"""
