"""Makes Python on Linux resemble Python on macOS, in every process with this folder in PYTHONPATH.

The names and folders that macOS lacks are hidden. The calls that only macOS has are built from
those of Linux. This runs our code for macOS, but cannot show what its kernel or a C library does.
"""

import errno
import fcntl
import os
import resource
import select
import selectors
import signal
import socket
import stat
import subprocess
import sys
import time
from typing import Any

HIDDEN = {
    os: "eventfd eventfd_read eventfd_write EFD_CLOEXEC EFD_NONBLOCK pipe2 fdatasync pidfd_open "
    "memfd_create waitid sched_getaffinity posix_fadvise posix_fallocate O_PATH O_TMPFILE "
    "getxattr",
    fcntl: "F_GETPIPE_SZ F_SETPIPE_SZ F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW",
    resource: "prlimit",
    select: "epoll POLLRDHUP",
    signal: "sigtimedwait sigwaitinfo pidfd_send_signal",
    socket: "TCP_KEEPIDLE TCP_INFO TCP_USER_TIMEOUT SO_PEERCRED",
    time: "CLOCK_BOOTTIME",
}
FULL_SYNCS = "FULL_SYNCS_FILE"  # a variable; the file gets the path of each F_FULLFSYNC
OPEN_MAX = 10_240
LINUX = {name: value for module in HIDDEN for name, value in vars(module).items()}
LINUX["run"] = subprocess.run


def refuse_paths(event: str, arguments: tuple[Any, ...]) -> None:
    """Hides /proc and /sys, except from psutil, which has other ways on macOS."""
    is_path = event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(
        ("/proc/", "/sys/")
    )
    if is_path and not sys._getframe(1).f_globals["__name__"].startswith("psutil"):
        raise FileNotFoundError(errno.ENOENT, "macOS has no such file", arguments[0])


def control_file(descriptor: int, command: int, *arguments: Any) -> Any:
    if command != fcntl.F_FULLFSYNC:
        return LINUX["fcntl"](descriptor, command, *arguments)
    if FULL_SYNCS in os.environ:
        with open(os.environ[FULL_SYNCS], "a") as file:
            file.write(os.readlink(f"/dev/fd/{descriptor}") + "\n")
    return 0


def get_limit(kind: int) -> tuple[int, int]:
    soft, hard = (resource.RLIM_INFINITY if n < 0 else n for n in LINUX["getrlimit"](kind))
    is_default = kind == resource.RLIMIT_NOFILE and hard >= OPEN_MAX
    return soft, resource.RLIM_INFINITY if is_default else hard


def set_limit(kind: int, limits: tuple[int, int]) -> None:
    if kind == resource.RLIMIT_NOFILE and limits[0] > OPEN_MAX:
        raise ValueError("current limit exceeds maximum limit")
    LINUX["setrlimit"](kind, (limits[0], min(limits[1], LINUX["getrlimit"](kind)[1] % 2**64)))


def get_usage(who: int) -> resource.struct_rusage:
    user_s, system_s, peak_kib, *others = LINUX["getrusage"](who)
    return resource.struct_rusage((user_s, system_s, peak_kib * 1024, *others))


def get_option(self: socket.socket, level: int, name: int, *size: int) -> Any:
    if (level, name) == (0, 2) and self.family == socket.AF_UNIX:  # LOCAL_PEERPID
        credentials = get_option(self, socket.SOL_SOCKET, LINUX["SO_PEERCRED"], 4)
        return int.from_bytes(credentials, sys.byteorder)
    if (level, name) == (socket.IPPROTO_TCP, 0x10):  # TCP_KEEPALIVE
        name = LINUX["TCP_KEEPIDLE"]
    return socket.SocketType.getsockopt(self, level, name, *size)


def set_option(self: socket.socket, level: int, name: int, *value: Any) -> None:
    if (level, name) == (socket.IPPROTO_TCP, 0x10):  # TCP_KEEPALIVE
        name = LINUX["TCP_KEEPIDLE"]
    elif (level, name) == (socket.IPPROTO_TCP, 0x80):  # TCP_RXT_CONNDROPTIME, in seconds
        name, value = LINUX["TCP_USER_TIMEOUT"], (value[0] * 1000,)
    socket.SocketType.setsockopt(self, level, name, *value)


def run_program(args: Any, **options: Any) -> subprocess.CompletedProcess[Any]:
    if args == ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]:
        args = ["/bin/cat", "/proc/sys/kernel/random/boot_id"]
    return LINUX["run"](args, **options)


class Poll:
    """Reports nothing without a wanted event, and POLLNVAL for devices. POLLHUP includes a FIN."""

    def __init__(self) -> None:
        self._poll = LINUX["poll"]()
        self._devices: set[int] = set()
        self.unregister = self._poll.unregister

    def register(self, file: Any, events: int = select.POLLIN | select.POLLOUT) -> None:
        descriptor = file if isinstance(file, int) else file.fileno()
        if events and stat.S_ISCHR(os.fstat(descriptor).st_mode) and not os.isatty(descriptor):
            self._devices.add(descriptor)
        elif events:
            self._poll.register(file, events | LINUX["POLLRDHUP"] * bool(events & select.POLLHUP))

    modify = register

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        invalid = [(descriptor, select.POLLNVAL) for descriptor in self._devices]
        return invalid + self._poll.poll(0 if invalid else timeout_ms)


class ProcessQueue:
    """A kqueue that can only wait for the end of one process."""

    def __init__(self) -> None:
        self._descriptor = -1

    def control(self, changes: list[tuple[int, int, int]], _: int) -> None:
        ((process_id, *wanted),) = changes
        assert wanted == [select.KQ_FILTER_PROC, select.KQ_NOTE_EXIT]
        self._descriptor = sys.modules["metastore.base.system"]._open_pidfd(process_id)

    def fileno(self) -> int:
        return self._descriptor

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)


def install() -> None:
    for module, names in HIDDEN.items():
        for name in names.split():
            vars(module).pop(name, None)
    os.process_cpu_count = os.cpu_count  # on Linux, it needs sched_getaffinity
    sys.addaudithook(refuse_paths)
    fcntl.F_FULLFSYNC, fcntl.fcntl = 51, control_file
    resource.RLIM_INFINITY, resource.getrlimit, resource.setrlimit = 2**63 - 1, get_limit, set_limit
    resource.getrusage = get_usage
    set_limit(resource.RLIMIT_NOFILE, (256, resource.RLIM_INFINITY))
    socket.socket.getsockopt, socket.socket.setsockopt = get_option, set_option
    select.poll, select.PIPE_BUF = Poll, 512
    # The default selector of macOS is a kqueue, for which epoll stands in. Unlike poll, neither of
    # them keeps a socket open that another thread has closed.
    selectors.KqueueSelector = vars(selectors).pop("EpollSelector")
    selectors.PollSelector._selector_cls = Poll
    subprocess.run = run_program
    select.kqueue, select.KQ_FILTER_PROC, select.KQ_NOTE_EXIT = ProcessQueue, -5, 0x80000000
    select.kevent = lambda process_id, kind, fflags: (process_id, kind, fflags)


if hasattr(os, "eventfd"):  # a real Mac stays as it is
    install()
