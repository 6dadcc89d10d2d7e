"""The project's own static rules."""

from pathlib import PurePosixPath

import pytest

from scripts.support import tidy

pytestmark = pytest.mark.smoke


@pytest.mark.parametrize(
    ("line", "is_refused"),
    [
        ("import logging", True),
        ("from logging import getLogger", True),
        ("from metastore.client.process import log", True),
        ("from metastore.client.process.log import LOG", True),
        ("from metastore.client.process.log import SafeLogger", True),
        ("from metastore.transport.refusals import LOG", True),
        ("from metastore.client.process.log import DeferredLog", False),
    ],
)
def test_connections_may_import_only_the_deferred_log(line: str, is_refused: bool) -> None:
    source = tidy.Source(PurePosixPath(tidy.CONNECTIONS, "pool.py"), line)
    violations = [text for rule in tidy.RULES for text in rule(source)]
    assert bool(violations) == is_refused
