"""Keys and encryption with CURVE.

curve_keys         key pairs, and the encryption options of a socket
secret             the cluster secret: its file, the keys that it gives, and its rotation
tokens             the text of a token, and the URL of a cluster
"""
