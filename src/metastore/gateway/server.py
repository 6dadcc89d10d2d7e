"""Joins the parts of one gateway: node link, access, services, both servers, and the single port.

Used by process.py, which reads the options and handles signals. Programs that embed a gateway use
`async with Gateway(…)`.
"""

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress

import zmq

from metastore.base.tls import TlsFiles
from metastore.client.connections.client_keys import read_security
from metastore.dashboard.page_server import PATH as DASHBOARD_PATH
from metastore.dashboard.page_server import PageServer
from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.access.guard import Guard
from metastore.etcd.access.passwords import Passwords
from metastore.etcd.calls import ApiError, methods
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.listener import Listener
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.auth import AuthService
from metastore.etcd.services.cluster import ClusterService
from metastore.etcd.services.concurrency import ElectionService, LockService
from metastore.etcd.services.kv import KvService
from metastore.etcd.services.lease import LeaseService
from metastore.etcd.services.maintenance import MaintenanceService, Snapshots
from metastore.etcd.services.snapshot import SnapshotFiles
from metastore.etcd.services.watch.service import WatchService
from metastore.etcd.services.watch.subscription import WatchResources
from metastore.etcd.web.app import WebApp
from metastore.etcd.web.browsers import BrowserRules
from metastore.gateway.settings import GatewaySettings, check
from metastore.transport.addresses import parse_node_address
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import range_

GRACE_S = 1.0  # for running calls when the gateway stops
REACH_S = 3600.0  # a node may take long to recover, and its gateway waits for it
LEADER_LOOK_S = 0.5
# A node that does not reply within this time counts as a node without a leader. On a busy machine,
# a second is not enough, and all watches of Kubernetes would end when it can least afford this.
LEADER_ANSWER_S = 6.0
LEADERLESS_S = 3.0  # as long as etcd waits

_log = logging.getLogger("metastore.etcd")


def services_of(
    link: NodeClient, authenticator: Authenticator, snapshots: Snapshots, settings: GatewaySettings
) -> Sequence[tuple[str, object]]:
    """Returns (full name, object) pairs for calls.methods."""
    maintenance = MaintenanceService(
        link,
        snapshots,
        moves_need_root=authenticator.needs_credential,
        version=settings.etcd_version,
    )
    watches = WatchResources(notice_s=settings.watch_progress_ms / 1000)
    return (
        ("etcdserverpb.KV", KvService(link)),
        ("etcdserverpb.Watch", WatchService(link, shared=watches)),
        ("etcdserverpb.Lease", LeaseService(link)),
        ("etcdserverpb.Cluster", ClusterService(link, learners_max=settings.learners_max)),
        ("etcdserverpb.Maintenance", maintenance),
        ("etcdserverpb.Auth", AuthService(link, authenticator)),
        ("v3lockpb.Lock", LockService(link)),
        ("v3electionpb.Election", ElectionService(link)),
    )


class Gateway:
    """A gateway for one event loop. `async with` returns when the node has been reached and the
    port is open.

    Entering raises GatewaySettingsInvalid, TlsFilesInvalid, TokenSpecInvalid or
    client.errors.InvalidRequest if the settings cannot be used. OSError means that an address
    cannot be used. ApiError is raised if the node was not reached within `reach_s` seconds."""

    def __init__(self, settings: GatewaySettings, *, reach_s: float = REACH_S) -> None:
        self._settings = check(settings)
        self._reach_s = reach_s
        self._stack = AsyncExitStack()
        self._listener: Listener | None = None

    @property
    def addresses(self) -> tuple[tuple[str, int], ...]:
        """(host, port) of each listening socket."""
        return () if self._listener is None else tuple(self._listener.addresses)

    @property
    def urls(self) -> Sequence[str]:
        """The URLs on which the gateway listens. A port of 0 is replaced by the port that the
        system chose."""
        return () if self._listener is None else self._listener.urls

    async def __aenter__(self) -> "Gateway":
        async with AsyncExitStack() as stack:
            await self._open(stack)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def _open(self, stack: AsyncExitStack) -> None:
        settings = self._settings
        context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        stack.callback(context.term)
        security = read_security(settings.secret_file)
        node = parse_node_address(settings.node)
        link = NodeClient(
            node.client,
            node.status,
            context=context,
            security=security,
            private_id=settings.private_id.encode(),
        )
        stack.push_async_callback(link.close)
        authenticator = Authenticator(
            link,
            settings.auth_token,
            simple_ttl_s=settings.auth_token_ttl_s,
            needs_credential=settings.needs_credential,
            passwords=Passwords(settings.bcrypt_cost),
        )
        stack.callback(authenticator.passwords.close)
        link.access = authenticator
        snapshots = SnapshotFiles(link, context=context, security=security)
        metrics = Metrics(settings.etcd_version)
        guard = Guard(authenticator)
        services = services_of(link, authenticator, snapshots.messages, settings)
        table = tuple(map(guard.guarded, methods(services)))
        rules = BrowserRules()
        is_open = security is not None and not settings.needs_credential
        if is_open:
            _log.warning("callers need no credential, although the cluster has a secret")
        dashboard = DASHBOARD_PATH, PageServer(link, rules, is_open=is_open).serve
        web = WebApp(table, link, metrics, rules=rules, dashboard=dashboard, admit=guard.admit)
        grpc = GrpcServer(table, metrics=metrics)
        await link.start(self._reach_s)
        if settings.advertised:
            await link.wait_until_listed(settings.advertised)
        with suppress(ApiError):  # so that the first header has a term
            await link.ask_as_gateway(range_(b"\0"), level=ReadLevel.LOCAL)
        listener = await self._listen(stack, settings.listen, web, grpc)
        if settings.listen_metrics:  # serves no calls, only metrics and health
            metrics_web = WebApp((), link, metrics)
            metrics_grpc = GrpcServer((), metrics=metrics)
            await self._listen(stack, settings.listen_metrics, metrics_web, metrics_grpc)
        stack.push_async_callback(grpc.stop, GRACE_S)
        stack.callback(listener.stop_listening)
        self._listener = listener
        leader_task = asyncio.ensure_future(_report_leader(link, grpc, web, rules))
        stack.callback(leader_task.cancel)
        stack.callback(asyncio.ensure_future(guard.follow_streams()).cancel)

    async def _listen(
        self, stack: AsyncExitStack, urls: Sequence[str], web: WebApp, grpc: GrpcServer
    ) -> Listener:
        settings = self._settings
        listener = Listener(
            urls,
            web.make_protocol,
            grpc.make_protocol,
            tls=_tls_of(settings),
            connections_max=settings.connections_max,
        )
        await web.start()
        stack.push_async_callback(listener.close)
        # Runs first: the server ends its streams, and then the connections are closed.
        stack.push_async_callback(web.stop)
        await listener.start()
        return listener


def _tls_of(settings: GatewaySettings) -> TlsFiles | None:
    if settings.cert_file is None or settings.cert_key_file is None:
        return None
    return TlsFiles(
        cert_file=settings.cert_file,
        key_file=settings.cert_key_file,
        trusted_ca_file=settings.trusted_ca_file,
        client_cert_auth=settings.client_cert_auth,
        versions=(settings.tls_min_version, settings.tls_max_version),
        cipher_suites=settings.cipher_suites,
    )


async def _report_leader(
    link: NodeClient, server: GrpcServer, web: WebApp, rules: BrowserRules
) -> None:
    """Checks regularly whether the node has a leader. Reports the result to both servers, for the
    health service and for streams that require a leader. Also reports the URLs of all gateways to
    the rules for browsers."""
    led_at = time.monotonic()
    while True:
        try:
            status = await link.status(LEADER_ANSWER_S)
            rules.learn(status.get("members", ()))
            leader_id = status["leader_id"]
            has_leader = bool(leader_id)
        except ApiError:
            has_leader = False
        except Exception:
            _log.exception("the look for a leader failed")
            has_leader = True
        # A normal election must not end the streams that require a leader.
        now = time.monotonic()
        led_at = now if has_leader else led_at
        if has_leader or now - led_at >= LEADERLESS_S:
            server.set_leader(has_leader)
            web.set_leader(has_leader)
        await asyncio.sleep(LEADER_LOOK_S)
