"""The socket of a service manager such as systemd, for nodes that tests start."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class Notifications:
    """Receives the messages that a service sends to NOTIFY_SOCKET, which is `path`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(path))

    def next(self, name: str, limit_s: float) -> str:
        """Returns the next value of this variable. Raises TimeoutError if no message arrives for
        `limit_s` seconds."""
        self._socket.settimeout(limit_s)
        while True:
            lines = self._socket.recv(4096).decode().split("\n")
            for line in lines:
                if line.startswith(f"{name}="):
                    return line.removeprefix(f"{name}=")

    def close(self) -> None:
        self._socket.close()


@contextmanager
def notifications(path: Path) -> Iterator[Notifications]:
    received = Notifications(path)
    try:
        yield received
    finally:
        received.close()
