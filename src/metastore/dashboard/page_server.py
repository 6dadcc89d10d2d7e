"""Serves the page's files and its API.

The page uses POST for all data requests. Browsers add the page's origin to such requests, and
web/browsers.py checks it.
"""

import asyncio
import hashlib
import html
import json
import re
from base64 import b64decode
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from importlib.resources import files
from typing import Any, NamedTuple

from aiohttp import web

from metastore.activity.job_listing import FOLDER_OF
from metastore.activity.messages import MESSAGE_STATES
from metastore.base import clock
from metastore.client.activity.dead_letters import end_dead_letters, to_message_id
from metastore.client.activity.job_control import JobControl
from metastore.client.activity.queue_control import QueueControl
from metastore.client.activity.queue_lookup import Cursor
from metastore.client.arguments import to_queue_prefix
from metastore.client.errors import MetastoreError
from metastore.dashboard import activity, contents, space, time_series
from metastore.dashboard.contents import ANY_USER, UserCalls
from metastore.dashboard.overview import Overview
from metastore.etcd import limits
from metastore.etcd.audit import administer, log_refusal
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import TIMED_OUT, translated
from metastore.etcd.node_client import NodeClient
from metastore.etcd.web.browsers import BrowserRules
from metastore.etcd.web.http_server import (
    NOT_FOUND,
    WRONG_METHOD,
    caller_of,
    error_response,
    json_response,
    plain,
)
from metastore.transport.addresses import folder_or_none
from metastore.transport.protocol.auth_ops import Need, PermissionCheck
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import MoveLeader

_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
INDEX = "index.html"
_GATEWAYS = b'<meta name="gateways" content="%b" />'  # in INDEX, so that the login can fail over
# `require-trusted-types-for` makes the browser refuse every attempt to insert text as HTML.
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
    "connect-src 'self'"
)
_HEADERS = {
    "Cache-Control": "no-cache",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}

PATH = "/dashboard"
TRANSFER_S = 15.0
CHECK_S = 3.5  # timeout for checking the user of an overview; less than REPLY_MS in main.js
SERIES_S = 3.0  # timeout for fetching the nodes' time series
SERIES_FRESH_S = 1.0  # how long the time series are cached
SMALL_BODY_BYTES = 64 << 10
# gateway.js recognizes this text.
NEEDS_LEADER = "metastore: a node replies, but it needs a leader to check your permissions"
STORE_FULL = (
    "metastore: the store is full, so nothing was added; first free space by deleting keys, or by "
    "cancelling or discarding messages"
)
_JOB_ACTIONS = {
    "run_now": JobControl.run_now,
    "pause": JobControl.pause,
    "resume": JobControl.resume,
    "remove": JobControl.remove,
}
_QUEUE_ACTIONS = ("pause", "resume", "retry_now", "cancel", "cancel_running", "requeue", "discard")

type Reply = Callable[[Caller, Any], Awaitable[dict[str, Any]]]


class _File(NamedTuple):
    body: bytes
    content_type: str
    tag: str

    @classmethod
    def of(cls, body: bytes, content_type: str) -> _File:
        return cls(body, content_type, f'"{hashlib.sha256(body).hexdigest()[:32]}"')


class PageFiles:
    """All files of the page, read once. They contain no data, so every client may load them."""

    def __init__(self) -> None:
        self._files: dict[str, _File] = {}
        for file in files(__package__).joinpath("page").iterdir():
            content_type = _TYPES.get(file.name[file.name.rfind(".") :])
            if content_type is not None:
                self._files[file.name] = _File.of(file.read_bytes(), content_type)

    def response(
        self, name: str, request: web.BaseRequest, gateways: Iterable[str]
    ) -> web.Response | None:
        """Returns the file, or None if there is no such file. `gateways` are the URLs that the page
        may use in addition to the one that serves it."""
        file = self._files.get(name or INDEX)
        if file is None:
            return None
        urls = sorted(gateways)
        if file is self._files[INDEX]:
            listed = _GATEWAYS % html.escape(" ".join(urls)).encode()
            file = _File.of(file.body.replace(_GATEWAYS % b"", listed), file.content_type)
        policy = " ".join((_POLICY, *urls))
        headers = {**_HEADERS, "Content-Security-Policy": policy, "ETag": file.tag}
        if request.headers.get("If-None-Match") == file.tag:
            return web.Response(status=304, headers=headers)
        return web.Response(body=file.body, headers={**headers, "Content-Type": file.content_type})


class PageServer:
    """The handler for PATH and all paths below it."""

    def __init__(
        self,
        node_client: NodeClient,
        rules: BrowserRules,
        *,
        allows_anonymous: bool = False,
        command: str = "metastore",
    ) -> None:
        """`allows_anonymous` is described in Overview. `command` begins the advised commands, and
        includes the options that select this store."""
        self._command = command
        self._node_client = node_client
        self._rules = rules
        self._files = PageFiles()
        self._overview = Overview(node_client, allows_anonymous=allows_anonymous)
        # The time of the last fetch, and its result.
        self._series: tuple[float, dict[str, Any]] = (-SERIES_FRESH_S, {})
        self._series_lock = asyncio.Lock()
        self._searches = activity.NamespaceSearches()
        self._large_body_lock = asyncio.Lock()
        self._replies: dict[str, Reply] = {
            "api/time_series": self._read_time_series,
            "api/folder": self._read_folder,
            "api/key": self._read_key,
            "api/change": self._change_key,
            "api/jobs": self._read_jobs,
            "api/job": self._act_on_job,
            "api/queue": self._act_on_queue,
            "api/message": self._read_message,
            "api/messages": self._read_messages,
            "api/locks": self._read_locks,
            "api/space": self._read_space,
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
            caller = caller_of(request)
            if (request.content_length or 0) <= SMALL_BODY_BYTES:
                return json_response(
                    await reply(caller, await _read_json(request, SMALL_BODY_BYTES))
                )
            # Only users may send large bodies, and one at a time. This limits the memory.
            await self._check_user(caller)
            bytes_max = limits.BODY_FACTOR * limits.message_bytes_max(self._node_client.limits)
            async with self._large_body_lock:
                return json_response(await reply(caller, await _read_json(request, bytes_max)))
        except ApiError as error:
            log_refusal(error, caller_of(request), request.path)
            is_full = error.reason is Reason.NO_SPACE
            return error_response(ApiError(error.code, STORE_FULL) if is_full else error)
        except MetastoreError as error:
            return error_response(translated(error))

    async def _read_overview(self, caller: Caller, _: Any) -> dict[str, Any]:
        try:
            # The page must hear that the node is unreachable before it gives up on this server.
            async with asyncio.timeout(CHECK_S):
                await self._check_user(caller)
        except TimeoutError:
            raise ApiError(Status.UNAVAILABLE, TIMED_OUT) from None
        folder = folder_or_none(self._node_client.client_address)
        return await self._overview.read() | {
            "folder": folder and folder.name,
            "gateways": sorted(self._rules.gateways),
            "cluster_id": f"{self._node_client.cluster_id:x}",
        }

    async def _read_time_series(self, caller: Caller, _: Any) -> dict[str, Any]:
        await self._check_user(caller)
        async with self._series_lock:
            if clock.now() - self._series[0] >= SERIES_FRESH_S:
                addresses = await self._overview.replying()
                found = await self._node_client.statuses(
                    addresses.values(), SERIES_S, "time_series"
                )
                replies = {
                    node: found[at] for node, at in addresses.items() if "samples" in found[at]
                }
                if not replies:  # an empty history would say that nothing has happened
                    raise ApiError(Status.UNAVAILABLE, TIMED_OUT)
                self._series = clock.now(), time_series.join(replies, clock.now())
        return self._series[1]

    async def _read_folder(self, caller: Caller, body: Any) -> dict[str, Any]:
        prefix, start = _bytes_in(body, "prefix"), _bytes_in(body, "start")
        return await self._read(caller, contents.read_folder, prefix, start)

    async def _read_key(self, caller: Caller, body: Any) -> dict[str, Any]:
        key, revision = _bytes_in(body, "key"), _number_in(body, "revision", "0")
        return await self._read(caller, contents.read_key, key, revision)

    async def _change_key(self, caller: Caller, body: Any) -> dict[str, Any]:
        key, revision = _bytes_in(body, "key"), _number_in(body, "revision")
        value = _bytes_in(body, "value") if "value" in body else None
        return await contents.change_key(UserCalls(self._node_client, caller), key, revision, value)

    async def _read_jobs(self, caller: Caller, body: Any) -> dict[str, Any]:
        prefix, opened = _bytes_in(body, "prefix"), _bytes_in(body, "opened")
        page = _number_in(body, "page", "0")
        read = partial(activity.read_jobs, command=self._command)
        return await self._read(caller, read, self._searches, prefix, page, opened)

    async def _act_on_job(self, caller: Caller, body: Any) -> dict[str, Any]:
        job = _bytes_in(body, "namespace"), _bytes_in(body, "name")
        kind = _choice_in(body, "kind", FOLDER_OF)
        act = _JOB_ACTIONS[_choice_in(body, "action", _JOB_ACTIONS)]
        await act(JobControl(UserCalls(self._node_client, caller), *job, kind))
        return {}

    async def _read_message(self, caller: Caller, body: Any) -> dict[str, Any]:
        prefix, group = _queue_in(body), _bytes_in(body, "group")
        read = partial(activity.read_message, has_headers=body.get("headers") is True)
        return await self._read(caller, read, prefix, body.get("id"), group)

    async def _read_messages(self, caller: Caller, body: Any) -> dict[str, Any]:
        prefix = _queue_in(body)
        state, group = _choice_in(body, "state", MESSAGE_STATES), _bytes_in(body, "group")
        start = Cursor(state, _bytes_in(body, "start"), group=group)
        return await self._read(caller, activity.read_messages, prefix, start)

    async def _act_on_queue(self, caller: Caller, body: Any) -> dict[str, Any]:
        control = QueueControl(UserCalls(self._node_client, caller), _queue_in(body))
        match _choice_in(body, "action", _QUEUE_ACTIONS):
            case "pause":
                await control.pause()
            case "resume":
                await control.resume()
            case "retry_now" if "id" not in body:
                return {"count": await control.retry_all_now()}
            case "retry_now":
                if not await control.retry_now(body["id"]):
                    text = "metastore: this message is no longer waiting for a retry"
                    raise ApiError(Status.NOT_FOUND, text)
            case "cancel_running":
                if not await control.cancel(body.get("id"), running=True):
                    text = "metastore: this message has already ended, or was cancelled"
                    raise ApiError(Status.NOT_FOUND, text)
            case "cancel":
                if not await control.cancel(body.get("id")):
                    text = "metastore: this message is no longer ready, blocked or delayed"
                    raise ApiError(Status.NOT_FOUND, text)
            case action:
                return await self._end_dead_letters(caller, body, is_requeued=action == "requeue")
        return {}

    async def _end_dead_letters(
        self, caller: Caller, body: Any, *, is_requeued: bool
    ) -> dict[str, Any]:
        """Requeues or discards the dead letter `id`, or all dead letters if there is no `id`."""
        queue = _bytes_in(body, "namespace"), _bytes_in(body, "name")
        ids = [to_message_id(body["id"])] if "id" in body else None
        calls = UserCalls(self._node_client, caller)
        count = await end_dead_letters(calls, *queue, ids, is_requeued=is_requeued)
        if ids and not count:
            raise ApiError(Status.NOT_FOUND, "metastore: this dead letter no longer exists")
        return {"count": count}

    async def _read_space(self, caller: Caller, _: Any) -> dict[str, Any]:
        await self._check_user(caller)
        return await self._read(
            caller, space.read_space, await self._overview.read(), self._command
        )

    async def _read_locks(self, caller: Caller, body: Any) -> dict[str, Any]:
        return await self._read(caller, activity.read_locks, _bytes_in(body, "prefix"))

    async def _read(
        self, caller: Caller, read: Callable[..., Awaitable[dict[str, Any]]], *arguments: Any
    ) -> dict[str, Any]:
        reads = UserCalls(self._node_client, caller)
        await reads.allow_local_reads()
        try:
            return await read(reads, *arguments) | {"is_current": reads.is_current}
        except ApiError as error:
            # The node has just served a read. It leaves only the denial of one to the leader.
            if error.code == Status.UNAVAILABLE and not reads.is_current:
                raise ApiError(Status.UNAVAILABLE, NEEDS_LEADER) from None
            raise

    async def _describe_session(self, caller: Caller, _: Any) -> dict[str, Any]:
        await self._check_user(caller)
        prefixes = await UserCalls(self._node_client, caller, ReadLevel.LOCAL).readable_prefixes()
        return {
            "is_admin": await self._is_admin(caller),
            "prefixes": list(map(contents.to_base64, prefixes)),
        }

    async def _transfer(self, caller: Caller, body: Any) -> dict[str, Any]:
        """Transfers the leadership to the node `node_id`. Only administrators may do this."""
        node_id = _number_in(body, "node_id")
        await self._check_admin(caller)
        move = MoveLeader(node_id)
        result = await administer(self._node_client, caller, move, TRANSFER_S)
        return {"leader_id": str(result.leader_id)}

    async def _check_user(self, caller: Caller) -> None:
        """Raises ApiError if authentication is required and the caller is not a user.

        The local node decides, so the page also works without a leader. A lagging node may use
        slightly outdated users.
        """
        if self._node_client.access is not None:
            await self._node_client.execute(caller, ANY_USER, level=ReadLevel.LOCAL)

    async def _is_admin(self, caller: Caller) -> bool:
        try:
            await self._check_admin(caller)
        except ApiError as error:
            if error.code == Status.UNAVAILABLE:
                raise
            return False
        return True

    async def _check_admin(self, caller: Caller) -> None:
        """Raises ApiError if the caller is not an administrator."""
        await self._node_client.execute(caller, PermissionCheck(Need.ADMIN, b"", b""))


def _bytes_in(body: Any, name: str) -> bytes:
    try:
        return b64decode(body.get(name, ""), validate=True)
    except AttributeError, TypeError, ValueError:
        raise ApiError(
            Status.INVALID_ARGUMENT, f"metastore: {name} must be base64-encoded"
        ) from None


def _queue_in(body: Any) -> bytes:
    """Returns the key prefix of the queue that the request names."""
    return _bytes_in(body, "namespace") + to_queue_prefix(_bytes_in(body, "name"))


def _number_in(body: Any, name: str, default: str = "") -> int:
    text = body.get(name, default) if isinstance(body, dict) else None
    if not (isinstance(text, str) and re.fullmatch("[0-9]{1,20}", text) and int(text) < 1 << 64):
        raise ApiError(
            Status.INVALID_ARGUMENT, f"metastore: {name} must be an integer encoded as a string"
        )
    return int(text)


def _choice_in[Choice: str](body: dict[str, Any], name: str, choices: Collection[Choice]) -> Choice:
    for choice in choices:
        if body.get(name) == choice:
            return choice
    text = f"metastore: {name} must be one of {', '.join(choices)}"
    raise ApiError(Status.INVALID_ARGUMENT, text)


async def _read_json(request: web.BaseRequest, bytes_max: int) -> Any:
    try:
        async with asyncio.timeout(limits.MESSAGE_S):
            return json.loads(await request.clone(client_max_size=bytes_max).read() or b"{}")
    except web.HTTPRequestEntityTooLarge:
        text = f"metastore: the body exceeds {bytes_max} bytes"
    except ValueError, RecursionError, TimeoutError, web.RequestPayloadError:
        text = "metastore: the body is not valid JSON"
    raise ApiError(Status.INVALID_ARGUMENT, text)
