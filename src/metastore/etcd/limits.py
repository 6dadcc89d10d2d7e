"""The limits of the gRPC server and of the HTTP server."""

from metastore.transport.limits import DEFAULT_LIMITS, RequestLimits

MESSAGE_OVERHEAD_BYTES = 512 << 10  # that a message may have above request_bytes_max, as in etcd
METADATA_BYTES_MAX = 64 << 10  # of a call; tokens that were signed with long keys need this size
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

# A body, or one message in it, may be so many times as large as a message of gRPC. This is enough
# for base64 and the names of the fields.
BODY_FACTOR = 2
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


def message_bytes_max(limits: RequestLimits = DEFAULT_LIMITS) -> int:
    """Returns the size limit of a message to the gateway of a node with these limits."""
    return limits.size_bytes + MESSAGE_OVERHEAD_BYTES
