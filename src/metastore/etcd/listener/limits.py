"""All limits of the port, and the number of file descriptors for its connections."""

from metastore.base import system

CONNECTIONS_MAX = 10_000
BACKLOG = 1024  # connections that wait to be accepted
# For the headers of the first HTTP/1.1 request, or the preface of HTTP/2. The TLS handshake has the
# same time in addition.
FIRST_BYTES_S = 20.0
CLOSE_S = 1.0  # for the connections to end
LEFT_LOOK_S = 2.0  # between two checks whether a client has left while its connection is not read
KEEPALIVE_IDLE_S = 30  # of TCP, to detect clients that disappeared without closing the connection
KEEPALIVE_COUNT = 4
# Without a TCP acknowledgement of sent data, until the client counts as disappeared.
UNACKNOWLEDGED_S = KEEPALIVE_IDLE_S * (KEEPALIVE_COUNT + 1)
UNACKNOWLEDGED_LOOK_S = 30.0  # between two checks of all connections

DESCRIPTORS_KEPT = 128  # for all other files of the process


def connections_possible(wanted: int) -> int:
    """Returns for how many of the `wanted` connections the process has file descriptors. Raises the
    soft limit of open files first if necessary and allowed."""
    return max(1, system.allow_descriptors(wanted + DESCRIPTORS_KEPT) - DESCRIPTORS_KEPT)
