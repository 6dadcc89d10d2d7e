"""Access control: which connections a node accepts, and what each client may do.

    node_keys     the secret of this node, and its rotation
    handshakes    checks the key of each new connection
    admission     checks every frame of a client on the loop, and counts and logs refusals
    token_frames  translates the frames of a token for engines/auth/authorizer.py, which decides
    held_frames   confirms that the state is current before a token is refused
    strangers     what other callers may do if the node serves only its own gateway

admission.py also limits the number of connections and of pending requests.
"""
