"""Settings for all tests of this repository."""

import os
import tempfile

import pytest
from hypothesis import settings

from metastore.base import quick_dataclass, system

collect_ignore = [
    "src/metastore/cli/new/project",  # test_new_project.py runs its tests in a copy
    "src/metastore/engines",  # this and the next two are links to folders at the top
    "src/metastore/node",
    "src/metastore/transport",
]
# An example that takes long on a busy machine is no failure. The time limit of a test ends one that
# hangs.
settings.register_profile("metastore", deadline=None)
settings.load_profile("metastore")
quick_dataclass.enforces_frozen = True
system.allow_descriptors(1024)  # as on Linux; macOS starts with 256
if len(tempfile.gettempdir()) > 20:  # as on macOS; tests put Unix sockets into tmp_path
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")


def pytest_runtest_setup(item: pytest.Item) -> None:
    # Not sys.platform, so that these tests are also skipped while the calls of Linux are hidden.
    if item.get_closest_marker("linux") and not hasattr(os, "eventfd"):
        pytest.skip("this test needs Linux")
