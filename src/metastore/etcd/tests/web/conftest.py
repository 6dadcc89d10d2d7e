"""A running HTTP server."""

from typing import Any

import pytest

from metastore.etcd.tests.web.web_serving import served


@pytest.fixture
def one() -> Any:
    return served()
