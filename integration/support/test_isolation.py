"""Tests and harnesses ignore a cluster or a broker that the developer has exported."""

import os
import runpy
import subprocess
import sys
from unittest.mock import Mock, patch

import pytest

from integration import ROOT
from integration.support.isolation import isolate_environment
from integration.support.opened_folders import Programs
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.tokens import Token, format_url

UNREACHABLE_URL = format_url(Token(new_keys(), (new_keys().public,)), ["127.0.0.1:1"])
TEST_WITH_A_FOLDER = """
import metastore

def test_put(tmp_path):
    with metastore.open(tmp_path / "data", timeout_s=60) as store:
        assert (tmp_path / "data").is_dir()
        store.put("key", "value")
"""


def test_a_test_opens_its_own_folder_although_a_url_is_exported(programs: Programs) -> None:
    file = programs.root / "test_folder.py"
    file.write_text(TEST_WITH_A_FOLDER)
    options = ["-c", "pyproject.toml", "-p", "conftest", f"--basetemp={programs.root / 'tmp'}"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, f"--rootdir={programs.root}", file],
        cwd=ROOT,
        env=os.environ | {"METASTORE_URL": UNREACHABLE_URL},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    ("command", "harness"),
    [
        ("bench queues", "benchmark.queues.measure"),
        ("faults --keep unused", "integration.fault_runs.run.run"),
        ("fuzz", "integration.fuzzing.session.fuzz"),
        ("soak", "benchmark.soak.run"),
    ],
)
def test_a_script_removes_exported_targets_before_it_starts_its_harness(
    monkeypatch: pytest.MonkeyPatch, command: str, harness: str
) -> None:
    exported = {"METASTORE_URL": UNREACHABLE_URL, "CELERY_BROKER_URL": "redis://127.0.0.1:1"}
    start = Mock(side_effect=SystemExit)
    monkeypatch.syspath_prepend(ROOT / "scripts")
    monkeypatch.setattr("support.environment.enter", Mock())
    monkeypatch.setattr(harness, start)
    monkeypatch.setattr("sys.argv", command.split())

    with patch.dict(os.environ, exported):
        with pytest.raises(SystemExit):
            runpy.run_path(str(ROOT / "scripts" / sys.argv[0]), run_name="__main__")
        remaining = [name for name in exported if name in os.environ]

    start.assert_called_once()
    assert not remaining


def test_an_option_of_a_test_is_kept_although_its_name_begins_like_a_target() -> None:
    with patch.dict(os.environ, METASTORE_MEMBERSHIP_SEEDS="7"):
        isolate_environment()
        assert os.getenv("METASTORE_MEMBERSHIP_SEEDS") == "7"
