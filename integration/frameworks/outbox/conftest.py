"""Real databases for the tests of the outbox."""

import pytest
import sqlalchemy as sa

from integration.frameworks.outbox.relays import MARIADB, metadata
from integration.support import databases


@pytest.fixture(scope="module", params=["sqlite", "postgresql", MARIADB])
def url(request, tmp_path_factory):
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path_factory.mktemp('sqlite')}/app.db"
        return
    with getattr(databases, request.param)() as url:
        yield url


@pytest.fixture
def engine(url):
    engine = sa.create_engine(url)
    if engine.name == "sqlite":
        sa.event.listen(engine.pool, "connect", lambda one, _: one.execute("PRAGMA synchronous=0"))
    metadata.create_all(engine)
    yield engine
    metadata.drop_all(engine)
    engine.dispose()
