"""Keys and encryption with CURVE, and the check of the key of each new connection.

curve_keys         key pairs, and the encryption options of a socket
secret             the cluster secret: its file, the keys that it gives, and its rotation
tokens             the text of a token, and the URL of a cluster
zap                checks the key of each new connection
handshake_monitor  counts connections that fail before they send a key
connection_guard   closes new connections before they use up descriptors or memory
"""
