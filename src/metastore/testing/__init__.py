"""Tools for testing applications that use MetaStore.

    local        LocalCluster, a cluster of real node processes; built on nodes.py
    plugin       the pytest fixtures; django.py has the Django test runner
    clock        Clock, which advances time for jobs and drains queues; outboxes.py flushes for it
    redirection  redirects `open` and `Client()` to a test cluster; sharing.py reuses clusters
                 across tests, and application.py cleans up each test's clients and jobs
    proxies      TCP proxies with which a test cuts network links
    settling     waits until the statuses of the nodes are up to date
    waiting      waits for conditions
    reaper       a helper process that kills the nodes when the test process exits

node_process.py starts one node, and ports.py allocates its ports. Classes are imported on first
use, because pytest imports this package on every run.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from metastore.testing.clock import Clock
    from metastore.testing.local import LocalCluster
    from metastore.testing.node_process import NodeFailed

__all__ = ["Clock", "LocalCluster", "NodeFailed"]

_HOMES = {
    "Clock": "clock",
    "LocalCluster": "local",
    "NodeFailed": "node_process",
}


# A type checker that sees this function would accept misspelled names.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name not in _HOMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)
