"""Maintains the folder of a running node: the modes of its files, its sockets and its log.

The folder is the working directory. As in control.py, nothing is imported lazily.
"""

import logging
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from metastore.base.private_files import share_new_files
from metastore.embedded import control_socket, files
from metastore.embedded.permissions import Access

LOG = logging.getLogger("metastore.folder")
LOG_BYTES_MAX = 5 << 20


class FolderUpkeep:
    """Creates the folder's sockets again when necessary, and leaves serving them to its owner.

    `replace_listener` must duplicate the socket that it gets, and `serve_status` takes it over."""

    def __init__(
        self,
        replace_listener: Callable[[socket.socket], None],
        serve_status: Callable[[socket.socket], None],
    ) -> None:
        self._replace_listener = replace_listener
        self._serve_status = serve_status
        self.access = Access.of(Path())
        share_new_files(self.access.mode)
        # The folder can have changed since the launcher or a former node created the socket.
        self._is_outdated = not self.access.fits_socket(files.SOCKET)

    def listen_for_status(self) -> None:
        """Creates the status socket. Raises OSError."""
        self._serve_status(control_socket.listen(files.STATUS, self.access))

    def maintain(self) -> None:
        """Must be called regularly. The next call repeats a step that has failed."""
        with suppress(OSError):
            self._repair_files()
        with suppress(OSError):
            _rotate_log(self.access)

    def _repair_files(self) -> None:
        """Follows a change of the folder's permissions, and replaces deleted or linked sockets."""
        access = Access.of(Path())
        if access != self.access:
            LOG.info("the folder's permissions have changed")
            self.access, self._is_outdated = access, True
            share_new_files(access.mode)
        # RocksDB creates files that only their owner can write, so a shared folder needs this at
        # every check.
        if self._is_outdated or access.is_shared:
            files.correct_modes(Path())
        if self._is_outdated or not control_socket.has_one_name(Path(files.SOCKET)):
            with control_socket.listen(files.SOCKET, access) as new:
                self._replace_listener(new)
        if self._is_outdated or not control_socket.has_one_name(Path(files.STATUS)):
            self.listen_for_status()
        self._is_outdated = False
        files.create_alive(Path())


def _rotate_log(access: Access) -> None:
    """Copies the log instead of renaming it, because the etcd gateway writes to the same file. Uses
    the standard error, because the name of the log can lead to another file by now."""
    if (size_bytes := os.fstat(2).st_size) > LOG_BYTES_MAX:
        try:
            start = max(0, size_bytes - 2 * LOG_BYTES_MAX)
            access.write(Path(files.OLD_LOG), os.pread(2, 3 * LOG_BYTES_MAX, start))
        finally:
            os.ftruncate(2, 0)
