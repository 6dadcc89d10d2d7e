"""The scripts change only their own environment, and rebuild it only if it cannot work."""

import json
import shutil
import sys
import venv
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from scripts.support import environment
from scripts.support.environment import STAMP, PreparationFailed, _run, prepare

VERSION = f"3.{sys.version_info.minor}"


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A checkout without an environment."""
    root = tmp_path / "a checkout"
    root.mkdir()
    (root / "pyproject.toml").touch()
    (root / environment.LOCK).touch()
    monkeypatch.setattr(environment, "ROOT", root)
    return root


@pytest.fixture(autouse=True)
def pip(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Replaces pip, which is slow and needs a network. The environments are real."""
    pip = Mock()
    run = environment._run

    def run_without_pip(command: Sequence[str], *messages: str) -> None:
        if "pip" in command:
            pip(python=Path(command[0]))
        else:
            run([*command, "--without-pip"], *messages)

    monkeypatch.setattr(environment, "_run", run_without_pip)
    return pip


def add_package(folder: Path) -> Path:
    package = next(folder.glob("lib/*/site-packages")) / "package"
    package.touch()
    return package


def modification_times(folder: Path) -> dict[Path, int]:
    return {path: path.lstat().st_mtime_ns for path in (folder, *folder.rglob("*"))}


def test_an_environment_that_the_user_made_stays_unchanged(root: Path, pip: Mock) -> None:
    venv.create(root / ".venv", symlinks=True)
    before = modification_times(root / ".venv")
    assert prepare([]) == root / "build/venv"
    assert prepare([]) == root / "build/venv"
    pip.assert_called_once_with(python=root / "build/venv/bin/python")
    assert modification_times(root / ".venv") == before


def test_a_link_to_the_environment_of_another_checkout_is_not_followed(root: Path) -> None:
    elsewhere = prepare([]).rename(root.parent / "elsewhere")
    (root / ".venv").symlink_to(elsewhere)
    assert prepare([]) == root / "build/venv"


def test_the_scripts_refuse_to_run_if_the_user_made_both_environments(root: Path) -> None:
    venv.create(root / ".venv", symlinks=True)
    venv.create(root / "build/venv", symlinks=True)
    with pytest.raises(PreparationFailed, match="METASTORE_PYTHON"):
        prepare([])


def test_a_stamp_identifies_an_environment_of_the_scripts(root: Path) -> None:
    venv.create(root / ".venv", symlinks=True)
    package = add_package(root / ".venv")
    stamp = {"base": f"{root} 3.{sys.version_info.minor}", "dependencies": "", "extras": []}
    (root / ".venv" / STAMP).write_text(json.dumps(stamp))
    assert prepare([]) == root / ".venv"
    assert package.exists()


def test_an_interrupted_first_installation_is_repeated_in_place(root: Path, pip: Mock) -> None:
    pip.side_effect = [KeyboardInterrupt, None]
    with pytest.raises(KeyboardInterrupt):
        prepare([])
    assert prepare([]) == root / ".venv"
    assert pip.call_count == 2


@pytest.mark.parametrize("error", [PreparationFailed, KeyboardInterrupt])
def test_the_environment_survives_a_failed_installation(
    pip: Mock, error: type[BaseException]
) -> None:
    package = add_package(prepare([]))
    pip.side_effect = error
    with pytest.raises(error):
        prepare(["docs"])
    prepare([])
    assert package.exists()


def test_another_python_does_not_rebuild_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    package = add_package(prepare([]))
    newer = vars(sys) | {"version_info": SimpleNamespace(major=3, minor=99)}
    monkeypatch.setattr(environment, "sys", SimpleNamespace(**newer))
    prepare([])
    assert package.exists()


@pytest.mark.parametrize("program", ["echo {other}", "exit 127", None])
def test_a_new_environment_gets_the_preferred_python_if_it_works(
    root: Path, monkeypatch: pytest.MonkeyPatch, program: str | None
) -> None:
    (root / ".python-version").write_text("3.99\n")
    other = root.resolve() / "other"
    if program is not None:
        (root / "python3.99").write_text("#!/bin/sh\n" + program.format(other=f"'{other}'"))
        (root / "python3.99").chmod(0o755)
    monkeypatch.setenv("PATH", str(root))
    monkeypatch.setattr(environment, "_run", run := Mock())
    environment._create(root / ".venv")
    expected = other if program == "echo {other}" else Path(sys.executable).resolve()
    assert run.call_args.args[0][0] == str(expected)


def test_changed_dependencies_are_installed_without_a_rebuild(root: Path, pip: Mock) -> None:
    package = add_package(prepare([]))
    (root / environment.LOCK).write_text("click==9")
    prepare([])
    assert pip.call_count == 2
    assert package.exists()


def test_the_environment_of_a_copied_checkout_is_rebuilt_even_by_its_own_interpreter(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = add_package(prepare([]))
    copy = shutil.copytree(root, root.parent / "copy", symlinks=True)
    monkeypatch.setattr(environment, "ROOT", copy)
    monkeypatch.setattr(sys, "executable", str(copy / ".venv/bin/python"))
    assert prepare([]) == copy / ".venv"
    assert not (copy / package.relative_to(root)).exists()
    assert package.exists()


def test_an_environment_whose_interpreter_is_missing_is_rebuilt(root: Path) -> None:
    python = prepare([]) / "bin/python"
    python.unlink()
    python.symlink_to(root / "uninstalled")
    prepare([])
    assert python.exists()


@pytest.mark.parametrize("is_terminal", [False, True])
def test_pip_shows_its_progress_only_on_a_terminal(
    root: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    is_terminal: bool,
) -> None:
    prepare([])
    (root / "pip.py").write_text("import sys\nif '-q' not in sys.argv: print('Downloading')")
    monkeypatch.setattr(environment, "_run", _run)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    prepare(["docs"])
    output = capfd.readouterr()
    assert ("\nDownloading\n" in output.err) == is_terminal
    assert output.out == ""


@pytest.mark.parametrize("is_terminal", [False, True])
@pytest.mark.parametrize(
    ("preferred", "advice"),
    [
        ("3.99", f".venv has Python {VERSION}. Put python3.99 on PATH, delete that folder"),
        (VERSION, "check the network"),
    ],
)
def test_a_missing_wheel_of_rocksdict_is_blamed_on_another_version_of_python(
    root: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool, preferred: str, advice: str
) -> None:
    prepare([])
    (root / ".python-version").write_text(preferred)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    program = "raise SystemExit('No matching distribution found for rocksdict==0.3.29')"
    with pytest.raises(PreparationFailed, match=advice):
        _run([sys.executable, "-c", program], "pip could not install", "check the network")
