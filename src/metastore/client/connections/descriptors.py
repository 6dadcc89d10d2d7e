"""Whether the process can open enough file descriptors for another ZeroMQ socket.

If libzmq cannot open a file descriptor, it ends the whole process with SIGABRT. So the client
checks the limit before it creates a socket.
"""

import os
from contextlib import suppress

# The first socket of a process also needs those of the context and its threads.
PIPES_NEEDED = 16  # two descriptors each
NO_ROOM = (
    "this process has too few file descriptors left for a connection; close some, or raise the "
    "limit (ulimit -n)"
)


def has_room() -> bool:
    """Tries to open more than one socket needs, because another thread may open some before the
    socket is made."""
    opened: list[int] = []
    with suppress(OSError):
        for _ in range(PIPES_NEEDED):
            opened += os.pipe()
    for descriptor in opened:
        os.close(descriptor)
    return len(opened) == 2 * PIPES_NEEDED
