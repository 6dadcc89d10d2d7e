"""All limits of the HTTP server."""

from metastore.etcd.grpc.limits import MESSAGE_BYTES_MAX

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
