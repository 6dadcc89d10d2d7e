"""The gRPC server of the gateway: decodes requests, calls the services and encodes responses.

    server      serves the connections that etcd/listener accepts
    connection  the connection of one client, with HTTP/2 from etcd/http2
    unary_call  a call with one message in each direction
    stream_call a call with a stream of messages
    call        the common beginning and end of both
    web_request passes a request that is not gRPC to the HTTP server
    running     counts all running calls, and ends calls that must not continue
    heads       the headers of a request, and the headers and trailers of a response
    framing     the messages in the content of a request, compressed or not
    decoding    decodes messages, and describes malformed ones with the texts of etcd
    limits      limits for sizes, numbers and times
    health      grpc.health.v1: SERVING while the node has a leader
    reflection  lists the services, for tools

This package uses the table of methods (metastore.etcd.calls), but not the services themselves.
"""
