"""A testing kit for programs that use MetaStore.

    local      LocalCluster: real node processes; nodes.py is its lower layer
    plugin     the pytest fixtures; django.py has the test runner for Django
    clock      Clock: moves the time of jobs, and drains queues
    redirection  leads `open` and `Client()` to a cluster; sharing.py reuses it for several tests,
               and program.py ends the clients and jobs of each test
    links      links that a test can cut
    waiting    waits for conditions
    guardian   a helper process that ends the nodes when the test process ends

node_process.py starts one node, and ports.py reserves its ports. This package
imports a class only when it is first used, because pytest imports the package at every start.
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
