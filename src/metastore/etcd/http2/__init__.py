"""The server side of HTTP/2 without input or output: takes bytes, returns events and bytes.

    frames      constants, and the encoding of a frame (RFC 9113)
    huffman     the decoder of Huffman-coded strings (RFC 7541)
    fields      HPACK: decodes and encodes header fields (RFC 7541)
    requests    assembles, checks and caches the header fields of requests
    sending     streams, the frames of their responses, and the windows of the client
    connection  the connection itself, with its events and all limits

No module here waits, reads the system clock or depends on gRPC. Decision 0021 explains why no
library does this work.
"""
