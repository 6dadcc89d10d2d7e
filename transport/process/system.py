"""The calls that differ between Linux and macOS. No other module chooses by the operating system.

Each function looks for the call of Linux when it runs, and otherwise uses a portable way.
"""

import os
import select
import socket
import struct
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

SOCKET_PATH_BYTES_MAX = 100  # macOS allows 103, and Linux 107
_SOL_LOCAL, _LOCAL_PEERPID = 0, 2  # of macOS, in <sys/un.h>


def peer_process_id(link: socket.socket) -> int:
    """Returns the id of the process at the other end of a Unix socket, as the kernel reports it.
    Returns 0 if this process cannot see the other one, which then runs in another container."""
    try:
        if hasattr(socket, "SO_PEERCRED"):
            credentials = link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            return int(struct.unpack("iII", credentials)[0])
        return link.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    except OSError:
        return 0


def watch_process_end(process_id: int) -> int | None:
    """Returns a new descriptor that becomes readable when the process has ended, or None if this
    system cannot report that. Raises ProcessLookupError if the process has ended already."""
    try:
        if hasattr(os, "pidfd_open"):
            return os.pidfd_open(process_id)
        if hasattr(select, "kqueue"):
            return _watch_with_kqueue(select, process_id)
    except ProcessLookupError:
        raise
    except OSError:  # an old kernel, or a sandbox
        pass
    return None


def _watch_with_kqueue(calls: Any, process_id: int) -> int:
    with closing(calls.kqueue()) as queue:
        queue.control(
            [calls.kevent(process_id, calls.KQ_FILTER_PROC, fflags=calls.KQ_NOTE_EXIT)], 0
        )
        return os.dup(queue.fileno())


@contextmanager
def short_path(path: Path) -> Iterator[str]:
    """Yields a name of the file that is short enough for the address of a Unix socket."""
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        yield str(path)
        return
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # TMPDIR can be too long itself
        os.symlink(path.parent, f"{folder}/to")
        yield f"{folder}/to/{path.name}"
