"""The unit files in deploy/systemd. test_three_machines.py starts nodes with metastore.service."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from integration import ROOT
from metastore.node.exit_codes import NodeExitCode

UNITS = ROOT / "deploy" / "systemd"
# The threshold of `systemd-analyze security`, in tenths. The remaining points are for the network.
EXPOSURE_MAX = 20
RESTARTS_HELP = {
    NodeExitCode.NETWORK,
    NodeExitCode.DISK_FULL,
    NodeExitCode.DESCRIPTORS,
    NodeExitCode.INTERNAL,
}

needs_systemd = pytest.mark.skipif(
    shutil.which("systemd-analyze") is None, reason="systemd-analyze is missing"
)


def analyze(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True)


@needs_systemd
def test_systemd_accepts_the_unit_files(tmp_path: Path) -> None:
    for unit in UNITS.iterdir():
        text = unit.read_text().replace("/opt/metastore/bin", str(Path(sys.executable).parent))
        (tmp_path / unit.name).write_text(text)
    done = analyze("verify", "--man=no", *map(str, tmp_path.iterdir()))
    assert (done.returncode, done.stderr) == (0, "")


@needs_systemd
def test_the_service_of_a_node_is_confined() -> None:
    unit = str(UNITS / "metastore.service")
    done = analyze("security", "--offline=true", f"--threshold={EXPOSURE_MAX}", unit)
    assert done.returncode == 0, done.stdout


def test_systemd_restarts_a_node_exactly_if_this_can_help() -> None:
    unit = (UNITS / "metastore.service").read_text()
    (prevented,) = re.findall("^RestartPreventExitStatus=(.*)$", unit, re.MULTILINE)
    expected = {code for code in NodeExitCode if code is not NodeExitCode.OK} - RESTARTS_HELP
    assert {int(code) for code in prevented.split()} == expected
