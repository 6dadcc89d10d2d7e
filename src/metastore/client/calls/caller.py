"""The base class of all groups of calls: sends a request and waits for its result.

The groups are in key_calls.py and coordination.py. Client (client.py) inherits from both, and
implements `_perform`.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from metastore.client.arguments import check_timeout
from metastore.client.connections.client_keys import ClientSecurity
from metastore.client.connections.connection import PendingRequest, decode_call
from metastore.client.connections.driver import Driver
from metastore.client.connections.environment import Environment
from metastore.client.namespace import WHOLE_STORE, Scoped
from metastore.client.process_bound import ProcessBound
from metastore.client.results import BatchResult
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation


class Caller(ProcessBound, Scoped, ABC):
    """Sends requests and waits for their results. `timeout_s` is the time limit of a call in
    seconds. If it is None, the limit of the client applies."""

    _driver: Driver
    _environment: Environment
    _security: ClientSecurity | None
    _timeout_s: float

    @abstractmethod
    def _perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> PendingRequest:
        """Sends the request and returns the call after it has ended with results or an error."""

    def _limit(self, timeout_s: float | None) -> float:
        """Returns the seconds that a call may take. Raises InvalidRequest if `timeout_s` is not a
        number."""
        if timeout_s is None:
            return self._timeout_s
        check_timeout(timeout_s)
        return timeout_s

    def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        if (namespace := self._namespace) is WHOLE_STORE:
            return decode_call(self._perform(operations, timeout_s, level))
        call = self._perform(namespace.whole_operations(operations), timeout_s, level)
        return namespace.short_results(decode_call(call))
