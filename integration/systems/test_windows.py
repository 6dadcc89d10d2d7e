"""On Windows, the first step fails with one sentence that names WSL."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / "scripts"
LIKE_WINDOWS = "import sys; sys.platform = 'win32'; sys.modules.update(fcntl=None, resource=None)"
SENTENCE = "MetaStore requires Linux or macOS. On Windows, run it in WSL (`wsl --install`)."


@pytest.mark.parametrize("module", ["metastore", "metastore.cli.main", "support.environment"])
def test_an_import_on_windows_names_wsl(module: str) -> None:
    command = [sys.executable, "-c", f"{LIKE_WINDOWS}; import {module}"]
    done = subprocess.run(command, cwd=SCRIPTS, capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].removeprefix("ImportError: ") == SENTENCE
