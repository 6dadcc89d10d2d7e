"""Messages between nodes.

peer_transport    sends and receives the messages of one node
peer_connection   the connection to one peer, which tries several addresses
peer_header       the header of every message, and the check of the sender
contract          the interface of a transport
"""
