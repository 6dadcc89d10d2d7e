"""The server side of HTTP/2 without input or output: takes bytes, returns events and bytes.

    frames      constants, and the encoding of a frame (RFC 9113)
    huffman     the decoder of Huffman-coded strings (RFC 7541)
    fields      HPACK: decodes and encodes header fields (RFC 7541)
    requests    checks of the header fields of a request
    blocks      header fields that span several frames, and a cache of repeated requests
    streams     one request and its response, with flow control
    sending     the frames of responses, and the windows of the client
    events      what ServerConnection.receive returns
    connection  the connection itself, with all limits

No module here waits, reads the system clock or depends on gRPC.
"""
