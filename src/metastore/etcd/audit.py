"""Logs refused calls, and administrative actions that the gateway performs for a caller.

The node logs all other administrative actions itself, because those requests carry the user name.
"""

import logging
import time
from collections.abc import Callable
from typing import Any, cast

from metastore.base.log_lines import ADMINISTRATION_LOGGER
from metastore.etcd.calls import ApiError, AuthError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.transport.protocol.administration import EVENT, actions_of, shortened
from metastore.transport.protocol.operations import Operation, Returning
from metastore.transport.protocol.results import Ok

PERIOD_S = 60.0
LINES_MAX = 30  # maximum number of refusals logged per period
NO_USER = "(no user)"

_log = logging.getLogger("metastore.etcd")


class Refusals:
    """Logs refused calls, with identical refusals logged at most once per period.

    Unauthenticated clients can cause any number of refusals. The next line that is logged reports
    how many were suppressed.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._period_ends_s = 0.0
        self._logged: set[tuple[str, ...]] = set()  # refusals already logged in this period
        self._omitted_count = 0

    def log(self, error: ApiError, caller: Caller, method: str) -> None:
        """Logs the error of a call if it is a refusal."""
        if not isinstance(error, AuthError):
            return
        if (now := self._clock()) >= self._period_ends_s:
            self._period_ends_s = now + PERIOD_S
            self._logged.clear()
        who, host = shortened(error.user or NO_USER), caller.address.rpartition(":")[0]
        kind = (host, who, method, error.message)
        if kind in self._logged or len(self._logged) >= LINES_MAX:
            self._omitted_count += 1
            return
        self._logged.add(kind)
        fields = {"who": who, "address": caller.address, "method": method, "reason": error.message}
        omitted = {"omitted": self._omitted_count} if self._omitted_count else {}
        self._omitted_count = 0
        _log.warning("client refused", extra=fields | omitted)


log_refusal = Refusals().log  # one rate limit for the whole process, which shares one log


async def administer[Success: Ok](
    node_client: NodeClient,
    caller: Caller,
    operation: Returning[Success],
    timeout_s: float | None = None,
) -> Success:
    """Performs a membership operation for an authorized caller. Raises ApiError."""
    who = _user_of(node_client, caller)
    result = await node_client.execute_unchecked(operation, timeout_s=timeout_s)
    for fields in actions_of(cast(Operation, operation)):
        _log_action(who, caller, {**fields, "outcome": "done"})
    return result


def log_snapshot(node_client: NodeClient, caller: Caller) -> str:
    """Returns the name of the caller in the log."""
    who = _user_of(node_client, caller)
    _log_action(who, caller, {"action": "backup", "outcome": "requested"})
    return who


def _user_of(node_client: NodeClient, caller: Caller) -> str:
    identity = None if node_client.access is None else node_client.access.known_or_none(caller)
    return shortened((identity and identity.user) or NO_USER)


def _log_action(who: str, caller: Caller, fields: dict[str, Any]) -> None:
    sender = {"who": who, "via": "gateway", "address": caller.address}
    logging.getLogger(ADMINISTRATION_LOGGER).info(EVENT, extra=fields | sender)
