"""The wheel and the source archive contain what they should, and each extra can be installed
alone."""

import email
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).resolve().parents[2]
EXTRAS = ("", "rocksdb", "etcd", "celery", "sqlalchemy", "testing")
# Files that the package reads at run time.
DATA = (
    "metastore/dashboard/page/index.html",
    "metastore/etcd/protocol/etcd.binpb",
    "metastore/py.typed",
)
NOT_FOR_USERS = ("tests", "scripts", "integration", "simulator", "histories", "docs")
pytestmark = pytest.mark.long


def run(*command: str, cwd: Path | None = None) -> str:
    done = subprocess.run(command, capture_output=True, text=True, cwd=cwd)
    assert done.returncode == 0, f"{command}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
    return done.stdout


def contents(wheel: Path) -> dict[str, bytes]:
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


@pytest.fixture(scope="module")
def archives(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Returns the source archive, and the wheel that is built from it."""
    folder = tmp_path_factory.mktemp("release")
    # Only committed files, as on the machine that makes a release.
    run("git", "clone", "-q", str(ROOT), str(folder / "clone"))
    run(sys.executable, "-m", "build", "-o", str(folder), str(folder / "clone"))
    (source,), (wheel,) = folder.glob("*.tar.gz"), folder.glob("*.whl")
    return source, wheel


def test_the_wheel_contains_the_packages_and_their_data_and_nothing_else(
    archives: tuple[Path, Path],
) -> None:
    with zipfile.ZipFile(archives[1]) as wheel:
        names = [PurePosixPath(name) for name in wheel.namelist()]
    tops = {name.parts[0].partition("-")[0] for name in names}
    assert tops == {"metastore", "metastore_raft", "_metastore_pytest.py"}
    modules = [name for name in names if name.parts[0] == "metastore"]
    assert {*DATA} <= {str(name) for name in modules}
    assert [name for name in modules if {*NOT_FOR_USERS} & {*name.parts}] == []
    sources = {
        PurePosixPath(folder, file).relative_to(ROOT / "src")
        for folder, _, files in os.walk(ROOT / "src" / "metastore", followlinks=True)
        for file in files
        if file.endswith(".py")
    }
    assert {name for name in sources if "tests" not in name.parts} <= {*modules}


def test_a_zip_archive_of_the_repository_builds_the_same_wheel(
    archives: tuple[Path, Path], tmp_path: Path
) -> None:
    """pip unpacks the symbolic links of a ZIP archive as text files."""
    archive = str(tmp_path / "main.zip")
    run("git", "archive", "--prefix=main/", "-o", archive, "HEAD", cwd=ROOT)
    run(sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", str(tmp_path), archive)
    (wheel,) = tmp_path.glob("*.whl")
    assert contents(wheel).keys() == contents(archives[1]).keys()


def test_the_description_names_the_package_and_has_no_relative_links(
    archives: tuple[Path, Path],
) -> None:
    (text,) = (one for name, one in contents(archives[1]).items() if name.endswith("/METADATA"))
    description = email.message_from_string(text.decode()).get_payload()
    assert "pip install metastore-raft" in description
    assert "metastore.open(" in description
    assert re.findall(r"\]\((?!https://).*|^!.*", description, re.MULTILINE) == []


def test_the_source_archive_contains_the_deployment_files_and_no_caches(
    archives: tuple[Path, Path],
) -> None:
    with tarfile.open(archives[0]) as source:
        names = source.getnames()
    wanted = run("git", "ls-files", "LICENSE", "CHANGELOG.md", "deploy", "docs", cwd=ROOT).split()
    assert {*wanted} <= {name.partition("/")[2] for name in names}
    assert [name for name in names if "__pycache__" in name or "/." in name] == []


@pytest.mark.parametrize("extra", EXTRAS)
def test_each_extra_can_be_installed_alone(
    archives: tuple[Path, Path], tmp_path: Path, extra: str
) -> None:
    wheel = f"{archives[1]}[{extra}]" if extra else str(archives[1])
    run(sys.executable, "-m", "venv", str(tmp_path))
    run(str(tmp_path / "bin" / "pip"), "install", "-q", wheel)
    engine = "rocksdb" if extra == "rocksdb" else "memory"
    program = (
        "import metastore\n"
        f"with metastore.open({str(tmp_path / 'data')!r}, engine='{engine}') as store:\n"
        "    store.put('key', 'value')\n"
    )
    run(str(tmp_path / "bin" / "python"), "-c", program)
    run(str(tmp_path / "bin" / "metastore"), "--dir", str(tmp_path / "data"), "stop")
    if extra == "etcd":
        run(str(tmp_path / "bin" / "python"), "-c", "import metastore.gateway.server")
    if extra == "celery":
        run(str(tmp_path / "bin" / "python"), "-c", "import metastore.integrations.celery")
    if extra == "testing":
        run(str(tmp_path / "bin" / "python"), "-c", "import metastore.testing.plugin")


def test_the_plugin_does_not_stop_pytest_in_other_projects(
    archives: tuple[Path, Path], tmp_path: Path
) -> None:
    python = str(tmp_path / "venv" / "bin" / "python")
    run(sys.executable, "-m", "venv", "--without-pip", str(tmp_path / "venv"))
    install = (sys.executable, "-m", "pip", "--python", python, "install", "-q", "--no-compile")
    run(*install, "pytest==7.0.1")  # the oldest version in which the plugin loads
    run(*install, "--no-deps", str(archives[1]))
    (tmp_path / "test_it.py").write_text("def test_it(): pass")
    # This version cannot rewrite assertions on recent versions of Python.
    options = ("--assert=plain", "--setup-show", "test_it.py")
    assert "_metastore_redirection" in run(python, "-m", "pytest", *options, cwd=tmp_path)

    like_windows = "import pytest, sys; sys.modules['fcntl'] = None; sys.exit(pytest.main())"
    assert "1 passed" in run(python, "-c", like_windows, *options, cwd=tmp_path)

    (tmp_path / "metastore.py").write_text("raise RuntimeError('a module of the project')")
    assert "1 passed" in run(python, "-m", "pytest", *options, cwd=tmp_path)
