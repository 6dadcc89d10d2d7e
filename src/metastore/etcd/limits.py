"""The limits of the gRPC server and of the HTTP server."""

from metastore.transport.limits import DEFAULT_LIMITS, RequestLimits

# A gRPC message may exceed request_bytes_max by this much, as in etcd.
MESSAGE_OVERHEAD_BYTES = 512 << 10
# Maximum size of a call's metadata; fits tokens signed with long keys.
METADATA_BYTES_MAX = 64 << 10
CALLS_MAX = 65_536  # maximum number of concurrent calls in each server (gRPC and HTTP)
# The total size of all requests that are served at a time. Each request needs about three times its
# size in memory until it is answered. Above this limit, the server refuses further requests, except
# small ones (REQUEST_BYTES_EXEMPT).
REQUEST_BYTES_MAX = 256 << 20
REQUEST_BYTES_EXEMPT = 4096
# Between two checks for unfinished input. A connection must begin HTTP/2 before the first check. A
# call with one request must not lack it at two checks. Idle connections and streams have no limit.
UNFINISHED_S = 30.0
FLUSH_S = 10.0  # time for a client to read the last bytes before its connection is aborted

# HTTP

# A body, or one message in it, may be so many times as large as a message of gRPC. This is enough
# for base64 and the names of the fields.
BODY_FACTOR = 2
# For the bodies of all running calls, as received. Each body needs several times its size in memory
# until the call ends. Above this limit, only small bodies are accepted.
BODIES_BYTES_MAX = 128 << 20
# For one header, as for gRPC metadata; tokens with long signatures need it.
HEADER_BYTES_MAX = 64 << 10
# The timeout for receiving a request body or one message of a stream. For a streamed message, the
# timer starts at its first byte.
MESSAGE_S = 40.0
KEEPALIVE_S = 3600.0  # idle timeout; long, because clients pool their connections
LINGER_S = 10.0  # how long an oversized body is drained before the connection is closed
STOP_S = 1.0  # grace period for running calls when the server stops
CHECK_S = 3.0  # timeout of each request that a health check makes


def message_bytes_max(limits: RequestLimits = DEFAULT_LIMITS) -> int:
    """Returns the size limit of a message to the gateway of a node with these limits."""
    return limits.size_bytes + MESSAGE_OVERHEAD_BYTES
