"""Settings for all tests of this repository."""

import gc
import os
import signal
import tempfile
from importlib.util import find_spec
from pathlib import Path

import pytest
from hypothesis import settings

from integration.support.isolation import isolate_environment
from metastore.base import system

# Removed from the environment, because some tests start a pytest of their own.
EXPECTED_SKIPS = os.environ.pop("METASTORE_EXPECTED_SKIPS", "")
HAS_ROCKSDB = find_spec("rocksdict") is not None
pytest_plugins = ["integration.support.failure_reports", "integration.support.stale_pids"]
collect_ignore = [
    "src/metastore/engines",  # this and the next two are links to folders at the top
    "src/metastore/node",
    "src/metastore/transport",
]
if not HAS_ROCKSDB:  # these files import rocksdict
    collect_ignore += [
        f"engines/tests/rocksdb/test_rocksdb_{name}.py" for name in ("binding", "overlay", "steps")
    ]
# An example that takes long on a busy machine is no failure. The time limit of a test ends one that
# hangs.
settings.register_profile("metastore", deadline=None)
settings.load_profile("metastore")
isolate_environment()
# Tests fork to start nodes while threads of clients run. With fork support, gRPC would take its own
# locks at each fork.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
# A shell lets background processes ignore Ctrl-C (SIGINT). The tests would inherit this, and
# the processes that they stop with SIGINT would keep running.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
system.allow_descriptors(1024)  # as on Linux; macOS starts with 256
if len(tempfile.gettempdir()) > 20:  # as on macOS; tests put Unix sockets into tmp_path
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")


@pytest.hookimpl(tryfirst=True)  # before the option -m selects tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Assigns the tiers. The tests of the packages are in the default tier unless they are marked
    `extended` or `long`. All other tests are extended unless they are marked `smoke`."""
    for item in items:
        is_outside = item.nodeid.startswith(("integration/", "scripts/"))
        if is_outside and not item.get_closest_marker("smoke"):
            item.add_marker("extended")


@pytest.fixture(scope="module", autouse=True)
def _frozen_heap() -> None:
    """Spares each full garbage collection the objects of thousands of collected tests. The tests of
    a node's own freezing undo this, and some versions of Python freeze a few objects themselves."""
    if gc.get_freeze_count() < 10_000:
        gc.collect()
        gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    # Not sys.platform, so that these tests are also skipped while the calls of Linux are hidden.
    if item.get_closest_marker("linux") and not hasattr(os, "eventfd"):
        pytest.skip("this test needs Linux")
    needs_rocksdb = "rocks" in item.nodeid.lower() or item.get_closest_marker("rocksdb")
    # Tests with the parameter "rocksdb-module" need only the other binding, and look for it.
    if needs_rocksdb and not HAS_ROCKSDB and "rocksdb-module" not in item.name:
        pytest.skip("rocksdict is not installed; it has no wheel for Python 3.15")


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails the run if a test was skipped for a reason that is not in the file EXPECTED_SKIPS."""
    if not EXPECTED_SKIPS:
        return
    lines = Path(EXPECTED_SKIPS).read_text().splitlines()
    expected = [line for line in lines if line and not line.startswith("#")]
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    for report in reporter.stats.get("skipped", ()):
        *_, reason = report.longrepr
        if not any(text in reason for text in expected):
            reporter.write_line(f"\nUNEXPECTED SKIP {report.nodeid}: {reason}", red=True)
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED
