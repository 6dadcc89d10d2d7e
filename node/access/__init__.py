"""Access control: which connections a node accepts, and what each client may do.

    node_keys    the secret of this node, and its rotation
    handshakes   checks the key of each new connection
    permissions  decides which frames the role and the prefixes of a client allow
    admission    checks every frame of a client on the loop, and counts and logs refusals

admission.py also limits the number of connections and of pending requests.
"""
