"""A sans-I/O HTTP/2 server: takes bytes, and returns events and bytes.

    frames      constants and frame encoding (RFC 9113)
    fields      decodes and encodes header fields with hpack
    requests    assembles, validates and caches request headers
    sending     streams, response frames and flow control
    connection  the connection itself, with its events and limits; parses frames with hyperframe

No module here blocks, reads the system clock or depends on gRPC. docs/internals/gateway.md#http2
explains which parts are left to libraries.
"""
