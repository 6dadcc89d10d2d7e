"""Serves the page without a gateway, for `metastore dashboard`.

The page has the permissions of the client that started the command. Every data request therefore
needs the secret in the printed URL, which other users of the machine do not have.
"""

import asyncio
import hmac
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from aiohttp import web

from metastore.client.connections.client_keys import ClientSecurity
from metastore.dashboard.contents import LEADER_S
from metastore.dashboard.page_server import PATH, PageServer
from metastore.etcd import limits
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.listener import Listener
from metastore.etcd.node_client import NodeClient
from metastore.etcd.web.browsers import BrowserRules
from metastore.etcd.web.http_server import caller_of, error_response, http_server
from metastore.transport.protocol.envelope import ReadLevel

NO_SECRET = "metastore: open the full URL that `metastore dashboard` printed"
HOST = "127.0.0.1"
CONNECTIONS_MAX = 100
REACH_S = 5.0


@asynccontextmanager
async def serving_page(
    node: tuple[str, str], *, port: int, security: ClientSecurity | None, command: str
) -> AsyncIterator[str]:
    """Serves the page on the loopback interface, and yields its URL.

    `node` is the client address and status address of a running node, from which the other nodes
    are discovered. `command` is described in PageServer. Raises OSError if the port cannot be
    used, and ApiError if the node is unreachable.
    """
    secret = secrets.token_urlsafe(24)
    async with AsyncExitStack() as stack:
        node_client = NodeClient(*node, security=security)
        stack.push_async_callback(node_client.close)
        await node_client.start(REACH_S)
        # Ask now, because a node names the user of a token only while there is a leader.
        with suppress(ApiError, TimeoutError):
            await asyncio.wait_for(node_client.user_of(Caller(), ReadLevel.LOCAL), LEADER_S)
        server = http_server(_PrivatePage(node_client, secret, command).serve)
        listener = Listener([f"http://{HOST}:{port}"], server, connections_max=CONNECTIONS_MAX)
        stack.push_async_callback(listener.close)
        stack.push_async_callback(server.shutdown, limits.STOP_S)
        await listener.start()
        # The browser does not send the part after `#`. The page sends it as its token.
        yield f"{listener.urls[0]}{PATH}/#{secret}"


class _PrivatePage:
    """Serves the files of the page to everybody, and data only to callers with the secret."""

    def __init__(self, node_client: NodeClient, secret: str, command: str) -> None:
        self._rules = BrowserRules()
        self._page = PageServer(node_client, self._rules, command=command)
        self._secret = secret.encode()

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        try:
            self._rules.check(request)
        except ApiError as error:
            return error_response(error)
        token = caller_of(request).token.encode(errors="replace")
        if request.method != "GET" and not hmac.compare_digest(token, self._secret):
            return error_response(ApiError(Status.UNAUTHENTICATED, NO_SECRET))
        return await self._page.serve(request)
