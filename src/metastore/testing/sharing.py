"""Local clusters that consecutive tests share. Each cluster is reset between tests.

This module sits between local.py and redirection.py, and does not depend on pytest.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from metastore import MetastoreError
from metastore.testing.local import LocalCluster
from metastore.testing.node_process import NodeFailed

KEPT_MAX = 2  # maximum number of cached clusters, including the main one, which is never evicted


@dataclass(frozen=True)
class Shape:
    """The arguments of a LocalCluster that tests can share. Raises ValueError for an unknown
    argument."""

    options: Mapping[str, Any]

    def __post_init__(self) -> None:
        names = ("nodes", "engine", "partitions", "etcd", "settings")
        # The error also lists `own`, a valid option that the pytest plugin removes beforehand.
        known = ", ".join((*names, "own"))
        for name in self.options:
            if name not in names:
                raise ValueError(f"unknown option {name!r}; expected one of {known}")

    @property
    def key(self) -> str:
        """A string that is equal for equal shapes."""
        settings = sorted(dict(self.options.get("settings") or {}).items())
        return repr((sorted((k, v) for k, v in self.options.items() if k != "settings"), settings))

    def make(self) -> LocalCluster:
        """Returns a new cluster that has not been started."""
        # Syncs protect only against a power loss, which no test can cause.
        settings = {"sync": "never", **(self.options.get("settings") or {})}
        return LocalCluster(**{**self.options, "settings": settings})


class SharedClusters:
    """The running clusters, by shape. Not thread-safe. Call `close` after the last test. The
    cluster with the `main` shape is never evicted."""

    def __init__(self, main: Shape | None = None) -> None:
        self._main_key = main and main.key
        # The most recently used cluster is last.
        self._kept: dict[str, tuple[LocalCluster, list[int]]] = {}

    def take(self, shape: Shape) -> LocalCluster:
        """Returns a running cluster of this shape without keys and leases. A cluster that the
        previous test has damaged is repaired or replaced. Raises the errors of LocalCluster."""
        kept = self._kept.pop(shape.key, None)
        if kept is not None:
            cluster, node_ids = kept
            if self._is_as_new(cluster, node_ids):
                self._kept[shape.key] = kept
                return cluster
            cluster.close()
        while len(self._kept) >= KEPT_MAX:
            oldest, _ = self._kept.pop(next(key for key in self._kept if key != self._main_key))
            oldest.close()
        cluster = shape.make().__enter__()
        self._kept[shape.key] = cluster, cluster.node_ids
        return cluster

    def close(self) -> None:
        while self._kept:
            self._kept.popitem()[1][0].close()

    @staticmethod
    def _is_as_new(cluster: LocalCluster, node_ids: list[int]) -> bool:
        """Resets the cluster. Returns False if a new cluster is needed instead."""
        if cluster.node_ids != node_ids:
            return False
        try:
            cluster.reset()
        except MetastoreError, NodeFailed, RuntimeError, TimeoutError:
            return False  # the previous test has damaged the cluster beyond repair
        return True
