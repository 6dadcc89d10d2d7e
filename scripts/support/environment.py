"""Creates or updates the virtual environment of the scripts in .venv, and runs the script there.

Every script that needs packages of the project calls `enter()` before it imports one of them. This
module may import only the standard library, and it requires only Python 3.11 with venv. If the
variable METASTORE_PYTHON contains the path of an interpreter, the script runs there, and .venv is
not used. This interpreter must be able to import the project.
"""

import sys

if sys.version_info < (3, 11):  # noqa: UP036 - before any syntax or module that an older one lacks
    raise SystemExit(
        f"metastore needs Python 3.11 or newer; {sys.executable} is {sys.version.split()[0]}"
    )
if sys.platform == "win32":
    raise SystemExit(
        "MetaStore requires Linux or macOS. On Windows, run it in WSL (`wsl --install`)."
    )

import fcntl
import hashlib
import json
import os
import re
import subprocess
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
VENV = ROOT / ".venv"
LOCK = "requirements-dev.txt"  # the exact versions of the dependency group "dev"
OVERRIDE = "METASTORE_PYTHON"
_ENTERED = "METASTORE_PYTHON_ENTERED"  # set if the interpreter of METASTORE_PYTHON already runs
_PIP_LINES_SHOWN = 15


class PreparationFailed(Exception):
    """The environment could not be created. The text contains the reason and the remedy."""


def enter(extras: Sequence[str] = ()) -> None:
    """Returns if this interpreter can import `metastore` with these extras. Otherwise, starts the
    script again in an interpreter that can, which replaces this process. If the environment cannot
    be created, ends the process with a message and exit code 1. "test" and "dev" stand for the
    dependency groups of pyproject.toml."""
    try:
        python = _chosen_interpreter(extras)
    except PreparationFailed as failure:
        raise SystemExit(f"error: {failure}") from None
    if python is not None:
        sys.stdout.flush()
        # orig_argv is "python SCRIPT …", even if the user has started SCRIPT directly.
        os.execv(python, [str(python), *sys.orig_argv[1:]])
    sys.path.append(str(ROOT))  # for the package `integration`, which is not installed


def _chosen_interpreter(extras: Sequence[str]) -> Path | None:
    """Returns the interpreter for the script, or None if it is already running."""
    override = os.environ.get(OVERRIDE)
    if override:
        if os.environ.get(_ENTERED) == override:
            return None
        if not os.access(override, os.X_OK):
            raise PreparationFailed(f"{OVERRIDE}={override} is no executable; unset or correct it")
        os.environ[_ENTERED] = override
        return Path(override)
    prepare(extras)
    return None if Path(sys.prefix).resolve() == VENV.resolve() else VENV / "bin" / "python"


def prepare(extras: Sequence[str]) -> None:
    """Creates or updates .venv. If .venv is up to date, only reads the stamp file and compares it
    with the project."""
    if _is_current(extras):
        return
    with _locked():
        if _is_current(extras):  # another process updated .venv during the wait
            return
        stamp = _read_stamp()
        fresh = stamp.get("base") != _base()
        all_extras = sorted(set(extras) | set(() if fresh else stamp.get("extras", ())))
        started = time.monotonic()
        _print_progress("Preparing .venv (installs the packages) ... ")
        try:
            if fresh:  # otherwise the stamp stays, so that a failure leaves .venv usable
                _stamp_path().unlink(missing_ok=True)
                _create()
            _install(all_extras)
            _write_stamp(all_extras)
        except PreparationFailed:
            _print_progress("failed\n")
            raise
        _print_progress(f"done in {time.monotonic() - started:.0f} s\n")


def _create() -> None:
    _run(
        [sys.executable, "-m", "venv", "--clear", str(VENV)],
        "the virtual environment could not be made",
        "Python needs its venv module (on Debian and Ubuntu: apt install python3-venv)",
    )


def _install(extras: Sequence[str]) -> None:
    pip = [str(VENV / "bin" / "python"), "-m", "pip", "--disable-pip-version-check", "install"]
    advice = "check the network or the package index that pip is configured for, and run this again"
    if "dev" in extras:
        _run([*pip, "-q", "--no-deps", "-r", LOCK], "pip could not install the tools", advice)
    names, wanted = [name for name in extras if name not in ("dev", "test")], []
    if "test" in extras and "dev" not in extras:
        # pip's own option --group needs pip 25.1, and would ask the index for this project.
        project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
        wanted = ["--constraint", LOCK]
        for requirement in project["dependency-groups"]["test"]:
            if own := re.fullmatch(rf"{project['project']['name']}\[(.*)\]", requirement):
                names.append(own[1])
            else:
                wanted.append(requirement)
    checkout = f".[{','.join(names)}]" if names else "."
    _run([*pip, "-q", "-e", checkout, *wanted], "pip could not install", advice)


def _run(command: Sequence[str], problem: str, advice: str) -> None:
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=ROOT, check=False
    )
    if done.returncode:
        tail = "\n".join("  " + line for line in done.stdout.splitlines()[-_PIP_LINES_SHOWN:])
        raise PreparationFailed(f"{problem}:\n{tail}\n{advice}")


def _is_current(extras: Sequence[str]) -> bool:
    stamp = _read_stamp()
    installed = set(stamp.get("extras", ()))
    if "dev" in installed:
        installed.add("test")  # the group "dev" includes it
    return (
        stamp.get("base") == _base()
        and stamp.get("dependencies") == _dependencies()
        and set(extras) <= installed
    )


def _base() -> str:
    """Returns the path of the checkout and the version of Python. If either changes, a new
    environment is necessary."""
    return f"{ROOT} {sys.version_info.major}.{sys.version_info.minor}"


def _dependencies() -> str:
    contents = (ROOT / "pyproject.toml").read_bytes() + (ROOT / LOCK).read_bytes()
    return hashlib.sha256(contents).hexdigest()


def _stamp_path() -> Path:
    return VENV / "metastore-stamp.json"


def _read_stamp() -> dict[str, Any]:
    try:
        stamp = json.loads(_stamp_path().read_text())
    except (OSError, ValueError):
        return {}
    return stamp if isinstance(stamp, dict) else {}


def _write_stamp(extras: Sequence[str]) -> None:
    stamp = {
        "base": _base(),
        "dependencies": _dependencies(),
        "extras": list(extras),
    }
    temporary = _stamp_path().with_suffix(".new")
    temporary.write_text(json.dumps(stamp))
    temporary.rename(_stamp_path())


@contextmanager
def _locked() -> Iterator[None]:
    """Lets only one process at a time prepare .venv. The lock file is in another folder, because
    `venv --clear` deletes the contents of .venv."""
    (ROOT / "build").mkdir(exist_ok=True)
    with (ROOT / "build" / ".environment-lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _print_progress(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()
