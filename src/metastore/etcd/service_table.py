"""Lists the services of etcd with the objects that serve them.

The gRPC server and the JSON gateway get their methods from this list.
"""

from collections.abc import Sequence

from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.auth import Auth
from metastore.etcd.services.cluster import Cluster
from metastore.etcd.services.election import Election
from metastore.etcd.services.kv import Kv
from metastore.etcd.services.lease import Lease
from metastore.etcd.services.lock import Lock
from metastore.etcd.services.maintenance import Maintenance, Snapshots
from metastore.etcd.services.watch.subscription import Shared
from metastore.etcd.services.watch.watch import Watch
from metastore.etcd.settings import GatewaySettings


def services_of(
    link: NodeClient, authenticator: Authenticator, snapshots: Snapshots, settings: GatewaySettings
) -> Sequence[tuple[str, object]]:
    """Returns (full name, object) pairs for calls.methods."""
    maintenance = Maintenance(
        link,
        snapshots,
        moves_need_root=authenticator.needs_credential,
        version=settings.etcd_version,
    )
    watches = Shared(notice_s=settings.watch_progress_ms / 1000)
    return (
        ("etcdserverpb.KV", Kv(link)),
        ("etcdserverpb.Watch", Watch(link, shared=watches)),
        ("etcdserverpb.Lease", Lease(link)),
        ("etcdserverpb.Cluster", Cluster(link, learners_max=settings.learners_max)),
        ("etcdserverpb.Maintenance", maintenance),
        ("etcdserverpb.Auth", Auth(link, authenticator)),
        ("v3lockpb.Lock", Lock(link)),
        ("v3electionpb.Election", Election(link)),
    )
