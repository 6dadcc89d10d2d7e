"""The gateway's gRPC server: decodes requests, calls the services and encodes responses.

    server             serves the listener's connections, using HTTP/2 from etcd/http2
    call               one unary or streaming call
    web_request        passes non-gRPC requests to the HTTP server
    running            tracks running calls, and aborts them when necessary
    heads              request headers, and response headers and trailers
    framing            splits, decompresses and decodes request messages
    standard_services  the health and reflection services

This package depends on the method table (metastore.etcd.calls), but not on the services.
"""
