"""Authenticates the caller before each call, and closes streams whose token has lost rights.

Many etcd methods need no permission or never reach the state machine. The guard wraps every method,
so that a new method cannot serve an unauthenticated client by mistake.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from metastore.etcd.access.authenticator import Authenticator
from metastore.etcd.calls import ApiError, AuthError, Caller, Method, Status
from metastore.etcd.protocol.messages import election, rpc
from metastore.transport.protocol.auth_ops import ROOT, UserFlag
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason

POLL_INTERVAL_S = 0.5  # how often to poll for auth changes, which trigger a recheck of the streams
# The code is UNAVAILABLE, so clients open the stream again, and keep the watches that are allowed.
RIGHTS_CHANGED = "metastore: the permissions of this token have changed; reopen the stream"
_LOGIN = "/etcdserverpb.Auth/Authenticate"
# Each of its calls is an operation with the caller's header. A second check would only cost time.
_KV = "etcdserverpb.KV"
# These methods are not operations of their caller, so the guard checks the login.
_NEED_LOGIN = ("Status", "MemberList", "MoveLeader", "Downgrade")
STATUS_WAIT_S = 0.5  # how long the Status RPC waits for fresh auth state before using the cache


@dataclass(eq=False, slots=True)
class _Stream:
    """A stream of a token. `rights` were confirmed for all events up to `revision`."""

    token: str
    rights: frozenset[Any] = frozenset()
    revision: int = 0
    error: ApiError | None = None
    # Set while the stream waits for its next response, so that `_end_if_denied` can interrupt the
    # wait by expiring this timeout.
    waiting: asyncio.Timeout | None = None


class Guard:
    """Adds authentication to methods. An instance belongs to one event loop, where `follow_streams`
    must run as a task while calls are served."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        self._streams: set[_Stream] = set()

    def guarded(self, method: Method) -> Method:
        """Returns the method wrapped in the authentication checks."""
        if method.path == _LOGIN or method.service == _KV:
            return method
        serve = self._serve_stream if method.sends_stream else self._serve_once
        return method._replace(handler=partial(serve, method), start=None)

    async def admit(self, caller: Caller) -> None:
        """Raises ApiError if a required credential is missing or the token is invalid. The check
        uses the local node, so a known caller needs no leader."""
        access = self._authenticator
        if access.is_cluster_token(caller.token):
            await access.confirm_token(caller.token)
        elif access.needs_credential and (caller.token or not caller.has_certificate):
            await access.refresh(ReadLevel.LOCAL)
            await access.identity_of(caller, ReadLevel.LOCAL)

    async def _serve_once(self, method: Method, request: Any, caller: Caller) -> Any:
        await self.admit(caller)
        if method.name in _NEED_LOGIN and not self._authenticator.is_cluster_token(caller.token):
            caller = await self._logged_in(method, caller)
        return await method.handler(request, caller)

    async def _logged_in(self, method: Method, caller: Caller) -> Caller:
        """Returns the caller, or raises ApiError if auth is enabled and the caller has not logged
        in. While auth is disabled, a login token is dropped unchecked, as in etcd."""
        access = self._authenticator
        if method.name == "Status":  # Status must work even if the node cannot serve reads
            with suppress(ApiError, TimeoutError):
                await asyncio.wait_for(access.refresh(ReadLevel.LOCAL), STATUS_WAIT_S)
        else:
            await access.refresh(ReadLevel.LOCAL)
        caller = access.without_unneeded_login(caller)
        identity = await access.identity_of(caller, ReadLevel.LOCAL)
        if identity.flags & UserFlag.AUTH_ON and not identity.user:
            raise AuthError(Status.INVALID_ARGUMENT, Reason.USER_EMPTY.message)
        return caller

    def _serve_stream(self, method: Method, request: Any, caller: Caller) -> Any:
        if self._authenticator.is_cluster_token(caller.token):
            return self._serve_token(method, request, caller)
        if self._authenticator.needs_credential:
            return self._serve_admitted(method, request, caller)
        return method.handler(request, caller)

    async def _serve_admitted(
        self, method: Method, request: Any, caller: Caller
    ) -> AsyncIterator[Any]:
        await self.admit(caller)
        async with aclosing(method.handler(request, caller)) as replies:
            async for reply in replies:
                yield reply

    async def _serve_token(
        self, method: Method, request: Any, caller: Caller
    ) -> AsyncIterator[Any]:
        """Sends a response only if the token still had its rights after the response was made."""
        stream = _Stream(caller.token)
        await self._confirm(stream)
        self._streams.add(stream)
        if method.request_class is rpc.WatchRequest:
            request = self._confirming(stream, request)
        try:
            async with aclosing(method.handler(request, caller)) as replies:
                while (reply := await _next_or_none(stream, replies)) is not None:
                    if not _has_only_events_up_to(reply, stream.revision):
                        await self._confirm(stream)
                        # A watch can move to a node that is ahead of the local one.
                        if _has_changes_after(reply, stream.revision):
                            await self._confirm(stream, ReadLevel.LINEARIZABLE)
                    yield reply
        finally:
            self._streams.discard(stream)

    async def _confirming(
        self, stream: _Stream, requests: AsyncIterator[rpc.WatchRequest]
    ) -> AsyncIterator[rpc.WatchRequest]:
        """Notes the rights with which each watch is created, because they may be gone again before
        a slow client takes the response."""
        async for request in requests:
            if request.HasField("create_request"):
                await self._confirm(stream)
            yield request

    async def _confirm(self, stream: _Stream, level: ReadLevel = ReadLevel.LOCAL) -> None:
        """Raises ApiError if the token was revoked, or has lost a right since the last check."""
        token = await self._authenticator.confirm_token(stream.token, level)
        if not (stream.rights <= token.rights or ROOT in token.rights):
            raise ApiError(Status.UNAVAILABLE, RIGHTS_CHANGED)
        stream.rights, stream.revision = token.rights, token.revision

    async def follow_streams(self) -> None:
        """Rechecks all streams whenever users, roles or tokens change. Never returns."""
        checked_revision = 0
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            # Skipping the check is safe, because `_serve_token` confirms rights before it sends.
            with suppress(ApiError):
                if not self._streams:
                    continue
                found = await self._authenticator.known_users.ask(level=ReadLevel.LOCAL)
                revision = found.state.auth_revision
                if revision != checked_revision:
                    await asyncio.gather(*map(self._end_if_denied, self._streams))
                    checked_revision = revision

    async def _end_if_denied(self, stream: _Stream) -> None:
        try:
            await self._confirm(stream)
        except ApiError as error:
            stream.error = error
            if stream.waiting is not None and not stream.waiting.expired():
                stream.waiting.reschedule(0)


async def _next_or_none(stream: _Stream, replies: AsyncIterator[Any]) -> Any:
    """Returns the next response, or None at the end. Raises the error of the stream."""
    try:
        if stream.error is None:
            async with asyncio.timeout(None) as stream.waiting:
                return await anext(replies, None)
    except TimeoutError:
        if stream.error is None:
            raise
    finally:
        stream.waiting = None
    raise stream.error


def _has_only_events_up_to(reply: Any, revision: int) -> bool:
    """A watch that catches up sends many such responses, and they need no check of their own."""
    has_events = isinstance(reply, rpc.WatchResponse) and bool(reply.events)
    return has_events and reply.header.revision <= revision


def _has_changes_after(reply: Any, revision: int) -> bool:
    has_events = isinstance(reply, rpc.WatchResponse) and bool(reply.events)
    has_changes = has_events or isinstance(reply, election.LeaderResponse)
    return has_changes and reply.header.revision > revision
