"""The messages of a Maintenance.Snapshot call: a bbolt file in chunks, and its SHA-256.

As in etcd, the snapshot comes from the member that received the call, and no leader is needed. If
there is a leader, the snapshot contains every write acknowledged before the call. The backup and
the snapshot are temporary files, and only one chunk is in memory at a time.

Only the node's code may read a backup (docs/internals/gateway.md#snapshots-in-etcds-format), so the
file is created by `metastore convert`. That runs in a separate process while the gateway keeps
serving.
"""

import asyncio
import os
import sys
import tempfile
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import BinaryIO

from metastore.client import errors
from metastore.client.cluster.backups import fetch_backup
from metastore.etcd.calls import ApiError, Status
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.transport.protocol.schema import range_

COMMAND = ("-P", "-m", "metastore.cli.main", "convert")
OUTPUT_BYTES_MAX = 4096  # how much of the converter's stderr is included in an error

VERSION = "3.5.0"  # the etcd storage version of the snapshot file
BLOB_BYTES = 256 << 10
HASH_BYTES = 32
AT_ONCE_MAX = 2  # maximum number of concurrent snapshots; matches the node's limit on backups
LEADER_S = 2.0  # how long a read may wait for an election, before the node's status decides
BACKUP_TIMEOUT_S = 60.0  # time allowed for the node to create its backup

type Check = Callable[[], Awaitable[None]]  # raises ApiError if the caller may not get the snapshot


async def convert(backup: Path, target: Path) -> None:
    """Converts `backup` and writes the result to `target`. Raises OSError. If
    the call is cancelled, the process has ended before the call returns."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *COMMAND,
        str(backup),
        str(target),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        _, error_output = await process.communicate()
    except BaseException:
        if process.returncode is None:
            process.kill()  # SIGKILL is safe, because the temporary folder is removed anyway
        await asyncio.shield(process.wait())
        raise
    if process.returncode:
        text = " ".join(error_output[-OUTPUT_BYTES_MAX:].decode(errors="replace").split())
        raise ChildProcessError(text or f"the conversion exited with code {process.returncode}")


class _ClientLeft(Exception):
    """Raised when the client no longer waits for the backup."""


class SnapshotFiles:
    """Creates snapshots, for one gateway. The temporary files need twice the size of the data."""

    def __init__(self, node_client: NodeClient) -> None:
        self._node_client = node_client
        self._slots = asyncio.Semaphore(AT_ONCE_MAX)

    async def messages(
        self, user: str = "", check: Check | None = None
    ) -> AsyncIterator[rpc.SnapshotResponse]:
        """Yields the SnapshotResponse messages. The node logs `user`. `check` runs once the node
        has created its backup, for which it may have caught up. Raises ApiError."""
        try:
            async with self._slots:
                with await self._make(user, check) as file:
                    async for message in _messages(file.fileno()):
                        yield message
        except errors.PermissionDenied as error:
            raise ApiError(Status.PERMISSION_DENIED, str(error)) from None
        except errors.MetastoreError as error:
            raise ApiError(
                Status.UNAVAILABLE, f"etcdserver: cannot create a snapshot: {error}"
            ) from None
        except OSError as error:
            raise ApiError(
                Status.UNKNOWN, f"etcdserver: cannot create a snapshot: {error}"
            ) from None

    async def _make(self, user: str, check: Check | None) -> BinaryIO:
        """Returns the open file of a new snapshot. The file has no name any more."""
        is_current, has_left = await self._has_leader(), threading.Event()
        # The thread of a cancelled call may still create a file in the folder.
        with tempfile.TemporaryDirectory(prefix="metastore-", ignore_cleanup_errors=True) as folder:
            backup, snapshot = Path(folder, "backup"), Path(folder, "snapshot")
            try:
                await asyncio.to_thread(self._fetch, backup, user, is_current, has_left)
            finally:
                has_left.set()
            if check is not None:
                await check()
            await convert(backup, snapshot)
            return snapshot.open("rb")

    async def _has_leader(self) -> bool:
        question = range_(b"\0", limit=1, keys_only=True)
        try:
            await self._node_client.execute_unchecked(question, timeout_s=LEADER_S)
        except ApiError:
            # The read also fails on a node that is slow or catching up. A learner keeps the ID of a
            # leader that has failed, so the ID alone does not prove that there is a leader.
            status = await self._node_client.status()
            return bool(status.leader_id) and not status.leaderless_s
        return True

    def _fetch(self, backup: Path, user: str, is_current: bool, has_left: threading.Event) -> None:
        """Fetches the backup. Runs on a thread."""

        def look(done: int, total: int) -> None:
            if has_left.is_set():
                raise _ClientLeft

        fetch_backup(
            self._node_client.context,
            self._node_client.client_address,
            backup,
            check=lambda path: None,  # no check here, because the conversion verifies the backup
            is_current=is_current,
            wait_s=BACKUP_TIMEOUT_S,
            progress=look,
            security=self._node_client.security,
            private_id=self._node_client.private_id,
            user=user,
        )


async def _messages(descriptor: int) -> AsyncIterator[rpc.SnapshotResponse]:
    size_bytes = os.fstat(descriptor).st_size - HASH_BYTES
    done = 0
    while done < size_bytes:
        length = min(BLOB_BYTES, size_bytes - done)
        blob = await asyncio.to_thread(os.pread, descriptor, length, done)
        if len(blob) != length:
            raise OSError("the snapshot file was truncated")
        done += length
        yield _message(size_bytes - done, blob)
    yield _message(0, os.pread(descriptor, HASH_BYTES, size_bytes))


def _message(remaining_bytes: int, blob: bytes) -> rpc.SnapshotResponse:
    return rpc.SnapshotResponse(remaining_bytes=remaining_bytes, blob=blob, version=VERSION)
