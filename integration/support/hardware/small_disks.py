"""File systems of a few megabytes that nodes can fill. Each is a tmpfs in a mount namespace and
needs no root.

The namespace exists as long as its holder process, so the files remain when the node exits.
`SmallDisk` raises DiskRefused with the reason if the kernel does not allow the mount.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

HOLD = "import sys; sys.stdout.write('here\\n'); sys.stdout.flush(); sys.stdin.read()"


class DiskRefused(Exception):
    """The machine does not allow the mount. The text contains its error message."""


class SmallDisk:
    """A disk that is mounted at `path`. Only processes whose command begins with the arguments
    `enter` can see it there.
    """

    def __init__(self, path: Path, size_bytes: int) -> None:
        path.mkdir(parents=True)
        if shutil.which("unshare") is None or shutil.which("nsenter") is None:
            raise DiskRefused("unshare and nsenter are not installed")
        mount = f'mount -t tmpfs -o size={size_bytes} none "$1" && exec "$2" -c "$3"'
        arguments = ["unshare", "-rm", "sh", "-c", mount, "sh", str(path), sys.executable, HOLD]
        self._holder = subprocess.Popen(
            arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        if self._holder.stdout is None or self._holder.stderr is None:
            raise DiskRefused("no pipe to the holder")
        if self._holder.stdout.readline() != b"here\n":
            raise DiskRefused(self._holder.stderr.read().decode().strip())
        pid = str(self._holder.pid)
        self.enter = ["nsenter", "-t", pid, "-U", "-m", "--preserve-credentials"]
        self.inside = Path(f"/proc/{pid}/root{path}")

    def free_bytes(self) -> int:
        return shutil.disk_usage(self.inside).free

    def fill(self, leave_bytes: int) -> Path:
        """Writes a file so that only `leave_bytes` are free. Returns its path; delete the file to
        free the space.
        """
        ballast = self.inside / "ballast"
        with ballast.open("wb") as file:
            file.write(bytes(max(0, self.free_bytes() - leave_bytes)))
            os.fsync(file.fileno())
        return ballast

    def close(self) -> None:
        self._holder.communicate()
