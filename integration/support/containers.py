"""Runs the image of deploy/Containerfile without a container engine.

`build` carries out the instructions in a folder. `Container` starts processes with the environment
and the user of the image, on a machine of machines.py.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path

import zmq

from integration import ROOT
from integration.support.hardware.machines import Machine

CONTAINERFILE = ROOT / "deploy" / "Containerfile"


def instructions() -> Sequence[tuple[str, str]]:
    """Returns the instructions, for example ("USER", "10001:10001"), without comments."""
    text = re.sub(r"^#.*\n", "", CONTAINERFILE.read_text(), flags=re.MULTILINE)
    lines = text.replace("\\\n", " ").splitlines()
    return [(name, value) for name, _, value in (line.partition(" ") for line in lines if line)]


@dataclass(frozen=True)
class Image:
    folder: Path  # its root directory
    environment: Mapping[str, str]
    entrypoint: Sequence[str]
    arguments: Sequence[str]
    user_id: int

    def text(self, text: str) -> str:
        """Replaces the paths in the image by paths in the folder."""
        return re.sub(r"(?<![\w./])(/(?:opt|src|var|etc)\b)", rf"{self.folder}\1", text)


def build(folder: Path) -> Image:
    """Carries out the Containerfile. The packages that MetaStore needs come from this environment,
    so that the test needs no network."""
    steps = instructions()
    settings = [part for name, value in steps if name == "ENV" for part in shlex.split(value)]
    environment = dict(part.split("=", 1) for part in settings)
    (entrypoint,) = (value for name, value in steps if name == "ENTRYPOINT")
    (arguments,) = (value for name, value in steps if name == "CMD")
    environment["PYTHONPATH"] = str(Path(zmq.__file__).parents[1])
    (user_id,) = (int(value.partition(":")[0]) for name, value in steps if name == "USER")
    image = Image(folder, environment, _words(entrypoint), _words(arguments), user_id)
    _copy_context(folder / "src")
    for name, value in steps:
        if name == "RUN" and "compileall" not in value:  # it would change this machine's Python
            command = image.text(value).replace(
                "pip install", "pip install --quiet --no-deps --no-build-isolation"
            )
            command = re.sub(r"^python\b", shlex.quote(sys.executable), command)
            subprocess.run(
                ["sh", "-ec", command],
                check=True,
                env=os.environ | {"PYTHONPATH": environment["PYTHONPATH"]},
            )
    return image


def _words(value: str) -> Sequence[str]:
    """Returns the words of the form ["program", "argument"]."""
    return re.findall('"([^"]*)"', value)


def _copy_context(target: Path) -> None:
    """Copies what .dockerignore lets through."""
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    kept = [line[1:] for line in lines if line.startswith("!")]
    left_out = [line.removeprefix("**/") for line in lines if line.startswith("**/")]
    target.mkdir()
    for name in kept:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, target / name, ignore=shutil.ignore_patterns(*left_out))
        elif not any(fnmatch(name, pattern) for pattern in left_out):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target / name)


class Container:
    """One container of an image. `environment` is added to that of the image."""

    def __init__(self, image: Image, machine: Machine, environment: Mapping[str, str]) -> None:
        self._image = image
        self.machine = machine
        programs = image.text(image.environment["PATH"]).replace("$PATH", "/usr/bin:/bin")
        self._environment = {**image.environment, **environment, "PATH": programs}
        self._process: subprocess.Popen[bytes] | None = None

    def mount(self, volume: Path, path: str, *, is_read_only: bool = False) -> None:
        options = "bind,ro" if is_read_only else "bind"
        script = f"mkdir -p {path}; mount -o {options} {shlex.quote(str(volume))} {path}"
        subprocess.run([*self.machine.command(), "sh", "-ec", script], check=True)

    def make_root_read_only(self) -> None:
        """Must be called after `mount`. The user of the image can write to no other folders."""
        script = "for d in /tmp /var/tmp; do mount --rbind $d $d; mount -o remount,bind,ro $d; done"
        subprocess.run([*self.machine.command(), "sh", "-ec", script], check=True)

    @property
    def log(self) -> str:
        return (self.machine.folder / "log").read_text()

    def start(self, arguments: Sequence[str] = ()) -> None:
        with (self.machine.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command([*self._image.entrypoint, *(arguments or self._image.arguments)]),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Runs a command in the container, as health checks and `exec` do."""
        return subprocess.run(
            self._command(command), capture_output=True, text=True, errors="surrogateescape"
        )

    def _command(self, command: Sequence[str]) -> Sequence[str]:
        variables = (f"{name}={value}" for name, value in self._environment.items())
        return [*self.machine.command(str(self._image.user_id)), "env", "-i", *variables, *command]

    def stop(self) -> int:
        """Sends SIGTERM, as engines do, and returns the exit code."""
        assert self._process is not None
        self._process.terminate()
        return self._process.wait(30)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
