"""Real file systems in image files, and a machine that mounts them. Needs root.

An image contains only what its file system has sent to the device, and nothing of the page cache.
A copy of the image is therefore the disk as a power cut would leave it.
"""

import os
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from metastore.testing.waiting import eventually

IMAGE_BYTES = 1200 << 20  # the files are sparse
MKFS_FLAGS = {
    "ext4": ["-O", "has_journal", "-E", "lazy_itable_init=0"],  # no writes in the background
    "xfs": [],
    "btrfs": [],
}
_UNSHARE = ["unshare", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child"]
# Positions in /sys/block/DEVICE/stat
_WRITES, _IN_FLIGHT, _DISCARDS = 4, 8, 11


def why_not(file_system: str) -> str:
    """Returns why this file system cannot be mounted here, or "" if it can."""
    can_mount = os.geteuid() == 0 and os.access("/dev/loop-control", os.W_OK)
    if not can_mount or not _succeeds(*_UNSHARE, "true"):
        return f"{file_system}: disk images need root, namespaces and loop devices"
    is_loaded = file_system in Path("/proc/filesystems").read_text().split()
    if not is_loaded and not _succeeds("modinfo", file_system):
        return f"{file_system}: the kernel lacks this file system"
    if not shutil.which(f"mkfs.{file_system}"):
        return f"mkfs.{file_system} is missing"
    return ""


def _succeeds(program: str, *arguments: str) -> bool:
    if not shutil.which(program):
        return False
    return subprocess.run([program, *arguments], capture_output=True).returncode == 0


def run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def create_image(path: Path, file_system: str) -> None:
    with path.open("xb") as image:
        image.truncate(IMAGE_BYTES)
    run(f"mkfs.{file_system}", "-q", *MKFS_FLAGS[file_system], path)
    run("fallocate", "--dig-holes", path)  # so that copies skip the empty journal


class Machine:
    """A mount and a PID namespace. A command runs there if it begins with the words `enter`."""

    def __init__(self, holder_pid: int, file_system: str) -> None:
        namespaces = f"/proc/{holder_pid}/ns"
        self.enter = [
            "nsenter",
            f"--mount={namespaces}/mnt",
            f"--pid={namespaces}/pid_for_children",
        ]
        self.images: list[Path] = []
        self._file_system = file_system
        self._devices: dict[Path, str] = {}  # by mount point

    def mount(self, image: Path, path: Path) -> None:
        path.mkdir(exist_ok=True)
        run(*self.enter, "mount", "-t", self._file_system, "-o", "loop", image, path)
        self.images.append(image)
        self._devices[path] = Path(run(*self.enter, "findmnt", "-no", "SOURCE", path)).name

    def commit_journals(self) -> None:
        """Makes all names durable, but not the files' data, as another program's sync can."""
        # For a plain directory, btrfs would log only that directory.
        create = ["btrfs", "subvolume", "create"] if self._file_system == "btrfs" else ["mkdir"]
        for path in self._devices:
            other = path / uuid.uuid4().hex
            run(*self.enter, *create, other)
            run(*self.enter, "sync", other)

    def change_count(self) -> int | None:
        """Returns how many requests have changed the disks, or None while a disk is busy."""
        count = 0
        for device in self._devices.values():
            fields = Path(f"/sys/block/{device}/stat").read_text().split()
            if int(fields[_IN_FLIGHT]):
                return None
            count += int(fields[_WRITES]) + int(fields[_DISCARDS])
        return count


@contextmanager
def running_machine(file_system: str) -> Iterator[Machine]:
    """Runs a machine until the block ends or this process is killed.

    In both cases, the machine's first process reaches the end of its input. The kernel then kills
    the machine's other processes, and releases the mounts and their loop devices."""
    command = [*_UNSHARE, "sh", "-c", "echo ready; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"ready\n"
        machine = Machine(holder.pid, file_system)
        yield machine
    # XFS and btrfs refuse to mount a copy while its original is mounted.
    eventually("the loop devices are released", lambda: not any(map(is_attached, machine.images)))


def is_attached(image: Path) -> bool:
    """Returns whether a loop device uses the image."""
    return bool(run("losetup", "--associated", image))
