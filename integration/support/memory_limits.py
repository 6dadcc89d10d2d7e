"""A memory limit for the nodes of folders, whichever process of an application starts them."""

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from integration.support.opened_folders import kill_nodes_below
from metastore.embedded.spawning import LAUNCHER
from metastore.testing.waiting import eventually

# Python runs this module at its start. A node gets the import path of the process that starts it.
SITECUSTOMIZE = """
import os, resource, sys, threading

if {launcher!r} in sys.orig_argv:
    if {cgroup!r}:
        with open(os.path.join({cgroup!r}, "cgroup.procs"), "w") as processes:
            processes.write(str(os.getpid()))
    else:
        threading.stack_size(1 << 20)  # an rlimit also counts the unused part of a stack
        resource.setrlimit(resource.RLIMIT_DATA, ({limit_bytes}, {limit_bytes}))
"""


class MemoryLimit:
    def __init__(self, limit_bytes: int, cgroup: Path | None) -> None:
        self._limit_bytes, self._cgroup = limit_bytes, cgroup

    def __str__(self) -> str:
        return f"{'cgroup' if self._cgroup else 'rlimit'} of {self._limit_bytes >> 20} MiB"

    def applies_to(self, process: psutil.Process) -> bool:
        if self._cgroup:
            return str(process.pid) in (self._cgroup / "cgroup.procs").read_text().split()
        return process.rlimit(resource.RLIMIT_DATA)[0] == self._limit_bytes


@contextmanager
def limited_nodes(root: Path, limit_bytes: int) -> Iterator[MemoryLimit]:
    """Limits the nodes that are started by processes with `root` in their `sys.path`. Uses a cgroup
    if this process may create one, and otherwise an rlimit. Kills the nodes below `root` at the
    end, so their users must have ended before."""
    cgroup = _new_cgroup_or_none(limit_bytes)
    try:
        code = SITECUSTOMIZE.format(
            launcher=LAUNCHER, cgroup=str(cgroup or ""), limit_bytes=limit_bytes
        )
        (root / "sitecustomize.py").write_text(code)
        yield MemoryLimit(limit_bytes, cgroup)
    finally:
        kill_nodes_below(root)
        if cgroup:
            eventually("the cgroup can be removed", lambda: _remove(cgroup))


def _new_cgroup_or_none(limit_bytes: int) -> Path | None:
    """Creates a child of this process's cgroup, so that all existing limits still apply."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        if controllers == "memory":
            mount, limit = "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
        elif not controllers and Path("/sys/fs/cgroup/cgroup.controllers").exists():
            mount, limit = "/sys/fs/cgroup", "memory.max"
        else:
            continue
        cgroup = Path(mount + own, f"metastore-test-{os.getpid()}")
        try:
            cgroup.mkdir()
            (cgroup / limit).write_text(str(limit_bytes))
        except OSError:
            _remove(cgroup)
        else:
            return cgroup
    return None


def _remove(cgroup: Path) -> bool:
    with suppress(OSError):  # a killed process stays in it for a moment
        cgroup.rmdir()
    return not cgroup.exists()
