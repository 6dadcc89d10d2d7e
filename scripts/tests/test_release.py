"""The wheel and the source archive contain what they should, and each extra can be installed
alone."""

import os
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).resolve().parents[2]
EXTRAS = ("", "rocksdb", "etcd", "testing")
# Files that the package reads at run time.
DATA = (
    "metastore/dashboard/page/index.html",
    "metastore/etcd/protocol/etcd.binpb",
    "metastore/py.typed",
)
NOT_FOR_USERS = ("tests", "scripts", "integration", "simulator", "histories", "docs")
pytestmark = pytest.mark.long


def run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"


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
    assert tops == {"metastore", "metastore_raft"}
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


def test_the_source_archive_contains_no_caches(archives: tuple[Path, Path]) -> None:
    with tarfile.open(archives[0]) as source:
        names = source.getnames()
    assert any(name.endswith("/LICENSE") for name in names)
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
    if extra == "testing":
        run(str(tmp_path / "bin" / "python"), "-c", "import metastore.testing.plugin")
