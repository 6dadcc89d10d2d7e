"""The pytest plugin: fixtures for a real cluster and for clients of this cluster.

pytest imports this module wherever the package is installed. Therefore the module imports the kit
only when a test uses a fixture. The options are --metastore-engine and --metastore-nodes, or
metastore_engine and metastore_nodes in the ini file. The marker `metastore` sets options for one
test, class or module.
"""

from collections.abc import Generator, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from metastore import Client, aio
    from metastore.testing.local import LocalCluster
    from metastore.testing.sharing import SharedClusters

MARKER = (
    "metastore(nodes=3, engine='memory', partitions=False, etcd=False, settings={}, own=False): "
    "the cluster of the fixture metastore_cluster; own=True: of this test alone, as new"
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("metastore", "clusters of MetaStore")
    engine = "engine of the clusters that tests get: memory (default) or rocksdb"
    nodes = "nodes of the clusters that tests get (default: 3)"
    group.addoption("--metastore-engine", choices=("memory", "rocksdb"), help=engine)
    group.addoption("--metastore-nodes", type=int, metavar="N", help=nodes)
    parser.addini("metastore_engine", engine, default="memory")
    parser.addini("metastore_nodes", nodes, default="3")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)


@pytest.fixture(scope="session")
def _metastore_clusters() -> "Iterator[SharedClusters]":
    from metastore.testing.sharing import SharedClusters

    clusters = SharedClusters()
    yield clusters
    clusters.close()


@pytest.fixture
def metastore_cluster(
    request: pytest.FixtureRequest, _metastore_clusters: "SharedClusters"
) -> "Iterator[LocalCluster]":
    """A running cluster of real nodes without keys. Tests share the cluster one after the other.
    The cluster is repaired or replaced before each test. During the test, `metastore.open` and
    `Client()` lead to this cluster, also in child processes."""
    from metastore.testing.redirection import redirected_to
    from metastore.testing.sharing import Shape

    options = _options(request)
    is_own = options.pop("own", False)
    try:
        shape = Shape(options)
    except ValueError as error:
        pytest.fail(f"marker metastore: {error}", pytrace=False)
    with ExitStack() as stack:
        cluster = stack.enter_context(shape.make()) if is_own else _metastore_clusters.take(shape)
        stack.enter_context(redirected_to(cluster))
        yield cluster


@pytest.fixture
def store(_metastore_checked_cluster: "LocalCluster") -> "Client":
    """A client of the empty store to which `metastore.open` leads in this test."""
    return _metastore_checked_cluster.client()


@pytest.fixture
def aio_store(_metastore_checked_cluster: "LocalCluster") -> "aio.Client":
    """The fixture `store` for asyncio. It works in any event loop, and is closed after the test."""
    return _metastore_checked_cluster.aio_client()


@pytest.fixture
def _metastore_checked_cluster(metastore_cluster: "LocalCluster") -> "LocalCluster":
    """Fails if the program under test has opened its store before the test."""
    from metastore.testing.redirection import clients_from_before

    if names := clients_from_before(metastore_cluster):
        pytest.fail(
            f"{', '.join(names)} was opened before this test, so it does not use the cluster of "
            "the test. Import its module in a fixture that depends on `store` "
            "(docs/python/testing.md). If you intend this, use `metastore_cluster.client()` "
            "instead of `store`.",
            pytrace=False,
        )
    return metastore_cluster


def _options(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Returns the options of the cluster. The marker nearest to the test has priority, then the
    command line, then the ini file."""
    config = request.config
    engine = config.getoption("--metastore-engine") or config.getini("metastore_engine")
    nodes = config.getoption("--metastore-nodes") or config.getini("metastore_nodes")
    options: dict[str, Any] = {"engine": engine, "nodes": _number(nodes)}
    for marker in reversed(list(request.node.iter_markers("metastore"))):
        if marker.args:
            pytest.fail(f"marker metastore: only options with names: {MARKER}", pytrace=False)
        options.update(marker.kwargs)
    return options


def _number(text: Any) -> int:
    try:
        return int(text)
    except ValueError:
        raise pytest.UsageError(f"metastore_nodes = {text!r}: expected a number") from None


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Adds the last log lines of every node to the report of a failed test. This is an old-style
    hook wrapper, so that the plugin also works with old versions of pytest."""
    outcome = yield
    cluster = getattr(item, "funcargs", {}).get("metastore_cluster")
    report = outcome.get_result()
    if report.failed and cluster is not None and hasattr(cluster, "last_words"):
        report.sections.append(("nodes of MetaStore", cluster.last_words()))
