"""Assembles a gateway from the node connection, authentication, services and servers."""

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress

from metastore.base.tls import TlsFiles
from metastore.client.connections.client_keys import read_security
from metastore.dashboard.page_server import PATH as DASHBOARD_PATH
from metastore.dashboard.page_server import PageServer
from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.access.guard import Guard
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.calls import ApiError
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.limits import message_bytes_max
from metastore.etcd.method_table import methods
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.auth import AuthService
from metastore.etcd.services.cluster import ClusterService
from metastore.etcd.services.concurrency import ElectionService, LockService
from metastore.etcd.services.kv import KvService
from metastore.etcd.services.lease import LeaseService
from metastore.etcd.services.lock_waiters import Waiters
from metastore.etcd.services.maintenance import MaintenanceService
from metastore.etcd.services.watch.service import WatchStreamService
from metastore.etcd.services.watch.watcher import WatchResources
from metastore.etcd.web.app import WebApp
from metastore.etcd.web.browsers import BrowserRules
from metastore.gateway.settings import GatewaySettings
from metastore.transport.addresses import parse_node_address
from metastore.transport.protocol.envelope import ReadLevel

GRACE_S = 1.0  # how long running calls may continue when the gateway stops
REACH_S = 3600.0  # how long the gateway waits for its node, whose recovery can be slow
LEADER_POLL_S = 0.5
# A node that does not reply within this time counts as a node without a leader. On a busy machine,
# a second is not enough, and all watches of Kubernetes would end when it can least afford this.
LEADER_REPLY_S = 6.0
LEADERLESS_S = 3.0  # streams that require a leader end after this long without one, as in etcd

_log = logging.getLogger("metastore.etcd")


async def start_gateway(settings: GatewaySettings, stack: AsyncExitStack) -> Sequence[str]:
    """Waits for the node, opens the ports, and returns their URLs. The gateway stops with `stack`.

    Raises TlsFilesInvalid, TokenSpecInvalid or client.errors.InvalidRequest for a setting, OSError
    for an address, and ApiError if the node was not reached."""
    security = read_security(settings.secret_file)
    node, private_id = parse_node_address(settings.node), settings.private_id.encode()
    node_client = NodeClient(node.client, node.status, security=security, private_id=private_id)
    stack.push_async_callback(node_client.close)
    node_client.access = authenticator = Authenticator(
        node_client,
        settings.etcd_auth_token,
        simple_ttl_s=settings.etcd_auth_token_ttl_s,
        needs_credential=settings.needs_credential,
        passwords=Passwords(settings.etcd_bcrypt_cost),
    )
    stack.callback(authenticator.passwords.close)
    metrics = Metrics(settings.etcd_version)
    guard = Guard(authenticator)
    waiters = Waiters(node_client)
    # This runs after the servers have cancelled their calls, and before the node client is closed.
    stack.push_async_callback(waiters.drain, GRACE_S)
    table = tuple(
        map(guard.guarded, methods(_services(node_client, authenticator, waiters, settings)))
    )
    rules = BrowserRules()
    allows_anonymous = settings.etcd_insecure_anonymous
    if allows_anonymous:
        _log.warning("anonymous callers are allowed while etcd auth is disabled")
    dashboard = (
        DASHBOARD_PATH,
        PageServer(node_client, rules, allows_anonymous=allows_anonymous).serve,
    )
    web = WebApp(table, node_client, metrics, rules=rules, dashboard=dashboard, admit=guard.admit)
    grpc = GrpcServer(
        table,
        metrics=metrics,
        message_bytes_max=lambda: message_bytes_max(node_client.limits),
        streams_max=settings.etcd_streams_max,
    )
    await node_client.start(REACH_S)
    if settings.etcd_advertise:
        await node_client.wait_until_listed(",".join(settings.etcd_advertise))
    with suppress(ApiError):  # fetch the term and the auth state before the first call
        await authenticator.refresh(ReadLevel.LOCAL)
    # Allow the other gateways' origins now, so that their dashboards can fail over to this one.
    with suppress(ApiError):
        rules.learn((await node_client.status(LEADER_REPLY_S)).members)
    options = {"tls": _tls_of(settings), "connections_max": settings.connections_max}
    listener = await web.listen(stack, settings.etcd, grpc, **options)
    if settings.etcd_metrics:  # this listener serves only metrics and health checks
        no_calls = GrpcServer((), metrics=metrics)
        await WebApp((), node_client, metrics).listen(
            stack, settings.etcd_metrics, no_calls, **options
        )
    stack.push_async_callback(_stop_servers, grpc, web)
    stack.callback(listener.stop_listening)
    stack.callback(asyncio.ensure_future(_report_leader(node_client, grpc, web, rules)).cancel)
    stack.callback(asyncio.ensure_future(guard.follow_streams()).cancel)
    return listener.urls


async def _stop_servers(grpc: GrpcServer, web: WebApp) -> None:
    """Stops both servers at once. Otherwise, a stalled gRPC client could keep the lock waiters of
    the web server in their queues until the node kills the gateway."""
    await asyncio.gather(grpc.stop(GRACE_S), web.stop())


def _services(
    node_client: NodeClient,
    authenticator: Authenticator,
    waiters: Waiters,
    settings: GatewaySettings,
) -> Sequence[tuple[str, object]]:
    maintenance = MaintenanceService(node_client, version=settings.etcd_version)
    cluster = ClusterService(
        node_client, settings.etcd_learners_max, is_forced=settings.etcd_force_member_changes
    )
    watches = WatchResources(progress_notify_s=settings.etcd_watch_progress_ms / 1000)
    return (
        ("etcdserverpb.KV", KvService(node_client)),
        ("etcdserverpb.Watch", WatchStreamService(node_client, watches)),
        ("etcdserverpb.Lease", LeaseService(node_client)),
        ("etcdserverpb.Cluster", cluster),
        ("etcdserverpb.Maintenance", maintenance),
        ("etcdserverpb.Auth", AuthService(node_client, authenticator)),
        ("v3lockpb.Lock", LockService(node_client, waiters)),
        ("v3electionpb.Election", ElectionService(node_client, waiters)),
    )


def _tls_of(settings: GatewaySettings) -> TlsFiles | None:
    if settings.etcd_cert_file is None or settings.etcd_key_file is None:
        return None
    return TlsFiles(
        cert_file=settings.etcd_cert_file,
        key_file=settings.etcd_key_file,
        trusted_ca_file=settings.etcd_trusted_ca_file,
        client_cert_auth=settings.etcd_client_cert_auth,
        versions=(settings.etcd_tls_min_version, settings.etcd_tls_max_version),
        cipher_suites=settings.etcd_cipher_suites,
    )


async def _report_leader(
    node_client: NodeClient, server: GrpcServer, web: WebApp, rules: BrowserRules
) -> None:
    """Checks regularly whether the node has a leader. Reports the result to both servers, for the
    health service and for streams that require a leader. Also reports the URLs of all gateways to
    the rules for browsers."""
    led_at = time.monotonic()
    while True:
        try:
            status = await node_client.status(LEADER_REPLY_S)
            rules.learn(status.members)
            has_leader = bool(status.leader_id)
        except ApiError:
            has_leader = False
        except Exception:
            _log.exception("leader check failed")
            has_leader = True
        # A normal election must not end the streams that require a leader.
        now = time.monotonic()
        led_at = now if has_leader else led_at
        if has_leader or now - led_at >= LEADERLESS_S:
            server.set_leader(has_leader)
            web.set_leader(has_leader)
        await asyncio.sleep(LEADER_POLL_S)
