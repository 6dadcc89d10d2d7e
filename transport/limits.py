"""All limits of the transport, and the conditions that they must satisfy together.

Sizes in bytes apply to one frame, unless the name or a comment names something else. Queue lengths
are ZeroMQ messages per connection. Times are in milliseconds, unless the name contains "seconds".
"""

from metastore.transport.errors import invariant

# Peers. A message contains everything that one turn of the loop sends to one peer: entries of at
# most APPEND_BYTES_MAX, and small messages. The queues are short on purpose. If a queue is full,
# the message is dropped and counted, and Raft's progress falls back to probing. A long queue would
# only deliver outdated messages (libzmq#2037).
APPEND_BYTES_MAX = 1 << 20
PEER_PAYLOAD_BYTES_MAX = 8 << 20
PEER_SEND_QUEUE_MAX = 128
PEER_RECEIVE_QUEUE_MAX = 256
PEER_DRAIN_BYTES_MAX = 16 << 20  # of all messages that one drain() returns
VERDICT_QUEUE_MAX = 16  # refusals that a node sends back to a peer

# Clients.
# The size limit of one request: etcd's default limit, plus room for headers and the encoding.
REQUEST_BYTES_MAX = (1536 + 16) * 1024
CLIENT_FRAME_OVERHEAD_BYTES = 64
CLIENT_FRAME_BYTES_MAX = REQUEST_BYTES_MAX + CLIENT_FRAME_OVERHEAD_BYTES
ANSWER_FRAME_BYTES_MAX = 64 << 20  # the largest reply to a client; larger ranges are read in pages
ANSWER_KEYS_MAX = 100_000  # can be read before a waiting client or follower times out
COUNTED_ANSWER_BYTES = 16 << 10  # the queue of a connection holds at most 2 MiB of smaller replies
LARGE_ANSWER_BYTES = 2 << 20  # from this size on, a reply is large; pages of a scan are smaller
UNSENT_BYTES_MAX = 128 << 20  # of a node's replies; above it, large replies and slow clients wait
CLIENT_FRAMES_MAX = 1024  # in one ZeroMQ message
CLIENT_SEND_QUEUE_MAX = 128
CLIENT_RECEIVE_QUEUE_MAX = 128
CLIENT_DRAIN_BYTES_MAX = 16 << 20

# Status.
STATUS_REQUEST_BYTES_MAX = 4096
STATUS_QUEUE_MAX = 64

# Snapshots.
SNAPSHOT_CHUNK_BYTES = 256 << 10
SNAPSHOT_WINDOW_CHUNKS = 8
SNAPSHOT_META_BYTES_MAX = 64 << 10
SNAPSHOT_SILENCE_MS = 1_000  # after this time without a reply, the sender repeats its offer
SNAPSHOT_STALL_MS = 15_000  # after this time without progress, the sender gives up
SNAPSHOT_CLOSE_MS = 5_000  # how long a stopping node waits for work on a snapshot file

# Backups.
BACKUP_PIECE_BYTES_MAX = 256 << 10

# Connections.
RECONNECT_MS = 20
RECONNECT_MS_MAX = 40  # a node that has started waits this long for the connections of its peers
CONNECT_TIMEOUT_MS = 1_000  # limits the wait if the network drops the first packet (SYN)
HANDSHAKE_TIMEOUT_MS = 2_000  # a connection without a ZMTP handshake is closed
UNACKNOWLEDGED_MS_MAX = 3_000  # TCP gives up on a silent peer, instead of retrying for minutes
KEEPALIVE_IDLE_SECONDS = 5
KEEPALIVE_INTERVAL_SECONDS = 2
KEEPALIVE_COUNT = 3
LISTEN_BACKLOG = 256
CURVE_OVERHEAD_BYTES = 33  # added to an encrypted frame: name, number, authentication tag, flags

# Limits at the accept (connection_guard.py). A connection gets none of the last descriptors of the
# process, unless its socket has only a few connections. So clients cannot lock out peers and status
# requests. The other 256 reserved descriptors are for storage and for outgoing connections.
DESCRIPTORS_RESERVED = 384
CONNECTIONS_GUARANTEED = 32  # for each of the four listening sockets
# Unfinished handshakes of one socket. libzmq has one frame limit before and after the handshake, so
# each of them can hold a frame of the largest size.
PEER_HANDSHAKES_MAX = 8
HANDSHAKES_MAX = 128

# Limits of the listening socket for clients. The node refuses a client that exceeds them, so that
# the other clients are not affected.
CONNECTIONS_MAX = 10_000  # connected clients; a default, which the settings can change
REQUESTS_IN_FLIGHT_MAX = 4096  # requests of one connection that have no reply yet

# Limits for the data about unknown senders, so that hostile headers and keys cannot fill memory.
STRANGERS_MAX = 64
STRANGERS_FORGOTTEN_SECONDS = 3_600  # after STRANGERS_MAX log entries, no new ones for this time
REFUSAL_REASONS_MAX = 64  # refusal reasons with a counter of their own

# Keys. The number of events that a thread handles before it checks whether it must stop.
ZAP_QUESTIONS_PER_TURN = 64
HANDSHAKE_EVENTS_PER_TURN = 250_000  # all events of a flood within HANDSHAKE_TIMEOUT_MS

invariant(APPEND_BYTES_MAX * 2 <= PEER_PAYLOAD_BYTES_MAX, "an append fits with room to spare")
invariant(REQUEST_BYTES_MAX * 2 <= PEER_PAYLOAD_BYTES_MAX, "a request always fits a peer message")
invariant(PEER_PAYLOAD_BYTES_MAX <= PEER_DRAIN_BYTES_MAX, "one drain can take the largest message")
invariant(CLIENT_FRAME_BYTES_MAX <= CLIENT_DRAIN_BYTES_MAX, "one drain can take the largest frame")
invariant(
    CLIENT_FRAMES_MAX <= REQUESTS_IN_FLIGHT_MAX, "one full message is not too much for a connection"
)
invariant(RECONNECT_MS <= RECONNECT_MS_MAX, "the first reconnect is the fastest")
invariant(REQUEST_BYTES_MAX < LARGE_ANSWER_BYTES, "any single key is read by a small answer")
invariant(
    SNAPSHOT_SILENCE_MS * 3 <= SNAPSHOT_STALL_MS, "a transfer is offered again before it fails"
)
invariant(
    SNAPSHOT_META_BYTES_MAX < SNAPSHOT_CHUNK_BYTES, "the frame limit of a chunk covers an offer"
)
invariant(
    BACKUP_PIECE_BYTES_MAX < ANSWER_FRAME_BYTES_MAX, "a piece of a backup fits what a client takes"
)
