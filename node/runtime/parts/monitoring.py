"""The components that observe this node and its links. runtime/status.py publishes the results."""

from metastore.node.monitoring.activity import ActivityMonitor
from metastore.node.monitoring.health import HealthMonitor, WriteProbe
from metastore.node.monitoring.readiness import Readiness
from metastore.node.monitoring.round_trips import RoundTrips
from metastore.node.runtime.environment import AllSockets
from metastore.node.runtime.member_connections import Links
from metastore.node.runtime.parts.cluster import ClusterParts
from metastore.node.runtime.parts.replication import ReplicationParts
from metastore.node.runtime.resources import Resources
from metastore.node.services.quota import Quota


class MonitoringParts:
    """The health, the readiness and the round-trip times of this node."""

    def __init__(
        self,
        resources: Resources,
        replication: ReplicationParts,
        cluster: ClusterParts,
        sockets: AllSockets,
        quota: Quota,
    ) -> None:
        settings, store, environment = resources.settings, resources.store, resources.environment
        core, disk = replication.core, replication.disk
        self._check_s = resources.check_ms / 1000
        self.readiness = Readiness(
            core, replication.barrier, cluster.members, settings.election_timeout_ticks
        )
        self.health = HealthMonitor(
            core,
            cluster.members,
            store,
            disk.latencies,
            settings,
            environment.boottime_clock,
            resources.log,
            quota=quota,
            without_address=cluster.address_book.without_address,
        )
        self.probe = WriteProbe(core, store, resources.status_board)
        self.activity = ActivityMonitor(
            store,
            resources.status_board,
            resources.log,
            clock=environment.clock,
            wall_ms=lambda: environment.stamp().wall_ms,
            is_current=lambda: core.hears_leader and not self.readiness.waits_for(),
        )
        self.round_trips = RoundTrips(environment.clock)
        self.links = Links(cluster.address_book, sockets)

    def on_tick(self) -> None:
        self.readiness.on_tick()
        self.health.look_at_leader()

    def on_check(self, *, is_stopping: bool) -> None:
        self.probe.on_check(self._check_s, is_stopping=is_stopping)
        self.links.on_check(self._check_s)
        self.health.on_check()
