"""A sans-I/O HTTP/2 server: takes bytes, and returns events and bytes.

    frames      constants and frame encoding (RFC 9113)
    huffman     decodes Huffman-coded strings (RFC 7541)
    fields      HPACK: decodes and encodes header fields (RFC 7541)
    requests    assembles, validates and caches request headers
    sending     streams, response frames and flow control
    connection  the connection itself, with its events and limits

No module here blocks, reads the system clock or depends on gRPC. Decision 0021 explains why this is
not left to a library.
"""
