"""The cluster version, which determines the operations that a leader may write to its log.

A node stops at a log entry that it cannot decode. So each member registers the highest cluster
version that its release supports, and the lowest of these numbers is the version of the cluster
(node/member_record.py). The leader refuses operations of a higher version.

A release that adds an operation raises CLUSTER_VERSION_MAX by one, and lists the operation in
INTRODUCED_IN. A new flag or field needs a rule of its own in `version_needed`.
"""

from collections.abc import Sequence
from typing import Any

from metastore.transport.protocol.validation import TXN

FIRST_VERSION = 1
CLUSTER_VERSION_MAX = 1  # the highest version that this release supports
# The version that has introduced an operation, by its code. FIRST_VERSION needs no entries.
INTRODUCED_IN: dict[int, int] = {}


def version_needed(operations: Sequence[Any]) -> int:
    """Returns the lowest cluster version whose nodes can apply all the operations, including those
    inside of transactions. The operations must be valid (validation.py)."""
    needed = FIRST_VERSION
    for operation in operations:
        needed = max(needed, INTRODUCED_IN.get(operation[0], FIRST_VERSION))
        if operation[0] == TXN:
            needed = max(needed, *map(version_needed, operation[2:]))
    return needed
