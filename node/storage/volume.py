"""Measures the *disk space* of a node: the free space of its volume plus its own files.

The sum does not change when the node writes or removes files. It follows the size of the volume,
and the files of other programs. services/capacity.py divides it up.
"""

import os
from collections import deque
from contextlib import suppress
from pathlib import Path
from threading import Thread

OWN_FOLDERS = ("wal", "snapshots", "rocksdb", "received")  # the node cannot free other files
BLOCK_BYTES = 512  # the unit of st_blocks
# A measurement is not atomic, and a file system can free the space of a removed file late. The
# median of several measurements ignores these errors.
SAMPLES = 5


def measure_disk_bytes(data_dir: Path) -> int:
    """Returns the disk space, or 0 if the file system reports no plausible size."""
    try:
        volume = os.statvfs(data_dir)
    except OSError:
        return 0
    if not volume.f_blocks * volume.f_frsize or not 0 <= volume.f_bavail <= volume.f_blocks:
        return 0
    blocks = {}  # by inode, because a RocksDB checkpoint consists of hard links
    for folder in OWN_FOLDERS:
        for parent, _, names in os.walk(data_dir / folder):
            for name in names:
                with suppress(OSError):  # removed meanwhile
                    found = os.lstat(f"{parent}/{name}")
                    blocks[found.st_ino] = found.st_blocks
    return max(1, volume.f_bavail * volume.f_frsize + sum(blocks.values()) * BLOCK_BYTES)


class Volume:
    """Measures on another thread, so that many files or a slow disk do not stall the loop."""

    def __init__(self) -> None:
        self._samples: deque[int] = deque(maxlen=SAMPLES)
        self._thread = Thread()

    def disk_bytes(self, data_dir: Path) -> int:
        """See Environment.disk_bytes."""
        if not self._samples:
            self._samples.extend([measure_disk_bytes(data_dir)] * SAMPLES)
        elif not self._thread.is_alive():
            self._thread = Thread(
                target=lambda: self._samples.append(measure_disk_bytes(data_dir)),
                name="metastore-volume",
                daemon=True,
            )
            with suppress(RuntimeError):  # no thread is available, so the next call tries again
                self._thread.start()
        return sorted(self._samples.copy())[SAMPLES // 2]
