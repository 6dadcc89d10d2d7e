"""Builds detailed statuses for the tests of their readers."""

from typing import Any

from metastore.transport.protocol.detailed_status import DetailedStatus
from metastore.transport.protocol.raft_status import RaftStatus

RAFT_FIELDS = RaftStatus(1, 4, 1, "leader", 9, 9).as_dict()


def status_with(**fields: Any) -> DetailedStatus:
    """Returns the status of a node that has sent these fields."""
    return DetailedStatus.from_dict(RAFT_FIELDS | fields)
