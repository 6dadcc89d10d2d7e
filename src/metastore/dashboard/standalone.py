"""Serves the page without a gateway, for `metastore dashboard`.

The page has the permissions of the client that started the command. So every request needs the
secret that is part of the printed address. Other users of the machine do not have it.
"""

import secrets
from collections.abc import Sequence
from contextlib import AsyncExitStack

import zmq

from metastore.client.connections.client_keys import ClientSecurity
from metastore.dashboard.page_server import PATH, PageServer
from metastore.etcd.calls import methods
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.listener import Listener
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.kv import KvService
from metastore.etcd.web.app import WebApp
from metastore.etcd.web.browsers import BrowserRules

HOST = "127.0.0.1"
CONNECTIONS_MAX = 100


class StandaloneDashboard:
    """A server on the loopback interface, for one event loop. `node` contains the client address
    and the status address of a running node, from which the others are found.

    Entering raises OSError if the port cannot be used, and ApiError if the node was not reached
    within `reach_s` seconds."""

    def __init__(
        self,
        node: tuple[str, str],
        *,
        port: int = 0,
        security: ClientSecurity | None = None,
        reach_s: float = 5.0,
    ) -> None:
        self._node = node
        self._port = port
        self._security = security
        self._reach_s = reach_s
        self._secret = secrets.token_urlsafe(24)
        self._urls: Sequence[str] = ()
        self._stack = AsyncExitStack()

    @property
    def url(self) -> str:
        """The address of the page. The browser does not send the part after `#`, and the page sends
        it as the token of its requests."""
        return f"{self._urls[0]}{PATH}/#{self._secret}"

    async def __aenter__(self) -> "StandaloneDashboard":
        async with AsyncExitStack() as stack:
            await self._open(stack)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def _open(self, stack: AsyncExitStack) -> None:
        context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        stack.callback(context.term)
        link = NodeClient(*self._node, context=context, security=self._security)
        stack.push_async_callback(link.close)
        await link.start(self._reach_s)
        rules = BrowserRules(secret=self._secret, open_path=PATH)
        calls = methods((("etcdserverpb.KV", KvService(link)),))
        table = [method for method in calls if method.name == "Txn"]  # to change a key
        metrics = Metrics()
        dashboard = PATH, PageServer(link, rules).serve
        web = WebApp(table, link, metrics, rules=rules, dashboard=dashboard)
        grpc = GrpcServer((), metrics=metrics)  # the listener needs one; it serves no calls
        urls = [f"http://{HOST}:{self._port}"]
        listener = Listener(
            urls, web.make_protocol, grpc.make_protocol, connections_max=CONNECTIONS_MAX
        )
        await web.start()
        stack.push_async_callback(listener.close)
        stack.push_async_callback(web.stop)
        await listener.start()
        self._urls = listener.urls
