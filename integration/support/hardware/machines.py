"""Machines of a test: hosts of network.py with their own name, users, /etc and /var/lib.

Each machine has a mount namespace, so commands use the same paths as on a real machine. The files
are in a folder of the test. Needs root; `why_not` returns what is missing.
"""

import functools
import os
import shlex
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from integration import ROOT
from integration.support.hardware import network

USER = "metastore"
_FIRST_USER_ID = 61_000
_OWN_FOLDERS = ("etc", "var/lib")


@functools.cache
def why_not() -> str:
    """Returns why no machines can be created here, or "" if they can."""
    missing = [name for name in ("unshare", "nsenter", "setpriv") if not shutil.which(name)]
    return f"there is no `{missing[0]}` (Debian: util-linux)" if missing else network.why_not()


class Machine:
    """One machine. `hosts` contains the host number of each machine by name. The user USER has
    another id on each machine."""

    def __init__(
        self, name: str, hosts: Mapping[str, int], net: network.Network, folder: Path
    ) -> None:
        self.folder = folder
        self.address = net.address(hosts[name])
        self.user_id = _FIRST_USER_ID + hosts[name]
        for path in ("etc/systemd/system", "var/lib"):
            (folder / path).mkdir(parents=True)
        users = {"root": 0, USER: self.user_id}
        for file, lines in {
            "passwd": [f"{user}:x:{at}:{at}::/:/bin/sh" for user, at in users.items()],
            "group": [f"{user}:x:{at}:" for user, at in users.items()],
            "hosts": [f"{net.address(host)} {other}" for other, host in hosts.items()],
            "nsswitch.conf": ["hosts: files"],
        }.items():
            (folder / "etc" / file).write_text("\n".join(lines) + "\n")
        if Path("/etc/ld.so.cache").exists():
            shutil.copy("/etc/ld.so.cache", folder / "etc")
        script = "\n".join((f"hostname {name}", *mounts(_OWN_FOLDERS), "echo ready", "exec cat"))
        # This process keeps the namespaces, until its input ends.
        self._holder = subprocess.Popen(
            [*net.command(hosts[name]), "unshare", "--mount", "--uts", "sh", "-ec", script],
            cwd=folder,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout is not None
        assert self._holder.stdout.readline() == b"ready\n"

    def command(self, user: str = "root") -> list[str]:
        """Returns the command prefix that runs a command on this machine. The working directory is
        `folder` for root, and / for other users."""
        enter = ["nsenter", f"--target={self._holder.pid}", "--mount", "--uts", "--net"]
        if user == "root":
            return [*enter, "--wd"]
        return [*enter, "setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]

    def close(self) -> None:
        """End the processes of the machine before this call."""
        self._holder.communicate()


def mounts(own_folders: Sequence[str]) -> Iterator[str]:
    """Yields the commands that give a machine its files. Python and this project are often below a
    home folder, which other users cannot enter. An open folder then replaces it on the machine."""
    places = (ROOT, sys.base_prefix, sys.prefix, *filter(os.path.isabs, sys.path))
    needed = sorted({Path(place).resolve() for place in places if os.path.isdir(place)})
    closed = {up for path in needed for up in path.parents if not up.stat().st_mode & stat.S_IXOTH}
    covered = [*sorted(closed), *(Path("/", path) for path in own_folders)]
    kept = [shlex.quote(str(path)) for path in needed if any(map(path.is_relative_to, covered))]
    for number, path in enumerate(kept):
        yield f"mkdir -p kept/{number}; mount --bind {path} kept/{number}"
    for path in own_folders:
        yield f"mount --bind {path} /{path}"
    for folder in sorted(closed, reverse=True):
        yield f"mount -t tmpfs -o mode=755 none {shlex.quote(str(folder))}"
    for number, path in enumerate(kept):
        yield f"mkdir -p {path}; mount --no-canonicalize --bind kept/{number} {path}"
