"""The service in examples/ runs, and its tests pass."""

import shutil
import subprocess
import sys
from pathlib import Path

from metastore.cli.stop import stop_node

SERVICE = Path(__file__).resolve().parents[2] / "examples" / "service"


def test_the_tests_of_the_service_pass(tmp_path: Path) -> None:
    shutil.copytree(SERVICE, tmp_path / "shop", ignore=shutil.ignore_patterns("data"))
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    tests = subprocess.run(command, cwd=tmp_path / "shop", capture_output=True, text=True)
    assert tests.returncode == 0, tests.stdout + tests.stderr
    assert "3 passed" in tests.stdout
    assert not (tmp_path / "shop" / "data").exists()


def test_the_service_runs_without_a_cluster(tmp_path: Path) -> None:
    shutil.copy(SERVICE / "service.py", tmp_path)
    command = [sys.executable, "service.py", "ann"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as service:
        try:
            assert service.stderr is not None
            assert any("ann does task 1 for globex" in line for line in service.stderr)
        finally:
            service.terminate()
            service.wait()
            stop_node(tmp_path / "data")
    assert service.returncode == 0
