"""Creates or updates the virtual environment of the scripts, and runs the script there.

The scripts never change an environment that they did not create. They mark theirs with a stamp
file. It is in .venv, or in build/venv if .venv belongs to the user. A new environment gets the
Python of .python-version if that is on PATH, and otherwise the one that runs the script. An
existing environment keeps its Python.

Every script that needs packages of the project calls `enter()` before it imports one of them. This
module may import only the standard library, and it requires only Python 3.14 with venv. If the
variable METASTORE_PYTHON contains the path of an interpreter, the script runs there, and nothing is
installed. This interpreter must be able to import the project.
"""

import sys

if sys.version_info < (3, 14):  # before any syntax or module that an older one lacks
    raise SystemExit(
        f"metastore needs Python 3.14 or newer; {sys.executable} is {sys.version.split()[0]}"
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
import shutil
import subprocess
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = (".venv", "build/venv")  # in order of preference
STAMP = "metastore-stamp.json"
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
    folder = _chosen_folder()
    if Path(sys.prefix).resolve() == folder.resolve() and _is_current(folder, extras):
        return None
    return prepare(extras) / "bin" / "python"


def prepare(extras: Sequence[str]) -> Path:
    """Creates or updates the environment if necessary, and returns its folder. Raises
    PreparationFailed."""
    folder = _chosen_folder()
    if not _is_current(folder, extras):
        with _locked():
            if not _is_current(folder, extras):  # another process may have updated it meanwhile
                _update(folder, extras)
    return folder


def _chosen_folder() -> Path:
    for name in FOLDERS:
        if _may_change(ROOT / name):
            return ROOT / name
    raise PreparationFailed(
        f"{' and '.join(FOLDERS)} exist, but these scripts did not create them; move one of them "
        f"away, or set {OVERRIDE} to an interpreter that can import the project"
    )


def _may_change(folder: Path) -> bool:
    """Returns whether the folder is missing, is empty, or was created by the scripts."""
    if folder.is_symlink():  # a stamp behind the link may belong to another checkout
        return False
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return True
    except (NotADirectoryError, PermissionError):
        return False
    return not names or STAMP in names


def _update(folder: Path, extras: Sequence[str]) -> None:
    started = time.monotonic()
    _print_progress(f"Preparing {folder.relative_to(ROOT)} (installs the packages) ... ")
    if sys.stderr.isatty():
        _print_progress("\n")  # pip's own progress follows
    try:
        if not _is_usable(folder):
            _create(folder)
        all_extras = sorted({*extras, *_read_stamp(folder).get("extras", ())})
        _install(folder, all_extras)
    except PreparationFailed:
        _print_progress("failed\n")
        raise
    stamp = {"base": _base(folder), "dependencies": _dependencies(), "extras": all_extras}
    _write_stamp(folder, stamp)
    _print_progress(f"done in {time.monotonic() - started:.0f} s\n")


def _create(folder: Path) -> None:
    """Creates an environment without packages. The stamp is the first file and is never deleted, so
    that the next run recognizes the folder after an interruption."""
    python = base_python()
    folder.mkdir(exist_ok=True)
    (folder / STAMP).touch()
    _write_stamp(folder, {})
    for path in folder.iterdir():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        elif path.name != STAMP:
            path.unlink()
    _run(
        [python, "-m", "venv", str(folder)],
        "the virtual environment could not be made",
        "Python needs its venv module (on Debian and Ubuntu: apt install python3-venv)",
    )


def base_python() -> str:
    """Returns the interpreter for a new environment: the Python of .python-version, for which all
    packages exist, if PATH has a working one, and otherwise the one that runs this script."""
    python = sys.executable
    # A shim of pyenv can be inactive, and Debian's Python can lack ensurepip.
    with suppress(OSError, subprocess.CalledProcessError):
        own_version = "{}.{}".format(*sys.version_info) + sys.abiflags  # "t" without the GIL
        if (version := _preferred_version()) != own_version:
            program = "import ensurepip, sys, venv; print(sys.executable)"
            command = [f"python{version}", "-I", "-c", program]
            done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=True)
            python = done.stdout.strip()
    return os.path.realpath(python)  # the path can be a link inside the environment


def _preferred_version() -> str:
    return (ROOT / ".python-version").read_text().strip()


def _install(folder: Path, extras: Sequence[str]) -> None:
    pip = [str(folder / "bin" / "python"), "-m", "pip", "--disable-pip-version-check", "install"]
    if not sys.stderr.isatty():
        pip.append("-q")
    advice = "check the network or the package index that pip is configured for, and run this again"
    if "dev" in extras:
        _run([*pip, "--no-deps", "-r", LOCK], "pip could not install the tools", advice)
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
    _run([*pip, "-e", checkout, *wanted], "pip could not install", advice)


def _run(command: Sequence[str], problem: str, advice: str) -> None:
    """Runs a command, and shows its progress on a terminal. The progress goes to stderr, because a
    program may be reading the script's stdout."""
    progress = sys.stderr if sys.stderr.isatty() else subprocess.PIPE
    done = subprocess.run(
        command, stdout=progress, stderr=subprocess.PIPE, text=True, cwd=ROOT, check=False
    )
    if done.returncode:
        output = (done.stdout or "") + done.stderr
        tail = "\n".join("  " + line for line in output.splitlines()[-_PIP_LINES_SHOWN:])
        if "No matching distribution found for rocksdict" in tail:
            advice = _replacement_advice() or advice
        raise PreparationFailed(f"{problem}:\n{tail}\n{advice}")


def _replacement_advice() -> str:
    """Returns how to replace the environment, or "" if its Python has a wheel of rocksdict."""
    folder, wanted = _chosen_folder(), _preferred_version()
    found = _output_of(folder, "print('%d.%d' % sys.version_info[:2] + sys.abiflags)")
    if found == wanted:
        return ""
    return (
        f"RocksDB needs Python {wanted} with the GIL, but {folder} has Python {found}. Put "
        f"python{wanted} on PATH, delete that folder, and run this again."
    )


def _is_current(folder: Path, extras: Sequence[str]) -> bool:
    stamp = _read_stamp(folder)
    installed = set(stamp.get("extras", ()))
    if "dev" in installed:
        installed.add("test")  # the group "dev" includes it
    return (
        _is_usable(folder)
        and stamp.get("dependencies") == _dependencies()
        and set(extras) <= installed
    )


def _is_usable(folder: Path) -> bool:
    """Returns whether the environment works without a rebuild. The Python that runs this script
    does not matter, because a rebuild would break a cluster that runs from the environment."""
    has_interpreter = os.access(folder / "bin" / "python", os.X_OK)
    return has_interpreter and _read_stamp(folder).get("base") == _base(folder)


def _base(folder: Path) -> str:
    """Returns what the installed packages are tied to: the path of the checkout, and the version of
    the environment's interpreter, which a system upgrade can change."""
    version = _output_of(folder, "print(*sys.version_info[:2], sep='.')")
    return f"{ROOT} {version}"


def _output_of(folder: Path, statement: str) -> str:
    """Runs a statement with the environment's interpreter. The statement can use `sys`."""
    command = [str(folder / "bin" / "python"), "-I", "-S", "-c", f"import sys; {statement}"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def _dependencies() -> str:
    contents = (ROOT / "pyproject.toml").read_bytes() + (ROOT / LOCK).read_bytes()
    return hashlib.sha256(contents).hexdigest()


def _read_stamp(folder: Path) -> dict[str, Any]:
    try:
        stamp = json.loads((folder / STAMP).read_text())
    except (OSError, ValueError):
        return {}
    return stamp if isinstance(stamp, dict) else {}


def _write_stamp(folder: Path, stamp: dict[str, Any]) -> None:
    temporary = folder / f"{STAMP}.new"
    temporary.write_text(json.dumps(stamp))
    temporary.rename(folder / STAMP)


@contextmanager
def _locked() -> Iterator[None]:
    """Lets only one process at a time prepare the environment. The lock file is outside the
    environment, because a rebuild deletes its contents."""
    (ROOT / "build").mkdir(exist_ok=True)
    with (ROOT / "build" / ".environment-lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _print_progress(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()
