"""The single port for clients, as in etcd: gRPC and HTTP/1.1, with or without TLS.

    listener            the listening sockets, and the number of connections
    protocol_detection  a new connection: TLS, and the first bytes, which select the server
    tls                 certificates from files, read again when they change
    peers               the address and the certificate name of a client
    limits              the number of connections, and the time for each step

The package reads only the first bytes of a connection.
"""
