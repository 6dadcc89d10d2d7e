"""Serves the page without a gateway, for `metastore dashboard`.

The page has the permissions of the client that started the command. So every request needs the
secret that is part of the printed address. Other users of the machine do not have it.
"""

import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from metastore.client.connections.client_keys import ClientSecurity
from metastore.dashboard.page_server import PATH, PageServer
from metastore.etcd.calls import methods
from metastore.etcd.grpc.server import GrpcServer
from metastore.etcd.metrics import Metrics
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.kv import KvService
from metastore.etcd.web.app import WebApp
from metastore.etcd.web.browsers import BrowserRules

HOST = "127.0.0.1"
CONNECTIONS_MAX = 100
REACH_S = 5.0


@asynccontextmanager
async def serving_page(
    node: tuple[str, str], *, port: int, security: ClientSecurity | None
) -> AsyncIterator[str]:
    """Serves the page on the loopback interface, and yields its address. `node` contains the client
    address and the status address of a running node, from which the others are found.

    Raises OSError if the port cannot be used, and ApiError if the node was not reached."""
    secret = secrets.token_urlsafe(24)
    async with AsyncExitStack() as stack:
        link = NodeClient(*node, security=security)
        stack.push_async_callback(link.close)
        await link.start(REACH_S)
        rules = BrowserRules(secret=secret, open_path=PATH)
        calls = methods((("etcdserverpb.KV", KvService(link)),))
        table = [method for method in calls if method.name == "Txn"]  # to change a key
        dashboard = PATH, PageServer(link, rules).serve
        web = WebApp(table, link, Metrics(), rules=rules, dashboard=dashboard)
        urls = [f"http://{HOST}:{port}"]
        listener = await web.listen(stack, urls, GrpcServer(()), connections_max=CONNECTIONS_MAX)
        # The browser does not send the part after `#`. The page sends it as its token.
        yield f"{listener.urls[0]}{PATH}/#{secret}"
