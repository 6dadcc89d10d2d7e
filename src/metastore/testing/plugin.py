"""The pytest plugin: isolates tests from real stores, and provides fixtures for a real cluster.

pytest imports this module wherever the package is installed, so the client and the testing kit are
imported only when a test uses a fixture or opens a store. The `metastore` marker configures the
cluster for a test, class or module.

For the same reason, all its names have a prefix. Annotations must not be evaluated, because pytest
reads the signatures of fixtures, and their types are not imported.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from metastore.testing.redirection import Redirection

if TYPE_CHECKING:
    from metastore import Client, aio
    from metastore.testing.clock import Clock
    from metastore.testing.local import LocalCluster

MARKER = (
    "metastore(nodes=3, engine='memory', partitions=False, etcd=False, settings={}, own=False): "
    "configure the cluster of the metastore_cluster fixture; own=True gives this test a fresh "
    "cluster of its own"
)
_REDIRECTION = pytest.StashKey[Redirection]()


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("metastore", "MetaStore test clusters")
    engine = "storage engine of test clusters: memory (default) or rocksdb"
    nodes = "number of nodes in test clusters (default: 3)"
    group.addoption("--metastore-engine", choices=("memory", "rocksdb"), help=engine)
    group.addoption("--metastore-nodes", type=int, metavar="N", help=nodes)
    parser.addini("metastore_engine", engine, default="memory")
    parser.addini("metastore_nodes", nodes, default="3")
    redirect = "if false, only tests that use a MetaStore fixture are isolated from real stores"
    parser.addini("metastore_redirect", redirect, type="bool", default=True)


@pytest.hookimpl(tryfirst=True)  # run before pytest-django, which imports the Django apps
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _redirection_of(early_config)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)
    # Needed if a conftest.py loaded the plugin too late for the earlier hook.
    _redirection_of(config)


def _redirection_of(config: pytest.Config) -> Redirection:
    if _REDIRECTION not in config.stash:
        made = config.stash[_REDIRECTION] = Redirection(**_default_options(config))
        config.add_cleanup(made.close)
        if config.getini("metastore_redirect"):
            made.begin()
    return config.stash[_REDIRECTION]


@pytest.fixture(autouse=True)
def _metastore_redirection(pytestconfig: pytest.Config) -> Iterator[Redirection]:
    redirection = _redirection_of(pytestconfig)
    with redirection.test():
        yield redirection


@pytest.fixture(autouse=True)
def _metastore_cluster_first(request: pytest.FixtureRequest) -> None:
    """The test's own fixtures may open a store or start a process, whatever their position."""
    if "_metastore_chosen_cluster" in request.fixturenames:
        request.getfixturevalue("_metastore_chosen_cluster")


@pytest.fixture
def _metastore_chosen_cluster(
    request: pytest.FixtureRequest, _metastore_redirection: Redirection
) -> Iterator[LocalCluster]:
    from metastore.testing.sharing import Shape

    options = _options(request)
    is_own = options.pop("own", False)
    try:
        Shape(options)
    except ValueError as error:
        pytest.fail(f"marker metastore: {error}", pytrace=False)
    with _metastore_redirection.cluster(options, is_own=is_own) as cluster:
        yield cluster


@pytest.fixture
def metastore_cluster(
    _metastore_chosen_cluster: LocalCluster, _metastore_redirection: Redirection
) -> Iterator[LocalCluster]:
    """A running, empty cluster of real nodes.

    Tests share the cluster, which is reset or replaced before each test. During the test,
    `metastore.open` and `Client()` are redirected to it, including in child processes.
    """
    _metastore_redirection.url()  # an earlier fixture may have changed the environment
    earlier = _metastore_redirection.application.clients()
    yield _metastore_chosen_cluster
    # Stop jobs and leaders before earlier fixtures remove their mocks. These may need a client.
    _metastore_redirection.application.end_test(kept=earlier)


@pytest.fixture
def metastore_clock(_metastore_checked_cluster: LocalCluster) -> Iterator[Clock]:
    """Freezes time for jobs. `advance(seconds)` runs the ticks in that interval immediately, and
    `drain()` lets consumers process their messages."""
    from metastore.testing.clock import Clock

    with Clock() as clock:
        yield clock


@pytest.fixture
def metastore_store(_metastore_checked_cluster: LocalCluster) -> Client:
    """A client for the empty store that `metastore.open` is redirected to in this test."""
    return _metastore_checked_cluster.client()


@pytest.fixture
def metastore_aio_store(_metastore_checked_cluster: LocalCluster) -> aio.Client:
    """The asyncio version of `metastore_store`. It works in any event loop, and is closed after the
    test."""
    return _metastore_checked_cluster.aio_client()


@pytest.fixture
def _metastore_checked_cluster(metastore_cluster: LocalCluster) -> LocalCluster:
    """Fails if the application under test uses a different store than the test."""
    from metastore.testing.application import clients_of_other_stores

    if names := clients_of_other_stores(metastore_cluster):
        pytest.fail(
            f"{', '.join(names)} was opened before this test, and does not use the test's "
            "cluster. Remove the `metastore` marker or the setting `metastore_redirect = false` "
            "(docs/python/testing.md). If this is intended, use `metastore_cluster.client()` "
            "instead of `metastore_store`.",
            pytrace=False,
        )
    return metastore_cluster


def _default_options(config: pytest.Config) -> dict[str, Any]:
    """Returns the options of the main cluster. The command line has priority over the ini file."""
    # `getoption` works only after the conftest.py files have been loaded.
    given = {name: one for name, one in vars(config.option).items() if one is not None}
    given = vars(config.known_args_namespace) | given
    engine = given.get("metastore_engine") or config.getini("metastore_engine")
    nodes = given.get("metastore_nodes") or config.getini("metastore_nodes")
    return {"engine": engine, "nodes": _number(nodes)}


def _options(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Returns the options of the cluster. The marker nearest to the test has priority."""
    options = _default_options(request.config)
    for marker in reversed(list(request.node.iter_markers("metastore"))):
        if marker.args:
            pytest.fail(f"marker metastore takes only keyword arguments: {MARKER}", pytrace=False)
        options.update(marker.kwargs)
    return options


def _number(text: Any) -> int:
    try:
        return int(text)
    except ValueError:
        raise pytest.UsageError(f"metastore_nodes = {text!r}: expected a number") from None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the last log lines of every node to the report of a failed test."""
    report = yield
    cluster = (getattr(item, "funcargs", None) or {}).get("metastore_cluster")
    if report.failed and cluster is not None and hasattr(cluster, "log_tail"):
        report.sections.append(("MetaStore nodes", cluster.log_tail()))
    return report
