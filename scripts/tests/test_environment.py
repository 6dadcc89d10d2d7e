"""The preparation of .venv: when it is up to date, when it is created again, and its errors."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import environment
import pytest
from environment import PreparationFailed


class Commands:
    """Records commands instead of running them."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def __call__(self, command: Sequence[str], what: str, advice: str) -> None:
        self.lines.append(" ".join(command))
        if "venv" in command:
            environment.VENV.mkdir(exist_ok=True)


@pytest.fixture
def commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Commands:
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / environment.LOCK).touch()
    monkeypatch.setattr(environment, "ROOT", tmp_path)
    monkeypatch.setattr(environment, "VENV", tmp_path / ".venv")
    noted = Commands()
    monkeypatch.setattr(environment, "_run", noted)
    return noted


def test_a_missing_environment_is_made_with_the_extras(commands: Commands) -> None:
    environment.prepare(("dev",))
    made, tools, install = commands.lines
    assert "-m venv --clear" in made
    assert tools.endswith("-r requirements-dev.txt")
    assert install.endswith("-e .")


def test_an_up_to_date_environment_runs_no_commands(commands: Commands) -> None:
    environment.prepare(("dev",))
    commands.lines.clear()
    environment.prepare(("dev",))
    environment.prepare(())
    assert commands.lines == []


@pytest.mark.parametrize("name", ["pyproject.toml", environment.LOCK])
def test_changed_dependencies_are_installed(commands: Commands, name: str) -> None:
    environment.prepare(())
    commands.lines.clear()
    with (environment.ROOT / name).open("a") as file:
        file.write("# new\n")
    environment.prepare(())
    assert len(commands.lines) == 1


def test_new_extras_are_installed_together_with_the_previous_ones(commands: Commands) -> None:
    environment.prepare(("docs",))
    environment.prepare(("rocksdb",))
    assert commands.lines[-1].endswith("[docs,rocksdb]")


def test_a_checkout_that_moved_gets_a_new_environment(commands: Commands) -> None:
    environment.prepare(())
    stamp = environment.VENV / "metastore-stamp.json"
    stamp.write_text(json.dumps({**json.loads(stamp.read_text()), "base": "elsewhere 3.11"}))
    commands.lines.clear()
    environment.prepare(())
    assert "--clear" in commands.lines[0]


def test_a_failed_install_leaves_no_stamp(
    commands: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment.prepare(())
    (environment.ROOT / "pyproject.toml").write_text("# new")

    def fail(command: Sequence[str], what: str, advice: str) -> None:
        raise PreparationFailed("no network")

    monkeypatch.setattr(environment, "_run", fail)
    with pytest.raises(PreparationFailed):
        environment.prepare(())
    assert not (environment.VENV / "metastore-stamp.json").exists()


def test_a_failure_shows_the_end_of_the_output_and_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environment, "ROOT", tmp_path)
    script = "print('no matching distribution'); raise SystemExit(1)"
    with pytest.raises(PreparationFailed, match=r"could not install:\n  no matching.*\ncheck it"):
        environment._run([sys.executable, "-c", script], "pip could not install", "check it")


def test_a_metastore_python_that_is_not_executable_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("METASTORE_PYTHON", "/nowhere/python")
    with pytest.raises(SystemExit, match="METASTORE_PYTHON=/nowhere/python is no executable"):
        environment.enter()


def test_a_script_is_run_once_by_the_interpreter_in_metastore_python(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(
        f"import sys; sys.path.insert(0, {str(Path(environment.__file__).parent)!r})\n"
        "import environment; environment.enter(); print('inside', *sys.argv[1:])\n"
    )
    done = subprocess.run(
        [sys.executable, str(script), "a b"],
        env={"METASTORE_PYTHON": sys.executable},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == "inside a b\n"
