"""Provides certificates."""

import pytest

from integration.support.certificates import Authority


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """Issues the certificates of all tests. It is shared, because creating keys takes long."""
    return Authority(tmp_path_factory.mktemp("authority"))
