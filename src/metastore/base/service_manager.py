"""Reports the state of this process to the service manager, usually systemd (sd_notify protocol).

Nodes and gateways use this module. The protocol needs only one datagram, and the packages for it
are larger and no longer maintained. Without a service manager, nothing is sent.
"""

import os
import socket
from collections.abc import MutableMapping

WATCHDOG_SHARE = 3  # the number of keep-alive messages sent per watchdog timeout
SEND_S_MAX = 0.2  # send timeout, so that an unresponsive service manager cannot block the process


class ServiceManager:
    """The service manager that the environment variables name, if any.

    `watchdog_s` is its watchdog timeout in seconds, or 0 if this process has no watchdog.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        """Removes the variables from `environment`. Otherwise a child process would inherit them
        and report in the name of this process."""
        self._address = environment.pop("NOTIFY_SOCKET", "")
        microseconds = environment.pop("WATCHDOG_USEC", "")
        watched_pid = environment.pop("WATCHDOG_PID", "")
        has_watchdog = microseconds.isdecimal() and watched_pid in ("", str(os.getpid()))
        self.watchdog_s = int(microseconds) / 1e6 if has_watchdog else 0.0

    @property
    def is_there(self) -> bool:
        """Returns whether the environment names a service manager."""
        return bool(self._address)

    def notify(self, **variables: str) -> None:
        """Sends variables to the service manager, for example READY="1".

        Errors are ignored. The process cannot repair the connection, and the service manager has
        its own time limits.
        """
        if not self._address:
            return
        # "@" stands for a zero byte. On Linux, socket names outside the file system begin with one.
        address = "\0" + self._address[1:] if self._address[0] == "@" else self._address
        message = "\n".join(f"{name}={value}" for name, value in variables.items())
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
                channel.settimeout(SEND_S_MAX)
                channel.sendto(message.encode(), address)
        except OSError:
            pass
