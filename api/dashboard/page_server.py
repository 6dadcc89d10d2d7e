"""Serves the files of the page, and answers its requests about the cluster.

The page sends all requests for data with POST. A browser adds the origin of the page to such
requests, and web/browsers.py checks it.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from metastore.api.calls import ApiError, Caller, Status
from metastore.api.dashboard.overview import Overview
from metastore.api.dashboard.page_files import PageFiles
from metastore.api.node_client import NodeClient
from metastore.api.web.answers import NOT_FOUND, WRONG_METHOD, answer, plain, refusal
from metastore.api.web.browsers import BrowserRules
from metastore.api.web.call_headers import caller_of
from metastore.api.web.incoming import read_json
from metastore.transport.protocol.auth_ops import AuthAction, auth
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.member_ops import MOVE_LEADER
from metastore.transport.protocol.schema import Op

PATH = "/dashboard"
TRANSFER_S = 15.0
BODY_BYTES_MAX = 4096
NO_NODE = 'metastore: the body must be {"node_id": "ID"}'

Reply = Callable[[Caller, Any], Awaitable[dict[str, Any]]]


class PageServer:
    """The handler for PATH and all paths below it."""

    def __init__(self, link: NodeClient, rules: BrowserRules, *, is_open: bool = False) -> None:
        """`is_open` is described in Overview."""
        self._link = link
        self._rules = rules
        self._files = PageFiles()
        self._overview = Overview(link, is_open=is_open)
        self._replies: dict[str, Reply] = {
            "api/overview": self._read_overview,
            "api/session": self._describe_session,
            "api/transfer": self._transfer,
        }

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        """Returns the response for a request that the rules for browsers have accepted."""
        if request.path in ("/", PATH):
            return web.Response(status=302, headers={"Location": f"{PATH}/"})
        name = request.path.removeprefix(f"{PATH}/")
        reply = self._replies.get(name)
        if request.method != ("GET" if reply is None else "POST"):
            return plain(WRONG_METHOD + "\n", 405, allow="GET" if reply is None else "POST")
        if reply is None:
            file = self._files.response(name, request, self._rules.gateways)
            return file or plain(NOT_FOUND + "\n", 404)
        try:
            body = await read_json(request, _check_size)
            return answer(await reply(caller_of(request), body))
        except ApiError as error:
            return refusal(error)

    async def _read_overview(self, caller: Caller, _: Any) -> dict[str, Any]:
        await self._check_user(caller)
        return {**await self._overview.read(), "gateways": sorted(self._rules.gateways)}

    async def _describe_session(self, caller: Caller, _: Any) -> dict[str, Any]:
        await self._check_user(caller)
        return {"is_admin": await self._is_admin(caller)}

    async def _transfer(self, caller: Caller, body: Any) -> dict[str, Any]:
        """Transfers the leadership to the node `node_id`. Only administrators may do this."""
        node_id = body.get("node_id") if isinstance(body, dict) else None
        if not isinstance(node_id, str) or not (node_id.isascii() and node_id.isdigit()):
            raise ApiError(Status.INVALID_ARGUMENT, NO_NODE)
        if int(node_id) >= 1 << 64:
            raise ApiError(Status.INVALID_ARGUMENT, NO_NODE)
        await self._check_admin(caller)
        move = (MOVE_LEADER, int(node_id))
        result = await self._link.ask_as_gateway(move, timeout_s=TRANSFER_S)
        return {"leader_id": str(result[1])}

    async def _check_user(self, caller: Caller) -> None:
        """Raises ApiError if the caller must be a user, and is none.

        Every user may ask for a lease with its keys, and the lease 0 never exists. The own node
        answers, so the page also works without a leader. A node that is behind may still answer by
        the users of a moment ago."""
        if self._link.access is not None:
            request = (int(Op.LEASE_TIME_TO_LIVE), 0, True)
            await self._link.ask(caller, request, level=ReadLevel.LOCAL)

    async def _is_admin(self, caller: Caller) -> bool:
        try:
            await self._check_admin(caller)
        except ApiError as error:
            if error.code == Status.UNAVAILABLE:
                raise
            return False
        return True

    async def _check_admin(self, caller: Caller) -> None:
        """Raises ApiError if the caller is no administrator. Only administrators may list users."""
        await self._link.ask(caller, auth(AuthAction.USER_LIST))


def _check_size(size: int) -> None:
    if size > BODY_BYTES_MAX:
        raise ApiError(
            Status.INVALID_ARGUMENT, f"metastore: the body exceeds {BODY_BYTES_MAX} bytes"
        )
