"""Translates the frames of a token for the authorizer (engines/auth/authorizer.py), which decides.

The node asks the authorizer when a frame arrives, so that a refused request never reaches the log.
An allowed request gets the token's header. The store then checks it again, at its place in the log
or when it is read.
"""

from collections.abc import Sequence

from metastore.node.requests.pending_proposals import is_about_members, is_member_list, may_be_read
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthAction, Need, as_token, auth
from metastore.transport.protocol.envelope import (
    Cancel,
    ClientFrame,
    Credit,
    Hello,
    ProgressRequest,
    Request,
    WatchRequest,
)

_AS_ROOT = (auth(AuthAction.CHECK, int(Need.ADMIN), b"", b""),)


def translate(key: str, frame: ClientFrame) -> tuple[Sequence[schema.Operation], ClientFrame]:
    """Returns the operations that the token must be allowed, and the frame that the node carries
    out then. Raises MalformedRequest."""
    if isinstance(frame, Request):
        # These are the tests of RequestHandler, which passes no such request to the store.
        if may_be_read(frame.request) and is_about_members(frame.request):
            return () if is_member_list(frame.request) else _AS_ROOT, frame
        operations = schema.decode_request(frame.request)
        request = schema.encode_request((as_token(key), *operations))
        return operations, Request(
            frame.request_id, frame.read_level, request, frame.may_be_forwarded
        )
    if isinstance(frame, WatchRequest):
        return reading(frame.key, frame.range_end), frame
    # A greeting and the frames about an existing watch need only a known token.
    return () if isinstance(frame, Hello | Credit | Cancel | ProgressRequest) else _AS_ROOT, frame


def reading(key: bytes, range_end: bytes) -> Sequence[schema.Operation]:
    """Returns the operations that stand for a watch of these keys."""
    return (auth(AuthAction.CHECK, int(Need.READ), key, range_end),)
