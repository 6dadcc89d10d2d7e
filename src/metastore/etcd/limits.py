"""The limits of the gRPC server and of the HTTP server."""

MESSAGE_BYTES_MAX = 2 << 20  # of a request, as in etcd: 1.5 MiB plus 512 KiB of overhead
METADATA_BYTES_MAX = 64 << 10  # of a call; tokens that were signed with long keys need this size
STREAMS_MAX = 16_384  # open at a time per connection; etcd has no limit that matters in practice
CALLS_MAX = 65_536  # open at a time on all connections
# The total size of all requests that are served at a time. Each request needs about three times its
# size in memory until it is answered. Above this limit, the server refuses further requests, except
# small ones (REQUEST_BYTES_FREE).
REQUEST_BYTES_MAX = 256 << 20
REQUEST_BYTES_FREE = 4096
# Between two checks for unfinished input. A connection must begin HTTP/2 before the first check. A
# call with one request must not lack it at two checks. Idle connections and streams have no limit.
UNFINISHED_S = 30.0
FLUSH_S = 10.0  # for a client to read the last bytes; then the server aborts the connection

# HTTP

# For a body, or for one message in it. Sufficient for the largest gRPC request as base64, with the
# names of its fields.
BODY_BYTES_MAX = 2 * MESSAGE_BYTES_MAX
# For the bodies of all running calls, as received. Each body needs several times its size in memory
# until the call ends. Above this limit, only small bodies are accepted.
BODIES_BYTES_MAX = 128 << 20
# For one header, as for gRPC metadata; tokens with long signatures need it.
HEADER_BYTES_MAX = 64 << 10
MESSAGE_S = 40.0  # for a body, or for a message of a stream from its first byte on
KEEPALIVE_S = 3600.0  # clients keep pools of idle connections
LINGER_S = 10.0  # for the rest of a body that is too large; then the connection is closed
STOP_S = 1.0  # for running calls when the server stops
CHECK_S = 3.0  # for one request of a health check
