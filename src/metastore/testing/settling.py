"""Waits until the statuses of the nodes reflect everything that has happened so far.

A status can lag in two ways. A follower learns the commit index only with the next message from
the leader. And a node collects its details, such as sizes, alarms and counters, at most once per
tick, so they can be older than the applied index in the same status.
"""

from collections.abc import Callable, Sequence

from metastore.base import clock
from metastore.client.cluster.node_status import StatusReply
from metastore.testing.waiting import eventually
from metastore.transport.protocol.detailed_status import (
    DetailedStatus,
    parse_statuses,
    without_errors,
)

_AGE_ERROR_S = 0.06  # margin for the rounding of a status's `age_s` to tenths of a second


class StatusPoller:
    """Polls the given nodes. `ask` returns the full status of a node, or a false value if the node
    does not reply. The methods raise TimeoutError after `timeout_s` seconds in total."""

    def __init__(
        self, ask: Callable[[int], StatusReply | None], node_ids: Sequence[int], timeout_s: float
    ) -> None:
        self._ask = ask
        self._node_ids = node_ids
        self._deadline_s = clock.now() + timeout_s

    def settle(self) -> dict[int, StatusReply]:
        """Waits until all nodes have applied what was committed before this call. Returns statuses
        that were collected after that."""
        # Wait for new statuses, because the leader replies to a write before it publishes the
        # commit index.
        self._fresh()
        self.wait_until_applied()
        return self._fresh()

    def wait_until_applied(self) -> None:
        """Waits until all nodes have applied the highest commit index that they report now. The
        index is fixed, so the wait also ends while clients keep writing."""
        commit = max((status.commit for status in self._any().values()), default=0)
        self._until(f"has applied index {commit}", lambda _, status: status.applied >= commit)

    def _fresh(self) -> dict[int, StatusReply]:
        before = self._any()

        def is_newer(node_id: int, status: DetailedStatus) -> bool:
            collected_s = (status.uptime_s or 0.0) - status.age_s - _AGE_ERROR_S
            return collected_s > (before[node_id].uptime_s or 0.0)

        return self._until("publishes a new status", is_newer)

    def _any(self) -> dict[int, DetailedStatus]:
        return without_errors(parse_statuses(self._until("replies", lambda *_: True)))

    def _until(
        self, what: str, condition: Callable[[int, DetailedStatus], bool]
    ) -> dict[int, StatusReply]:
        def wait(node_id: int) -> StatusReply:
            def matching() -> StatusReply | None:
                reply = self._ask(node_id)
                if reply and condition(node_id, DetailedStatus.from_dict(reply)):
                    return reply
                return None

            left_s = max(0.0, round(self._deadline_s - clock.now(), 1))
            return eventually(f"node {node_id} {what}", matching, left_s)

        return {node_id: wait(node_id) for node_id in self._node_ids}
