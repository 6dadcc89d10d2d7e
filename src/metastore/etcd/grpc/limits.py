"""Every limit of the gRPC server."""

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
