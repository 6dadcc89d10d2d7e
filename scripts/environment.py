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
        "MetaStore needs Linux or macOS, so on Windows, run it in WSL (`wsl --install`)."
    )

import fcntl
import hashlib
import json
import os
import subprocess
import time
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
# The folder of each package metastore.NAME
PACKAGE_FOLDERS = {
    **{name: name for name in ("api", "client", "engines", "node", "transport")},
    **{name: f"integration/{name}" for name in ("histories", "simulator", "testing")},
    "integrations": "client/integrations",
}
PACKAGE_ROOT = "client/root"  # the folder of `metastore` itself
OVERRIDE = "METASTORE_PYTHON"
_ENTERED = "METASTORE_PYTHON_ENTERED"  # set if the interpreter of METASTORE_PYTHON already runs
_PIP_LINES_SHOWN = 15
# Makes a package also contain the modules of the next folder with its name on Python's path.
_SEVERAL_FOLDERS = "from pkgutil import extend_path\n\n__path__ = extend_path(__path__, __name__)\n"


class PreparationFailed(Exception):
    """The environment could not be created. The text contains the reason and the remedy."""


def enter(extras: Sequence[str] = ()) -> None:
    """Returns if this interpreter can import `metastore` with these extras. Otherwise, starts the
    script again in an interpreter that can, which replaces this process. If the environment cannot
    be created, ends the process with a message and exit code 1."""
    try:
        python = _chosen_interpreter(extras)
    except PreparationFailed as failure:
        raise SystemExit(f"error: {failure}") from None
    if python is not None:
        sys.stdout.flush()
        # orig_argv is "python SCRIPT …", even if the user has started SCRIPT directly.
        os.execv(python, [str(python), *sys.orig_argv[1:]])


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


def link_packages(tree: Path, folder: Path) -> None:
    """Makes the packages of another tree importable from `folder`, in place of the installed
    ones."""
    package = folder / "metastore"
    package.mkdir(parents=True)
    for name, place in PACKAGE_FOLDERS.items():
        if (tree / place / "__init__.py").exists():
            (package / name).symlink_to(tree / place)
        elif any((tree / place).glob("*.py")):
            # An older release. Python would prefer the installed package to a folder without it.
            (package / name).mkdir()
            (package / name / "__init__.py").write_text(f"__path__ = [{str(tree / place)!r}]\n")
    modules = list((tree / PACKAGE_ROOT).glob("*.py"))
    for module in modules:
        (package / module.name).symlink_to(module)
    if not modules:  # an older release; without the file Python would take the installed package
        (package / "__init__.py").write_text(_SEVERAL_FOLDERS)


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
        changed = fresh or stamp.get("pyproject") != _pyproject() or all_extras != stamp["extras"]
        started = time.monotonic()
        _print_progress(
            f"Preparing .venv ({'installs the packages' if changed else 'new files'}) ... "
        )
        try:
            _stamp_path().unlink(missing_ok=True)
            if fresh:
                _create()
            _install(all_extras, changed)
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


def _install(extras: Sequence[str], changed: bool) -> None:
    """Installs the project in .venv. If `changed` is False, only the list of files has changed.
    Then pip does not check the dependencies, so this works offline."""
    pip = [
        str(VENV / "bin" / "python"),
        "-m",
        "pip",
        "--disable-pip-version-check",
        "install",
        "-q",
    ]
    advice = "check the network or the package index that pip is configured for, and run this again"
    requires = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    if changed:
        _run([*pip, *requires], "pip could not install the build tools", advice)
    target = f"{ROOT}[{','.join(extras)}]" if extras else str(ROOT)
    # With `strict`, exactly the packaged files are importable, as in a wheel. After a new file was
    # added, the project must be installed again.
    strict = ["--no-build-isolation", "--config-settings", "editable_mode=strict", "-e", target]
    _run([*pip, *([] if changed else ["--no-deps"]), *strict], "pip could not install", advice)


def _run(command: Sequence[str], problem: str, advice: str) -> None:
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=ROOT, check=False
    )
    if done.returncode:
        tail = "\n".join("  " + line for line in done.stdout.splitlines()[-_PIP_LINES_SHOWN:])
        raise PreparationFailed(f"{problem}:\n{tail}\n{advice}")


def _is_current(extras: Sequence[str]) -> bool:
    stamp = _read_stamp()
    return (
        stamp.get("base") == _base()
        and stamp.get("pyproject") == _pyproject()
        and stamp.get("files") == _files()
        and set(extras) <= set(stamp.get("extras", ()))
    )


def _base() -> str:
    """Returns the path of the checkout and the version of Python. If either changes, a new
    environment is necessary."""
    return f"{ROOT} {sys.version_info.major}.{sys.version_info.minor}"


def _pyproject() -> str:
    return hashlib.sha256((ROOT / "pyproject.toml").read_bytes()).hexdigest()


def _files() -> str:
    names = sorted(
        str(path.relative_to(ROOT))
        for folder in PACKAGE_FOLDERS.values()
        for path in (ROOT / folder).rglob("*")
        if path.suffix in (".py", ".typed", ".html", ".css", ".js") and "tests" not in path.parts
    )
    return hashlib.sha256("\n".join(names).encode()).hexdigest()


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
        "pyproject": _pyproject(),
        "files": _files(),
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
