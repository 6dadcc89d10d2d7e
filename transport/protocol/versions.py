"""The cluster version, which determines the operations that a leader may write to its log.

A node stops at a log entry that it cannot decode. Each member therefore registers the highest
cluster version that its release supports, and the lowest of these numbers is the version of the
cluster (node/member_record.py). The leader refuses operations of a higher version.

A release that adds an operation raises CLUSTER_VERSION_MAX by one, and declares this number as the
`cluster_version` of the operation. A new flag or field needs its own rule in `version_needed`.
"""

from collections.abc import Sequence

from metastore.transport.protocol.operations import Operation, with_nested

CLUSTER_VERSION_MAX = 3  # the highest version that this release supports
# How the leader's refusal begins. Its code is that of an outage, so clients recognize it by this.
REFUSAL = "the request requires cluster version"


def version_needed(operations: Sequence[Operation]) -> int:
    """Returns the lowest cluster version whose nodes can apply all the operations, including those
    inside of transactions."""
    return max(operation.cluster_version for operation in with_nested(operations))
