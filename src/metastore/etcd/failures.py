"""Translates client library errors into etcd errors.

See node_connection.py. The client library classifies errors by what the caller must do,
whereas etcd clients match on the error text.
"""

import re
from ast import literal_eval

from metastore.client import errors
from metastore.etcd.calls import ApiError, Status
from metastore.transport.protocol.failures import Reason

TIMED_OUT = "etcdserver: request timed out"
NO_LEADER = "etcdserver: no leader"
TOO_MANY = "etcdserver: too many requests"
STOPPED = "etcdserver: server stopped"
TOO_LARGE = "etcdserver: request is too large"
TOO_MANY_OPERATIONS = "etcdserver: too many operations in txn request"
INVALID_SORT_OPTION = "etcdserver: invalid sort option"
PERMISSION_NOT_GIVEN = "etcdserver: permission not given"
AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
OTHER_CLUSTER = (
    "metastore: this gateway's node now belongs to a different cluster; restart the gateway"
)
TOO_MANY_WATCHES = "metastore: too many watches"
_SOURCES = ("etcdserver", "metastore")  # error message prefixes that are not node addresses
# The denial of a token's request, which quotes the name as Python does (see wire-format.md).
_DENIED_USER = re.compile(r"""the user ('(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*") may not """)


class WatchCompacted(ApiError):
    """Raised for a watch whose start revision has been compacted."""

    def __init__(self, compact_revision: int) -> None:
        super().__init__(Status.OUT_OF_RANGE, Reason.COMPACTED.message, Reason.COMPACTED)
        self.compact_revision = compact_revision


class ResultTooLarge(ApiError):
    """Raised if the result of a read does not fit into one reply from the node. A smaller range may
    fit."""

    def __init__(self, message: str) -> None:
        super().__init__(Status.RESOURCE_EXHAUSTED, message)


class ConnectionDenied(ApiError):
    """Raised if the key of the connection itself lacks a permission. `user` is the user of that
    token, or "" if the node has not named one."""

    def __init__(self, text: str) -> None:
        super().__init__(Status.PERMISSION_DENIED, Reason.PERMISSION_DENIED.message)
        named = _DENIED_USER.search(text)
        self.user: str = literal_eval(named[1]) if named else ""


def revoked_token() -> ApiError:
    """Returns the error for a connection whose own token the cluster no longer knows."""
    reason = Reason.UNKNOWN_TOKEN
    return ApiError(Status.UNAUTHENTICATED, f"metastore: {reason.message}", reason)


def translated(error: errors.MetastoreError) -> ApiError:
    """Returns the etcd error that corresponds to a client library error."""
    text = _without_address(str(error))
    if isinstance(error, errors.Compacted):
        return WatchCompacted(error.revision)
    if isinstance(error, errors.ResponseTooLarge):
        return ResultTooLarge(text)
    if isinstance(error, errors.ReplicaCorrupt):
        return ApiError(Status.DATA_LOSS, Reason.CORRUPT_CLUSTER.message)
    if isinstance(error, errors.PermissionDenied):
        is_revoked = text.endswith(Reason.UNKNOWN_TOKEN.message)
        return revoked_token() if is_revoked else ConnectionDenied(text)
    if isinstance(error, errors.WrongCluster):
        return ApiError(Status(error.code), OTHER_CLUSTER)
    if isinstance(error, errors.InvalidRequest | errors.RequestRefused):
        return ApiError(Status(error.code), text)
    if isinstance(error, errors.ClientMisused):
        return ApiError(Status.UNAVAILABLE, STOPPED)
    # Also used if the request may have been applied, as in etcd.
    return ApiError(Status.UNAVAILABLE, TIMED_OUT)


def _without_address(text: str) -> str:
    """Replaces the address of the node at the start of a text. A client of etcd knows other
    addresses, and cannot use this one."""
    source, colon, rest = text.partition(": ")
    if not colon or " " in source or source in _SOURCES:
        return text
    return rest if rest.startswith(_SOURCES) else f"metastore: {rest}"
