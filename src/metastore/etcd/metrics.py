"""The gateway's Prometheus metrics. They use etcd's names, so that etcd's dashboards work.

The node's values are read from its status socket on each scrape. The metrics package defines the
names and converts the status.
"""

import time
from collections.abc import Iterator

from prometheus_client.metrics_core import Metric

from metastore.base.etcd_options import ETCD_VERSION
from metastore.etcd.calls import Method, Status
from metastore.metrics.histogram import DURATION_BOUNDS_S, Histogram
from metastore.metrics.node_metrics import histogram, metric, of_status, to_text
from metastore.transport.protocol.detailed_status import DetailedStatus


class MethodCounts:
    """The counters of one method. Every call uses them, so they are plain numbers without locks."""

    def __init__(self, method: Method) -> None:
        self.labels = _labels_of(method)
        self.started_count = 0
        self.handled_counts = {Status.OK: 0}
        self.durations = Histogram()

    def begin(self) -> float:
        """Counts a call, and returns the time that `end` needs."""
        self.started_count += 1
        return time.monotonic()

    def end(self, code: Status, began_s: float) -> None:
        self.durations.add(time.monotonic() - began_s)
        self.handled_counts[code] = self.handled_counts.get(code, 0) + 1


class Metrics:
    """The metrics of one gateway. Both servers update them, in one thread. `version` is the
    version of etcd that the gateway reports."""

    def __init__(self, version: str = ETCD_VERSION) -> None:
        self.version = version
        self._methods: dict[tuple[str, str], MethodCounts] = {}
        self.received_bytes = 0
        self.sent_bytes = 0
        self.health_counts = {True: 0, False: 0}  # numbers of passed and failed health checks

    def of(self, method: Method) -> MethodCounts:
        name = method.service, method.name
        counts = self._methods.get(name)
        if counts is None:
            counts = self._methods[name] = MethodCounts(method)
        return counts

    def text(self, status: DetailedStatus | None) -> bytes:
        """Returns all metrics as text. `status` is the reply of the node's status socket, or None
        if it did not reply."""
        return to_text((*self._own(), *of_status(status)))

    def _own(self) -> Iterator[Metric]:
        yield metric("etcd_server_version", ((self.version,), 1))
        yield metric("etcd_cluster_version", ((self.version.rpartition(".")[0],), 1))
        yield metric("etcd_server_health_success", ((), self.health_counts[True]))
        yield metric("etcd_server_health_failures", ((), self.health_counts[False]))
        methods = self._methods.values()
        yield metric(
            "grpc_server_started_total", *((one.labels, one.started_count) for one in methods)
        )
        yield metric(
            "grpc_server_handled_total",
            *(
                ((*one.labels, code.go_name), count)
                for one in methods
                for code, count in one.handled_counts.items()
            ),
        )
        # Skip unused methods, because each histogram adds 20 lines.
        used = (one for one in methods if one.started_count)
        series = ((one.labels, one.durations.counts, one.durations.total) for one in used)
        yield histogram("grpc_server_handling_seconds", DURATION_BOUNDS_S, series)
        yield metric("etcd_network_client_grpc_received_bytes_total", ((), self.received_bytes))
        yield metric("etcd_network_client_grpc_sent_bytes_total", ((), self.sent_bytes))


def _labels_of(method: Method) -> tuple[str, str, str]:
    kinds = {
        (False, False): "unary",
        (True, False): "client_stream",
        (False, True): "server_stream",
        (True, True): "bidi_stream",
    }
    return kinds[method.takes_stream, method.sends_stream], method.service, method.name
