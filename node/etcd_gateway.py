"""The etcd gateway of a node: a separate process that the node starts and keeps running.

The gateway gets its configuration as arguments, which contain file names but no secrets. The
gateway exits when its standard input is closed, so it never outlives its node, even if the node
was killed.

If a gateway exits, the node restarts it with exponential backoff. The event
loop of the gateway writes to a pipe every second. The node kills a gateway that has stopped doing
so. The node itself is not affected.
"""

import os
import selectors
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import fields
from importlib.util import find_spec
from typing import BinaryIO

from metastore.base.private_files import temporary_folder
from metastore.node.logs import Logger
from metastore.node.settings.gateway import EtcdSettings, gateway_flag
from metastore.node.settings.schema import PackageMissing, Settings
from metastore.transport.addresses import NodeAddress, parse_bind_address

NEEDED_PACKAGES = ("google.protobuf", "hpack", "hyperframe")
TEMPORARY_FOLDER = "temporary"  # a subdirectory of the data directory
BACKOFF_S_MIN, BACKOFF_S_MAX = 0.5, 10.0
HEALTHY_S = 30.0  # a gateway that ran this long is restarted with the shortest backoff
SILENT_STEP_S = 1.0
# A silent gateway is reported, and later restarted, after this many steps. Counting steps instead
# of elapsed time excludes periods in which the node itself was paused.
SILENT_STEPS_REPORTED, SILENT_STEPS_MAX = 10, 30
READY = b"1"  # the gateway writes this byte when it is ready; other bytes are heartbeats
STOP_S = 3.0  # how long a stopping gateway has to finish its requests before it is killed


def check_installed(settings: Settings) -> None:
    """Raises PackageMissing if the settings require a gateway but a package for it is missing."""
    if settings.etcd and (missing := missing_packages()):
        raise PackageMissing("etcd", ",".join(settings.etcd), missing[0], "etcd")


def missing_packages() -> list[str]:
    """Returns the packages that every gateway needs and that are not installed."""
    return [package for package in NEEDED_PACKAGES if not _is_installed(package)]


def _is_installed(package: str) -> bool:
    try:
        return find_spec(package) is not None
    except ModuleNotFoundError:  # the parent package is missing
        return False


def command_of(settings: Settings, bound: Sequence[str]) -> Sequence[str]:
    """Returns the command that starts the gateway of this node, with the secret file of the node.

    `bound` contains the addresses on which the four sockets listen. The gateway does not use the
    node's public address, which may be out of reach from here, for example behind NAT."""
    node = NodeAddress(*(str(parse_bind_address(at).seen_from_here) for at in bound))
    arguments: list[str] = ["--node", str(node)]
    names = [field.name for field in fields(EtcdSettings)]
    for name in (*names, "secret_file", "log_level", "log_format"):
        value = getattr(settings, name)
        text = ",".join(value) if isinstance(value, tuple) else str(value)
        if value is True:
            arguments.append(gateway_flag(name))
        elif text and value is not False and value is not None:
            arguments += [gateway_flag(name), text]
    if settings.insecure or settings.insecure_plaintext:
        arguments.append("--insecure")
    return [sys.executable, "-P", "-m", "metastore.gateway", *arguments, "--until-stdin-ends"]


def environment_of(settings: Settings, private_id: bytes = b"") -> Mapping[str, str]:
    """Returns the environment variables of the gateway. If the process can write to no other
    folder, the temporary files go into the data directory. Removes the files that a killed gateway
    left there. `private_id` is that of the client socket. Other users could read it in the
    arguments."""
    own_folder = settings.data_dir / TEMPORARY_FOLDER
    shutil.rmtree(own_folder, ignore_errors=True)
    folder = temporary_folder(own_folder)
    if folder == own_folder:
        own_folder.mkdir(exist_ok=True)  # rmtree may have failed on another user's files
    return os.environ | {
        "TMPDIR": str(folder),
        "METASTORE_GATEWAY_PRIVATE_ID": private_id.decode(),
        # Only the setting of the node may open its gateway, because the status shows that one.
        "METASTORE_GATEWAY_INSECURE_ANONYMOUS": "",
    }


class GatewayProcess:
    """A context manager that keeps the command running. Only its thread starts, kills and waits
    for the process."""

    def __init__(
        self,
        command: Sequence[str],
        logger: Logger,
        *,
        environment: Mapping[str, str] | None = None,
        clock: Callable[[], float] = time.monotonic,
        on_ready: Callable[[], None] = lambda: None,
        on_stopped: Callable[[], None] = lambda: None,
    ) -> None:
        """The thread calls `on_ready` each time the gateway has become ready, and `on_stopped` when
        it will not start the gateway again."""
        # Why the gateway is down, or "" if no problem is known; read by other threads.
        self.problem = ""
        self._on_ready = on_ready
        self._on_stopped = on_stopped
        self._command = command
        self._environment = environment
        self._logger = logger
        self._clock = clock
        self._stopping = threading.Event()
        self._process: subprocess.Popen[bytes] | None = None
        self._thread = threading.Thread(target=self._run, name="etcd gateway", daemon=True)

    @property
    def pid(self) -> int:
        """Returns the process id, or 0 if the gateway is not running."""
        process = self._process
        return process.pid if process is not None and process.poll() is None else 0

    def __enter__(self) -> GatewayProcess:
        self._thread.start()
        return self

    def request_stop(self) -> None:
        """Asks the gateway to exit. It needs the node until then, to withdraw its lock waiters.

        Signal handlers may call this method. The thread notices the request within SILENT_STEP_S,
        and ends a gateway that hangs or was just starting."""
        self._stopping.set()
        process = self._process
        if process is not None and process.stdin is not None:
            process.stdin.close()  # this makes the gateway exit

    def __exit__(self, *_: object) -> None:
        self.request_stop()
        self._thread.join()

    def _run(self) -> None:
        try:
            self._keep_running()
        finally:
            self._on_stopped()

    def _keep_running(self) -> None:
        backoff_s = BACKOFF_S_MIN
        while not self._stopping.is_set():
            started = self._clock()
            outcome = self._run_once()
            if self._stopping.is_set():
                return
            if self._clock() - started >= HEALTHY_S:
                backoff_s = BACKOFF_S_MIN
            self.problem = f"has exited ({outcome})"
            self._logger.error("the etcd gateway exited", reason=outcome, restart_in_s=backoff_s)
            self._stopping.wait(backoff_s)
            backoff_s = min(backoff_s * 2, BACKOFF_S_MAX)

    def _run_once(self) -> str:
        """Runs the gateway once. Returns how the process ended."""
        with ExitStack() as stack:
            try:
                reader, writer = os.pipe()
                ready = stack.enter_context(open(reader, "rb", buffering=0))
                try:
                    process = self._start(writer)
                finally:
                    os.close(writer)
            except OSError as error:  # for example, no descriptors are free
                return f"it could not be started: {error}"
            if self._is_silent(ready):
                self._logger.error("the etcd gateway is unresponsive and will be killed")
                process.kill()
            self._end(process)
        code = process.returncode
        return f"signal {-code}" if code < 0 else f"exit code {code}"

    def _is_silent(self, pipe: BinaryIO) -> bool:
        """Reads the pipe. Returns False at its end or after a stop, and True if it hangs."""
        silent_steps, is_ready = 0, False
        with selectors.PollSelector() as selector:
            selector.register(pipe, selectors.EVENT_READ)
            while silent_steps < SILENT_STEPS_MAX:
                if self._stopping.is_set():
                    return False
                if not selector.select(SILENT_STEP_S):
                    silent_steps += 1
                    if silent_steps >= SILENT_STEPS_REPORTED and is_ready:
                        self.problem = "is unresponsive and will be restarted unless it recovers"
                    continue
                silent_steps, data = 0, pipe.read(1024)
                if not data:
                    return False
                if is_ready := is_ready or READY in data:
                    self.problem = ""
                if READY in data:
                    self._on_ready()
        return True

    def _start(self, writer: int) -> subprocess.Popen[bytes]:
        """Starts the process. The gateway writes READY to `writer` when it serves."""
        self._process = subprocess.Popen(
            [*self._command, "--ready-fd", str(writer)],
            stdin=subprocess.PIPE,
            env=self._environment,
            pass_fds=(writer,),
        )
        return self._process

    def _end(self, process: subprocess.Popen[bytes]) -> None:
        if process.stdin is not None:
            process.stdin.close()
        try:
            process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._logger.error("the etcd gateway did not stop in time and was killed")
            process.kill()
            process.wait()
