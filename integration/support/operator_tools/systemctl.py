"""Stands in for `systemctl` in the tests of docs/operations, because tests cannot start systemd.

The first argument is the folder of a machine, which contains the unit files. The commands start,
stop and restart treat the node as systemd does: they start ExecStart with a socket for
notifications, wait for READY=1, and send SIGTERM. Nothing restarts a node that has stopped. Other
services run once.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from operator_tools.service_notifications import notifications

START_S_MAX = 60.0
STOP_S_MAX = 30.0
UNITS = "etc/systemd/system"
NODE = "metastore"


def values(machine: Path, unit: str, name: str) -> list[str]:
    """Returns the values of a setting in a unit file."""
    text = (machine / UNITS / f"{unit}.service").read_text()
    return re.findall(f"^{name}=(.*)$", text.replace("%%", "%"), re.MULTILINE)


def run_once(machine: Path, unit: str) -> None:
    """Runs a service of the type oneshot."""
    (command,) = values(machine, unit, "ExecStart")
    (state_name,) = values(machine, unit, "StateDirectory")
    state = machine / "var" / "lib" / state_name
    state.mkdir(exist_ok=True)
    environment = {"PATH": os.environ["PATH"], "STATE_DIRECTORY": str(state)}
    for file in values(machine, unit, "EnvironmentFile"):
        for word in shlex.split(Path(file).read_text()):
            name, _, value = word.partition("=")
            environment[name] = value
    with (machine / "log").open("ab") as log:
        done = subprocess.run(shlex.split(command), env=environment, stdout=log, stderr=log)
    if done.returncode:
        sys.exit(f"Job for {unit}.service failed.")


def start(machine: Path) -> None:
    (command,) = values(machine, NODE, "ExecStart")
    with (
        notifications(machine / f"notify-{time.monotonic_ns()}") as received,
        (machine / "log").open("ab") as log,
    ):
        process = subprocess.Popen(
            shlex.split(command),
            env={"NOTIFY_SOCKET": str(received.path), "PATH": os.environ["PATH"]},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        (machine / "pid").write_text(str(process.pid))
        deadline_s = time.monotonic() + START_S_MAX
        while time.monotonic() < deadline_s:
            with suppress(TimeoutError):
                received.next("READY", 0.2)
                return
            if process.poll() is not None:
                break
        sys.exit("Job for metastore.service failed.")


def stop(machine: Path, number: int = signal.SIGTERM) -> None:
    try:
        pid = int((machine / "pid").read_text())
        os.kill(pid, number)
    except (FileNotFoundError, ProcessLookupError):
        return
    deadline_s = time.monotonic() + STOP_S_MAX
    while time.monotonic() < deadline_s and is_running(pid):
        time.sleep(0.02)


def is_running(pid: int) -> bool:
    """A process that has ended can remain as a zombie, until init or the test collects it."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError:
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


def main() -> None:
    machine, command, *names = sys.argv[1:]
    unit = names[-1]
    if unit != NODE:
        run_once(Path(machine), unit)
        return
    if command in ("stop", "restart"):
        stop(Path(machine))
    if command in ("start", "restart"):
        start(Path(machine))
    if command not in ("start", "stop", "restart", "enable", "disable"):
        sys.exit(f"unknown command: {command}")
    if "--now" in names:
        (start if command == "enable" else stop)(Path(machine))


if __name__ == "__main__":
    main()
