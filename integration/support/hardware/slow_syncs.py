"""Slows down the syncs of a running process with strace, whichever library or thread makes them.

strace briefly stops the process at every other system call too, so the process needs more CPU time.
"""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from metastore.testing.waiting import eventually

SYNC_CALLS = "fsync,fdatasync"
ATTACH_S = 30.0


class NotSlowed(Exception):
    """The syncs were not slowed down, so the caller's observations mean nothing."""


@contextmanager
def slow_syncs(pid: int, delay_s: float) -> Iterator[None]:
    """Delays each sync of the process until the block ends, which also releases a waiting sync.

    Raises NotSlowed if strace is missing or cannot attach, or if the process began no sync."""
    if shutil.which("strace") is None:
        raise NotSlowed("slow syncs need strace (apt install strace)")
    command = ["strace", "-f", "-p", str(pid), "-e", f"trace={SYNC_CALLS}"]
    command += ["-e", f"inject={SYNC_CALLS}:delay_enter={delay_s * 1e6:.0f}"]
    with tempfile.NamedTemporaryFile(prefix="metastore-strace-") as output:
        trace = Path(output.name)
        with subprocess.Popen(command, stderr=output) as strace:
            try:
                eventually("strace attaches", lambda: _has_attached(strace, trace), ATTACH_S)
                yield
            finally:
                strace.terminate()
        if "sync(" not in trace.read_text():
            raise NotSlowed(f"process {pid} began no sync while strace was attached")


def _has_attached(strace: subprocess.Popen[bytes], trace: Path) -> bool:
    if strace.poll() is not None:
        raise NotSlowed(
            f"{trace.read_text().strip()}; slow syncs need the permission to trace a process, "
            "so run as root with CAP_SYS_PTRACE, or set kernel.yama.ptrace_scope to 0"
        )
    return " attached" in trace.read_text()
