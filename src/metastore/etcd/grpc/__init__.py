"""The gRPC server of the gateway: decodes requests, calls the services and encodes responses.

    server             serves the connections of the listener, with HTTP/2 from etcd/http2
    call               one call, with single messages or with streams
    web_request        passes a request that is not gRPC to the HTTP server
    running            counts all running calls, and ends calls that must not continue
    heads              the headers of a request, and the headers and trailers of a response
    framing            separates, decompresses and decodes the messages of a request
    standard_services  health and reflection, for tools

This package uses the table of methods (metastore.etcd.calls), but not the services themselves.
"""
