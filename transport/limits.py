"""All limits of the transport, and the conditions that they must satisfy together.

Sizes in bytes apply to one frame, unless the name or a comment names something else. Queue lengths
are ZeroMQ messages per connection. Times are in milliseconds, unless the name contains "seconds".
"""

from typing import NamedTuple

from metastore.transport.errors import invariant

# Peers. A message contains everything that one turn of the loop sends to one peer: entries of at
# most APPEND_BYTES_MAX, and small messages. The queues are short on purpose. If a queue is full,
# the message is dropped and counted, and Raft's progress falls back to probing. A long queue would
# only deliver outdated messages (libzmq#2037).
APPEND_BYTES_MAX = 1 << 20
# Does not depend on a setting, because every member must receive what any other one has accepted.
PEER_PAYLOAD_BYTES_MAX = (10 << 20) + (512 << 10)
PEER_SEND_QUEUE_MAX = 128
PEER_RECEIVE_QUEUE_MAX = 256
PEER_DRAIN_BYTES_MAX = 16 << 20  # PeerTransport.drain() stops after receiving this many bytes
VERDICT_QUEUE_MAX = 16  # maximum queued verdicts (replies that accept or refuse a peer)

# Clients. The limits of a request are settings of each node, see RequestLimits.
# The allowed range of the setting request_bytes_max. etcd recommends at most 10 MiB.
SETTING_BYTES_MIN, SETTING_BYTES_MAX = 1 << 10, 10 << 20
SETTING_OPERATIONS_MAX = 16_384
# The comparisons and operations in all transactions of one request, five per top-level operation.
# The size of a request alone would allow 300,000, which would block every node for seconds.
TXN_ITEMS_MAX = 20_480
REQUEST_HEADROOM_BYTES = 16 << 10  # extra space for a request's headers and encoding
# The largest request that any setting allows.
REQUEST_BYTES_MAX = SETTING_BYTES_MAX + REQUEST_HEADROOM_BYTES
CLIENT_FRAME_OVERHEAD_BYTES = 64
CLIENT_FRAME_BYTES_MAX = REQUEST_BYTES_MAX + CLIENT_FRAME_OVERHEAD_BYTES
REPLY_FRAME_BYTES_MAX = 64 << 20  # the largest reply to a client; larger ranges are read in pages
REPLY_KEYS_MAX = 100_000  # maximum keys per reply, so that a read cannot stall the node
# Smaller replies are not counted as unsent bytes, because a connection's queue holds at most 2 MiB
# of them.
COUNTED_REPLY_BYTES = 16 << 10
LARGE_REPLY_BYTES = 2 << 20  # replies above this size count as large; see UNSENT_BYTES_MAX
# Once a node's unsent replies reach this size, it refuses reads that need a large reply, and may
# drop replies to slow clients.
UNSENT_BYTES_MAX = 128 << 20
CLIENT_FRAMES_MAX = 1024  # maximum number of frames in one ZeroMQ message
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
SNAPSHOT_SILENCE_MS = 1_000  # how long the sender waits for a reply before offering the file again
SNAPSHOT_STALL_MS = 15_000  # after this time without progress, the sender gives up
SNAPSHOT_CLOSE_MS = 5_000  # how long a stopping node waits for each snapshot thread to finish

# Backups.
BACKUP_PIECE_BYTES_MAX = 256 << 10

# Connections.
RECONNECT_MS = 20
RECONNECT_MS_MAX = 40  # maximum reconnect backoff; short, so peers reach a restarted node quickly
CONNECT_TIMEOUT_MS = 1_000  # limits the wait if the network drops the first packet (SYN)
HANDSHAKE_TIMEOUT_MS = 2_000  # a connection is closed if its ZMTP handshake takes longer
# libzmq reports this timeout like a wrong key, so only the duration shows that a node hangs. The
# two sides do not start their timers together.
HANDSHAKE_SLOW_S = 0.9 * HANDSHAKE_TIMEOUT_MS / 1000
UNACKNOWLEDGED_MS_MAX = 3_000  # TCP drops a connection if data stays unacknowledged this long
KEEPALIVE_IDLE_SECONDS = 5
KEEPALIVE_INTERVAL_SECONDS = 2
KEEPALIVE_COUNT = 3
LISTEN_BACKLOG = 256
CURVE_OVERHEAD_BYTES = 33  # CURVE adds a command name, nonce, MAC and flags to each frame

# Limits at the accept (connection_guard.py). A connection gets none of the last descriptors of the
# process, unless its socket has only a few connections. So clients cannot lock out peers and status
# requests. The other 256 reserved descriptors are for storage and for outgoing connections.
DESCRIPTORS_RESERVED = 384
# Each of the four listening sockets accepts this many connections even when file descriptors are
# scarce.
CONNECTIONS_GUARANTEED = 32
# Unfinished handshakes of one socket. libzmq has one frame limit before and after the handshake, so
# each of them can hold a frame of the largest size. A socket with larger frames allows fewer.
HANDSHAKES_MAX = 128
HANDSHAKES_BYTES_MAX = 195 << 20
PEER_HANDSHAKES_BYTES_MAX = 64 << 20

# Limits of the listening socket for clients. The node refuses a client that exceeds them, so that
# the other clients are not affected.
CONNECTIONS_MAX = 10_000  # the default limit on connected clients
REQUESTS_IN_FLIGHT_MAX = 4096  # maximum number of unanswered requests per connection

# Limits for the data about unknown senders, so that hostile headers and keys cannot fill memory.
REFUSED_SENDERS_MAX = 64
# After REFUSED_SENDERS_MAX refused senders were logged, no more are logged for this long.
REFUSED_SENDERS_FORGOTTEN_SECONDS = 3_600
REFUSAL_REASONS_MAX = 64  # maximum number of refusal reasons that are counted separately

# Keys. The number of events that a thread handles before it checks whether it must stop.
ZAP_REQUESTS_PER_TURN = 64
# Enough to drain all events that a connection flood causes within HANDSHAKE_TIMEOUT_MS.
HANDSHAKE_EVENTS_PER_TURN = 250_000


class RequestLimits(NamedTuple):
    """The limits of one node for the requests of clients, with the defaults of etcd.

    A node checks these limits before a request reaches the log. Nothing after that point may depend
    on them, because the members can have different values."""

    size_bytes: int = 1536 << 10  # maximum request size, from the `request_bytes_max` setting
    txn_operations: int = 128  # maximum operations per transaction branch (`txn_operations_max`)

    @property
    def encoded_bytes(self) -> int:
        """The limit for an encoded request with its headers."""
        return self.size_bytes + REQUEST_HEADROOM_BYTES

    @property
    def frame_bytes(self) -> int:
        """The node closes a connection on which a larger frame arrives."""
        return self.encoded_bytes + CLIENT_FRAME_OVERHEAD_BYTES

    @property
    def txn_items(self) -> int:
        """The limit for the comparisons and operations in all transactions of a request. It always
        allows one transaction whose three lists are full."""
        return max(TXN_ITEMS_MAX, 3 * self.txn_operations)

    def too_large(self, size_bytes: int) -> str:
        """Returns the error text for a request of this size."""
        return (
            f"the request has {size_bytes} bytes, but the node accepts at most {self.size_bytes}; "
            "send fewer operations at a time, split a large value across several keys, or raise "
            "the request_bytes_max setting on all nodes"
        )

    def too_many_steps(self) -> str:
        return (
            "a transaction has too many operations; the node accepts at most "
            f"{self.txn_operations} (setting txn_operations_max)"
        )


DEFAULT_LIMITS = RequestLimits()

invariant(APPEND_BYTES_MAX * 2 <= PEER_PAYLOAD_BYTES_MAX, "a peer message can hold two appends")
invariant(
    REQUEST_BYTES_MAX + (256 << 10) <= PEER_PAYLOAD_BYTES_MAX,
    "a request always fits a peer message, together with the small messages of its turn",
)
invariant(PEER_PAYLOAD_BYTES_MAX <= PEER_DRAIN_BYTES_MAX, "one drain can take the largest message")
invariant(CLIENT_FRAME_BYTES_MAX <= CLIENT_DRAIN_BYTES_MAX, "one drain can take the largest frame")
invariant(
    CLIENT_FRAMES_MAX <= REQUESTS_IN_FLIGHT_MAX, "one full message is not too much for a connection"
)
invariant(RECONNECT_MS <= RECONNECT_MS_MAX, "the first reconnect is the fastest")
invariant(DEFAULT_LIMITS.encoded_bytes < LARGE_REPLY_BYTES, "by default, one key is a small reply")
invariant(REQUEST_BYTES_MAX * 3 < REPLY_FRAME_BYTES_MAX, "an event with its previous value fits")
invariant(
    SNAPSHOT_SILENCE_MS * 3 <= SNAPSHOT_STALL_MS, "a transfer is offered again before it fails"
)
invariant(
    SNAPSHOT_META_BYTES_MAX < SNAPSHOT_CHUNK_BYTES, "the frame limit of a chunk covers an offer"
)
invariant(BACKUP_PIECE_BYTES_MAX < REPLY_FRAME_BYTES_MAX, "a backup chunk fits in a reply frame")
