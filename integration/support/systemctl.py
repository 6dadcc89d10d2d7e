"""Stands in for `systemctl` on a machine of machines.py, because tests cannot start systemd.

The first argument is the folder of the machine. The commands start, stop and restart treat the node
as systemd does: they start ExecStart as the user of the unit with a socket for notifications, wait
for READY=1, and send SIGTERM. Nothing restarts a node that has stopped. Other services run once.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil

from integration.support.service_notifications import notifications

START_S_MAX = 60.0
STOP_S_MAX = 30.0
UNITS = "etc/systemd/system"
NODE = "metastore"


def values(machine: Path, unit: str, name: str) -> list[str]:
    """Returns the values of a setting in a unit file."""
    text = (machine / UNITS / f"{unit}.service").read_text()
    return re.findall(f"^{name}=(.*)$", text.replace("%%", "%"), re.MULTILINE)


def installed(command: str) -> str:
    """Replaces the folder of the installed programs by that of this Python."""
    return command.replace("/opt/metastore/bin", str(Path(sys.executable).parent))


def spawn(machine: Path, unit: str, **variables: str) -> subprocess.Popen[bytes]:
    (command,), (user,), (name,) = (
        values(machine, unit, setting) for setting in ("ExecStart", "User", "StateDirectory")
    )
    state = Path("/var/lib", name)
    with suppress(FileExistsError):
        state.mkdir(0o700)
        shutil.chown(state, user, user)
    with (machine / "log").open("ab") as log:
        process = subprocess.Popen(
            shlex.split(installed(command)),
            env={"PATH": os.environ["PATH"], "STATE_DIRECTORY": str(state), **variables},
            user=user,
            group=user,
            extra_groups=[],
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    return process


def start(machine: Path, is_blocking: bool) -> None:
    with notifications(Path(f"/etc/systemd/notify-{time.monotonic_ns()}")) as received:
        received.path.chmod(0o666)
        process = spawn(machine, NODE, NOTIFY_SOCKET=str(received.path))
        (machine / "pid").write_text(str(process.pid))
        deadline_s = time.monotonic() + START_S_MAX
        while is_blocking:
            with suppress(TimeoutError):
                received.next("READY", 0.2)
                return
            if process.poll() is not None or time.monotonic() > deadline_s:
                sys.exit("Job for metastore.service failed.")


def stop(machine: Path, number: int = signal.SIGTERM) -> None:
    try:
        pid = int((machine / "pid").read_text())
        (machine / "pid").unlink()
        os.kill(pid, number)
    except FileNotFoundError, ProcessLookupError:
        return
    deadline_s = time.monotonic() + STOP_S_MAX
    while time.monotonic() < deadline_s and is_running(pid):
        time.sleep(0.02)


def is_running(pid: int) -> bool:
    """A process that has ended can remain as a zombie, until init or the test collects it."""
    try:
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return False


def main() -> None:
    folder, command, *words = sys.argv[1:]
    machine = Path(folder)
    if command == "daemon-reload":
        return
    unit = words[-1]
    if "--now" in words:
        command = {"enable": "start", "disable": "stop"}[command]
    if command not in ("start", "stop", "restart"):
        sys.exit(f"unknown command: {command}")
    if unit.endswith(".timer"):
        sys.exit(None if (machine / UNITS / unit).exists() else f"Unit {unit} not found.")
    if unit != NODE:
        sys.exit(f"Job for {unit}.service failed." if spawn(machine, unit).wait() else None)
    if command != "start":
        stop(machine)
    if command != "stop":
        start(machine, is_blocking="--no-block" not in words)


if __name__ == "__main__":
    main()
